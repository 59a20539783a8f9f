use quorate::{Consistency, Durability, Node};

fn free() -> Vec<String> {
    // Below the ports of outgoing connections: none of those takes one before its node does.
    let is_free = |port: &u16| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let from = 30_000 + std::process::id() as u16 % 250 * 10;
    let free: Vec<_> = (from..).filter(is_free).take(6).collect();
    free.chunks(2).map(|each| format!("127.0.0.1:{}@{}", each[0], each[1])).collect()
}
fn main() -> Result<(), Box<dyn std::error::Error>> {
let folder = tempfile::tempdir()?;
let folder = folder.path();
// Three members, here in one process: `["10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.3:7001"]`, say.
let addresses: Vec<String> = free();
let start = |number: usize| {
    Node::builder()
        .dir(folder.join(number.to_string()))
        .address(&addresses[number])
        .peers(&addresses)
        .secret("what strangers do not know")
        .start()
};
let nodes = [start(0)?, start(1)?, start(2)?];
for node in &nodes {
    node.ready().wait()?;
}

// Written through one, on the disks of a quorum; seen through another, never stale.
nodes[0].execute(["SET", "greeting", "hello"]).wait()?;
let reply = nodes[1].execute(["GET", "greeting"]).at(Consistency::Linearizable).wait()?;
assert_eq!(reply.as_str(), Some("hello"));

// One stops, be it the leader: the others go on. A write that may be done twice is tried until
// it is certain to have been done.
nodes[0].stop().wait()?;
let write = || nodes[1].execute(["SET", "greeting", "still here"]).with(Durability::High);
while let Err(error) = write().wait() {
    eprintln!("not yet: {error}");
}
let reply = nodes[2].execute(["GET", "greeting"]).wait()?;
assert_eq!(reply.as_str(), Some("still here"));
for node in &nodes { node.stop(); }
for node in &nodes { node.ended().wait()?; }
Ok(())
}
