fn main() -> Result<(), Box<dyn std::error::Error>> {
let folder = tempfile::tempdir()?;
let folder = folder.path();
let node = quorate::Node::builder().dir(folder).start()?;
node.execute(["SET", "greeting", "hello"]).wait()?;
assert_eq!(node.execute(["GET", "greeting"]).wait()?.as_str(), Some("hello"));
node.stop().wait()?;
Ok(())
}
