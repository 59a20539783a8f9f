//! The interface between a core's event loop and its clients: network connections, and the in-process requests of an
//! embedding application.

use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::rt::{Completion, Ring};

/// One core's client front end, which the core's event loop drives in every iteration.
pub trait Frontend: Clients {
    /// Starts accepting connections.
    fn open(&mut self, ring: &Ring);

    /// Handles the completion of a socket operation.
    fn complete(&mut self, _ring: &Ring, _completion: Completion, _engine: &mut Engine) {}

    /// Resumes connections whose requests were stalled, for example by backpressure. Returns whether any made progress.
    fn resume(&mut self, ring: &Ring, engine: &mut Engine) -> bool;

    /// Whether there are pending requests for which no I/O completion will wake the core. Checked before the core
    /// sleeps.
    fn has_work(&self) -> bool {
        false
    }

    /// Sends the iteration's replies. `now_ms` is Unix time.
    fn flush(&mut self, ring: &Ring, now_ms: u64);

    /// Enforces the connections' idle timeouts and limits. Called about ten times a second.
    fn tick(&mut self, ring: &Ring, engine: &mut Engine);

    /// Reports to health checks and the service manager that the node is about to stop. Clients are still served.
    fn announce_shutdown(&mut self) {}

    /// Makes the kernel refuse new TCP connections, which fails every health check on the client ports. Open
    /// connections are still served.
    fn stop_listening(&mut self, _: &Ring) {}

    /// Stops accepting, and closes every connection whose replies are sent. Called in every iteration of a shutdown.
    /// While `is_graceful`, requests that were already received are executed first.
    fn close(&mut self, ring: &Ring, is_graceful: bool);

    /// Aborts all connections without waiting for their replies to be sent. Each is closed as soon as the kernel has
    /// finished its pending I/O.
    fn abandon(&mut self);

    /// Whether all connections are closed, and the kernel no longer uses any of the front end's buffers.
    fn is_closed(&self) -> bool;
}
