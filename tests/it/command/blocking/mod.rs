//! Blocking commands, with several clients on one node.

mod cancellation;
mod consumer_groups;
mod ordering;
mod pipelines;
mod ready_keys;
mod streams;
mod unblocking;

use crate::kit::{Server, TestClient, Value, bulk, eventually, field};

/// A number from `INFO clients`.
fn clients_stat(client: &mut TestClient, name: &str) -> u64 {
    let info = client.run("INFO clients").text();
    field(&info, name).expect(name).parse().unwrap()
}

/// Waits until `count` clients are blocked.
fn await_blocked(client: &mut TestClient, count: u64) {
    eventually(&format!("{count} blocked clients"), || {
        clients_stat(client, "blocked_clients") == count
    });
}

/// Sends `request` on a new connection, and waits until `count` clients are blocked.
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

/// The reply of a pop: the key and its elements.
fn pop_reply(parts: &[&str]) -> Value {
    Value::Array(parts.iter().map(bulk).collect())
}
