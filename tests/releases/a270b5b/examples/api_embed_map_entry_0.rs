fn main() -> Result<(), Box<dyn std::error::Error>> {
let folder = tempfile::tempdir()?;
let node = quorate::Node::builder().dir(folder.path()).start()?;
let words = node.map::<String, u64>("words");
for word in "to be or not to be".split(' ') {
    words.entry(word).and_modify(|count| *count += 1).or_insert(1).wait()?;
}
assert_eq!(words.get("to").wait()?, Some(2));
node.stop().wait()?;
Ok(())
}
