use quorate::Node;

fn main() -> Result<(), Box<dyn std::error::Error>> {
let folder = tempfile::tempdir()?;
let node = Node::builder()
    .dir(folder.path())
    .setting("change-feed-size", "100mb")
    .start()?;
node.ready().wait()?;
let mut changes = node.changes(0)?;
node.execute(["SET", "greeting", "hello"]).wait()?;

let set = changes.next().ok_or("the node has stopped")??;
assert_eq!(set.changes[0].key.as_deref(), Some(&b"greeting"[..]));
assert_eq!(set.changes[0].event, "set");

// Resume after that index, later or on another node.
let mut rest = node.changes(set.index + 1)?;
node.execute(["DEL", "greeting"]).wait()?;
assert_eq!(rest.next().ok_or("the node has stopped")??.changes[0].event, "del");
node.stop().wait()?;
Ok(())
}
