fn main() -> Result<(), Box<dyn std::error::Error>> {
let node = quorate::Node::builder().start()?;
let session = node.session().at(quorate::Consistency::Leader);
session.execute(["MULTI"]).wait()?;
session.execute(["INCR", "visits"]).wait()?;
session.execute(["LPUSH", "visitors", "ada"]).wait()?;
let replies = session.execute(["EXEC"]).wait()?;
assert_eq!(replies.items().len(), 2);
Ok(())
}
