use quorate::{Consistency, Durability, Node};

fn main() -> Result<(), Box<dyn std::error::Error>> {
let folder = tempfile::tempdir()?;
let folder = folder.path();
let node = Node::builder().dir(folder).consistency(Consistency::Leader).start()?;
// A count of visits may lose some with the machines; nobody waits for a disk.
let visits = node.session().with(Durability::Low);
visits.execute(["INCR", "visits"]).wait()?;
// What this node knows, at once, whatever the others do.
let seen = node.execute(["GET", "visits"]).at(Consistency::Stale).wait()?;
// An order is on the disk of every voter before anybody hears of it.
node.execute(["RPUSH", "orders", "7"]).with(Durability::All).wait()?;
assert_eq!(seen.as_str(), Some("1"));
node.stop().wait()?;
Ok(())
}
