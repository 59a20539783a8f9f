//! The interface between the engine and a core's clients: connections and in-process calls.

use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::rt::{Completion, Ring};

/// The clients of one core. The core's main task calls these once a turn.
pub trait Front: Clients {
    /// The node serves from now on: begins to accept.
    fn open(&mut self, ring: &Ring);

    /// A socket operation ended. Clients without sockets have none.
    fn complete(&mut self, _ring: &Ring, _completion: Completion, _engine: &mut Engine) {}

    /// Goes on with connections that had to wait. Answers whether any went on.
    fn resume(&mut self, ring: &Ring, engine: &mut Engine) -> bool;

    /// Whether requests wait that no completion announces. Asked before the core sleeps.
    fn has_work(&self) -> bool {
        false
    }

    /// Sends what the turn wrote. `now_ms` is Unix time.
    fn flush(&mut self, ring: &Ring, now_ms: u64);

    /// About ten times a second: idle connections, limits.
    fn tick(&mut self, ring: &Ring, engine: &mut Engine);

    /// Accepts no more, and closes every connection whose replies are sent. Called in each turn from the
    /// first on. As long as it `is_graceful`, requests that came and were not taken are carried out before.
    fn close(&mut self, ring: &Ring, is_graceful: bool);

    /// Waits for nobody any more: everything closes as soon as the kernel lets go of it.
    fn abandon(&mut self);

    /// Whether nothing is open any more, and the kernel holds no memory of the front.
    fn is_closed(&self) -> bool;
}
