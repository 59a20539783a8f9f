use std::collections::{BTreeMap, VecDeque};
use quorate::{Command, Node, Reply, State};
use serde::{Deserialize, Serialize};

/// The queue of guests for each room.
#[derive(Default, Clone, Serialize, Deserialize)]
struct Hotel {
    waiting: BTreeMap<u32, VecDeque<String>>,
}

impl State for Hotel {
    const NAME: &'static str = "hotel";
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
// Register the type and the command before this process starts its first node.
Hotel::register()?;
Command::write("queue", |replica, args| {
    let [_, hotel, room, guest] = args else { unreachable!("it has three arguments") };
    let guest = String::from_utf8_lossy(guest).into_owned();
    let room = String::from_utf8_lossy(room).parse().unwrap_or(0);
    replica.change(hotel, |hotel: &mut Hotel| {
        let line = hotel.waiting.entry(room).or_default();
        line.push_back(guest);
        Reply::Int(line.len() as i64)
    })
})
.args(3)
.keys(1, 1)
.register()?;

let folder = tempfile::tempdir()?;
let node = Node::builder().dir(folder.path()).start()?;
assert_eq!(node.execute(["QUEUE", "ritz", "7", "ada"]).wait()?, Reply::Int(1));
assert_eq!(node.execute(["QUEUE", "ritz", "7", "bob"]).wait()?, Reply::Int(2));
assert_eq!(node.execute(["TYPE", "ritz"]).wait()?.as_str(), Some("hotel"));
node.stop().wait()?;
Ok(())
}
