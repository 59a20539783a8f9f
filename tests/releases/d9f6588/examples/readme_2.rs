async fn run() -> Result<(), Box<dyn std::error::Error>> {
quorate::Command::write("take", |replica, args| {
    replica.execute([&b"DECR"[..], args[1]])
})
.args(1)
.keys(1, 1)
.register()?;
Ok(())
}
