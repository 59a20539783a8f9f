async fn run() -> Result<(), Box<dyn std::error::Error>> {
let node = quorate::Node::builder().start()?;
let visits = node.map::<String, u64>("visits");
visits.update("ada", |count| Some(count.unwrap_or(0) + 1)).await?;
Ok(())
}
