//! Commands that wait for a key, with several clients on one node.

mod cancellation;
mod groups;
mod ordering;
mod ready_keys;
mod streams;
mod unblocking;

use crate::kit::{Server, TestClient, Value, bulk, eventually, field};

/// A value of INFO's section on clients.
fn clients_stat(client: &mut TestClient, name: &str) -> u64 {
    let info = client.run("INFO clients").text();
    field(&info, name).expect(name).parse().unwrap()
}

/// Waits until so many clients wait.
fn await_blocked(client: &mut TestClient, count: u64) {
    eventually(&format!("{count} clients wait"), || {
        clients_stat(client, "blocked_clients") == count
    });
}

/// A client that has sent this and waits, the `count`th of all.
fn blocked_client(
    server: &Server,
    control: &mut TestClient,
    request: &str,
    count: u64,
) -> TestClient {
    let mut client = server.client();
    client.send(format!("{request}\r\n"));
    await_blocked(control, count);
    client
}

/// What pops answer: the key, and what came of it.
fn popped(parts: &[&str]) -> Value {
    Value::Array(parts.iter().map(bulk).collect())
}
