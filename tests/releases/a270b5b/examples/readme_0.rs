async fn run() -> Result<(), Box<dyn std::error::Error>> {
use std::time::Duration;

use quorate::{Command, Consistency, Node, args};
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct UserId(u64);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    Command::write("take", |replica, words| replica.execute(args!["DECR", words[1]]))
        .args(1)
        .keys(1, 1)
        .register()?;

    let dir = tempfile::tempdir()?;
    let node = Node::builder().dir(dir.path()).start()?;
    node.ready().timeout(Duration::from_secs(30)).wait()?;

    node.execute(args!["SET", "seats", 10, "EX", 3600]).wait()?;
    assert_eq!(node.execute(["TAKE", "seats"]).wait()?.as_int(), Some(9));
    let seats = node.execute(["GET", "seats"]).at(Consistency::Stale).wait()?;
    println!("{seats:?}"); // Bytes("9")

    let visits = node.map::<UserId, u32>("visits");
    visits.update(&UserId(7), |count| Some(count.unwrap_or(0) + 1)).wait()?;
    let all: Vec<_> = visits.iter().collect::<Result<_, _>>()?;
    assert_eq!(all, [(UserId(7), 1)]);

    node.stop().wait()?;
    Ok(())
}
Ok(())
}
