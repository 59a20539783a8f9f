use quorate::{Consistency, Durability, Node};

fn main() -> Result<(), Box<dyn std::error::Error>> {
let folder = tempfile::tempdir()?;
let folder = folder.path();
let node = Node::builder().dir(folder).consistency(Consistency::Leader).start()?;
// No fsync: recent increments may be lost if the machines crash.
let visits = node.session().with(Durability::Low);
visits.execute(["INCR", "visits"]).wait()?;
// A local read that does not contact other nodes.
let seen = node.execute(["GET", "visits"]).at(Consistency::Stale).wait()?;
// Acknowledged only once it is on every voter's disk.
node.execute(["RPUSH", "orders", "7"]).with(Durability::All).wait()?;
assert_eq!(seen.as_str(), Some("1"));
node.stop().wait()?;
Ok(())
}
