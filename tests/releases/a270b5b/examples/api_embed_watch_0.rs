fn main() {
use std::time::Duration;
let node = quorate::Node::builder().start().unwrap();
// Runs a periodic task once a minute, only on the leader.
for event in node.watch().every(Duration::from_secs(60)) {
    if event == quorate::Event::Tick {
        println!("time to tidy up");
    }
}
}
