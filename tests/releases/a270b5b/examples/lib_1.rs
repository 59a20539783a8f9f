use quorate::{Consistency, Durability, Node};

fn free() -> Vec<String> {
    // Below the ephemeral range, so that no outgoing connection takes a port first.
    let is_free = |port: &u16| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let from = 30_000 + std::process::id() as u16 % 250 * 10;
    let free: Vec<_> = (from..).filter(is_free).take(6).collect();
    free.chunks(2).map(|each| format!("127.0.0.1:{}@{}", each[0], each[1])).collect()
}
fn main() -> Result<(), Box<dyn std::error::Error>> {
let folder = tempfile::tempdir()?;
let folder = folder.path();
// Three members in one process. In production: `["10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.3:7001"]`.
let addresses: Vec<String> = free();
let start = |number: usize| {
    Node::builder()
        .dir(folder.join(number.to_string()))
        .address(&addresses[number])
        .peers(&addresses)
        .secret("a long random secret")
        .start()
};
let nodes = [start(0)?, start(1)?, start(2)?];
for node in &nodes {
    node.ready().wait()?;
}

// A durable write through one node is visible to a linearizable read through another.
nodes[0].execute(["SET", "greeting", "hello"]).wait()?;
let reply = nodes[1].execute(["GET", "greeting"]).at(Consistency::Linearizable).wait()?;
assert_eq!(reply.as_str(), Some("hello"));

// The cluster survives the loss of any one node, even the leader. An idempotent write can be
// retried until it succeeds.
nodes[0].stop().wait()?;
let write = || nodes[1].execute(["SET", "greeting", "still here"]).with(Durability::High);
while let Err(error) = write().wait() {
    eprintln!("not yet: {error}");
}
let reply = nodes[2].execute(["GET", "greeting"]).wait()?;
assert_eq!(reply.as_str(), Some("still here"));
for node in &nodes { node.stop(); }
for node in &nodes { node.ended().wait()?; }
Ok(())
}
