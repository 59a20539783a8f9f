fn main() {
let key = String::from("scores");
let command = quorate::args!["ZADD", key, 1.5, b"ada"];
assert_eq!(command, [&b"ZADD"[..], b"scores", b"1.5", b"ada"]);
}
