fn main() -> Result<(), Box<dyn std::error::Error>> {
let folder = tempfile::tempdir()?;
let node = quorate::Node::builder().dir(folder.path()).start()?;
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Visitor {
    name: String,
    visits: u32,
}

let visitors = node.map::<u64, Visitor>("visitors");
visitors.insert(&7, &Visitor { name: "Ada".into(), visits: 1 }).wait()?;

// Concurrent updates from any node are not lost.
let again = visitors.update(&7, |found| {
    found.map(|ada| Visitor { visits: ada.visits + 1, ..ada })
});
assert_eq!(again.wait()?.map(|ada| ada.visits), Some(2));

for visitor in visitors.iter() {
    let (number, visitor) = visitor?;
    println!("{number}: {visitor:?}");
}
node.stop().wait()?;
Ok(())
}
