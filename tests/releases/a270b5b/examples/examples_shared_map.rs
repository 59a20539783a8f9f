//! Counts words in several threads, with a replicated map of an embedded node in place of a
//! `Mutex<HashMap<String, u64>>`. The map survives restarts, and can be shared with other processes.
//!
//! `cargo run --example shared_map`

use quorate::Node;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folder = std::env::temp_dir().join(format!("shared-map-{}", std::process::id()));
    let node = Node::builder().dir(&folder).start()?;
    let words = node.map::<String, u64>("words");
    std::thread::scope(|scope| {
        for line in ["a rose is a rose", "is a rose"] {
            let count = |word| {
                words
                    .update(word, |count| Some(count.unwrap_or(0) + 1))
                    .wait()
            };
            scope.spawn(move || line.split(' ').try_for_each(|word| count(word).map(drop)));
        }
    });
    for entry in words.iter() {
        let (word, count) = entry?;
        println!("{word}: {count}");
    }
    node.stop().wait()?;
    Ok(std::fs::remove_dir_all(folder)?)
}
