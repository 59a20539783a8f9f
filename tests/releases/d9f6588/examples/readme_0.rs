async fn run() -> Result<(), Box<dyn std::error::Error>> {
let node = quorate::Node::builder()
    .dir("/var/lib/app")
    .address("10.0.0.1:7001")
    .peers(["10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.3:7001"])
    .secret("a long random text")
    .start()?;
node.ready().await?;
node.execute(["SET", "greeting", "hello"]).await?;
let reply = node.execute(["GET", "greeting"]).at(quorate::Consistency::Stale).await?;
println!("{:?}", reply.as_str());
node.stop().await?;
Ok(())
}
