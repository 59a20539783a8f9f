use quorate::{Error, Node, Reply};

/// Increments `key` at most once.
fn count(node: &Node, key: &str) -> Result<Reply, Error> {
    loop {
        match node.execute(["INCR", key]).wait() {
            // Not executed, for example during an election: retry.
            Err(Error::Unavailable(_)) => continue,
            // Do not retry a command error, a stopped node, or `Uncertain`, which may have been applied.
            result => return result,
        }
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
let folder = tempfile::tempdir()?;
let node = Node::builder().dir(folder.path()).start()?;
assert_eq!(count(&node, "a")?, Reply::Int(1));
node.execute(["SET", "b", "text"]).wait()?;
assert!(matches!(count(&node, "b"), Err(Error::Command(why)) if why.contains("not an integer")));
node.stop().wait()?;
assert!(matches!(count(&node, "a"), Err(Error::Stopped(_))));
Ok(())
}
