use quorate::{Command, Error, Node, Reply};

fn main() -> Result<(), Box<dyn std::error::Error>> {
// Register the command before this process starts its first node.
Command::write("transfer", |replica, args| {
    let [_, from, to, amount] = args else { unreachable!("it has three arguments") };
    let left = replica.execute([&b"DECRBY"[..], from, amount])?;
    if left.as_int() < Some(0) {
        replica.execute([&b"INCRBY"[..], from, amount])?;
        return Err(Error::Command("POOR there is not enough".into()));
    }
    replica.execute([&b"INCRBY"[..], to, amount])
})
.args(3)
.keys(1, 2)
.register()?;

let folder = tempfile::tempdir()?;
let node = Node::builder().dir(folder.path()).start()?;
node.execute(["SET", "ada", "10"]).wait()?;
assert_eq!(node.execute(["TRANSFER", "ada", "bob", "4"]).wait()?, Reply::Int(4));
assert!(node.execute(["TRANSFER", "ada", "bob", "7"]).wait().is_err());
node.stop().wait()?;
Ok(())
}
