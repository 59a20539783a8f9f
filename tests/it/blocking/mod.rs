//! Commands that wait for a key, with several clients on one node.

mod endings;
mod groups;
mod orders;
mod releases;
mod streams;
mod wakes;

use crate::kit::{Server, Value, Wire, bulk, eventually, field};

/// A value of INFO's section on clients.
fn number(wire: &mut Wire, name: &str) -> u64 {
    let info = wire.run("INFO clients").text();
    field(&info, name).expect(name).parse().unwrap()
}

/// Waits until so many clients wait.
fn await_blocked(wire: &mut Wire, count: u64) {
    eventually(&format!("{count} clients wait"), || {
        number(wire, "blocked_clients") == count
    });
}

/// A client that has sent this and waits, the `count`th of all.
fn waiting(server: &Server, control: &mut Wire, request: &str, count: u64) -> Wire {
    let mut wire = server.wire();
    wire.send(format!("{request}\r\n"));
    await_blocked(control, count);
    wire
}

/// What pops answer: the key, and what came of it.
fn popped(parts: &[&str]) -> Value {
    Value::Array(parts.iter().map(bulk).collect())
}
