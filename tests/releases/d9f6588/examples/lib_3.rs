use quorate::{Error, Node, Reply};

/// Adds one, and never two.
fn count(node: &Node, key: &str) -> Result<Reply, Error> {
    loop {
        match node.execute(["INCR", key]).wait() {
            // Nothing was done: no leader just now, say.
            Err(Error::Unavailable(_)) => continue,
            // The command's own error, a node that has stopped, or `Uncertain`: it may have been done.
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
