//! `REPLICAOF`: replicates a Redis or Valkey server into the Raft log, first its snapshot and then its writes.
//!
//! The Raft leader connects to that server as a replica, on a dedicated thread. It writes what it receives to the Raft
//! log in batches, each with the replication offset at its end (`command/replicaof.rs`). The next leader resumes from
//! that offset.
//!
//! ```text
//! session.rs   one connection to the source: handshake and PSYNC
//! load.rs      the full sync, which replaces all keys
//! stream.rs    the writes, in batches that split a transaction only if it exceeds a log entry
//! reader.rs    splits the stream into commands
//! batch.rs     commands that form one Raft log entry
//! translate.rs converts the source's commands to the log's encoding
//! document.rs  divides a large JSON document into commands
//! ```
//!
//! The *source* is the server being replicated. A *dropped write* is a write of the source that this cluster could not
//! apply, such as a command of the search module.
//!
//! Invariants
//! - A replication offset is acknowledged to the source once a quorum has everything before it on disk, so `WAIT` at
//!   the source implies durability here.
//! - No offset past a dropped write is acknowledged. The catalog (replicated state other than keys) stores the count of
//!   dropped writes together with the offset. Only a full sync resets the count.
//! - That count is unknown if the full sync ran before the cluster was upgraded to cluster version 2. While it is
//!   unknown, no offset is acknowledged, and the first connection after the upgrade asks for a full sync.
//! - From cluster version 5 on, no client reads while the offset lies inside a transaction.
//! - A batch from a deposed leader changes nothing.
//! - No key is deleted until the source has begun to send a snapshot whose RDB version this build can read.
//!
//! `node/` rejects client writes while replication is active.

mod batch;
mod document;
mod load;
mod reader;
mod session;
mod stream;
mod translate;

pub use document::emit_document;
pub use translate::{emit_append_commands, with_absolute_expiry};

use std::sync::Arc;
use std::time::Duration;

use crate::catalog::{DroppedWrites, Source};
use crate::client::SourceLinkStatus;
use crate::command::STALE_BATCH_CODE;
use crate::net::resp_client::{Endpoint, Interrupter};

/// The initial and maximum delay before reconnecting to a source.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The outcome of applying a batch.
pub struct BatchResult {
    /// The number of commands that returned an error.
    pub failed_count: u64,
    pub first_error: Option<String>,
    /// All dropped writes since the full sync began, or `None` if they are unknown.
    pub dropped_writes: Option<DroppedWrites>,
}

/// The replication thread's interface to the cluster.
pub trait Cluster {
    /// Sleeps for `min_delay`, then blocks until this node is the leader and a source is configured. Returns `None` if
    /// the node is stopping.
    fn await_source(&self, min_delay: Duration) -> Option<Arc<Source>>;

    /// Whether this node is still the Raft leader, and `source` is still the configured source.
    fn should_replicate(&self, source: &Source) -> bool;

    /// Keeps the connection's `link` until the next call, or until [`Cluster::should_replicate`] no longer holds.
    fn set_link(&self, source: &Source, link: Option<Interrupter>);

    /// The cluster version: the protocol version that all nodes support.
    fn version(&self) -> u16;

    /// The source's address, credentials and TLS settings.
    ///
    /// # Errors
    /// The host is invalid, or the TLS files cannot be loaded.
    fn endpoint(&self, source: &Source) -> Result<Endpoint, String>;

    /// Appends a batch to the Raft log and waits until a quorum has it. With `is_durable`, the quorum must have it on
    /// disk.
    fn commit_source_batch(
        &self,
        arguments: &[Vec<u8>],
        is_durable: bool,
    ) -> Result<BatchResult, String>;

    /// Applies `change` to the link status that `INFO replication` reports.
    fn update_link_status(&self, change: &mut dyn FnMut(&mut SourceLinkStatus));
}

/// Replicates from the configured source whenever this node is the Raft leader, until the node stops.
pub fn run_replication(cluster: &impl Cluster) {
    let (mut backoff, mut last_error) = (Duration::ZERO, String::new());
    while let Some(source) = cluster.await_source(backoff) {
        let result = session::replicate(cluster, &source);
        cluster.set_link(&source, None);
        cluster.update_link_status(&mut |status| status.is_connected = false);
        let Some(error) = result.err().filter(|_| cluster.should_replicate(&source)) else {
            (backoff, last_error) = (BACKOFF_MIN, String::new());
            continue;
        };
        // Another leader or a `REPLICAOF` command changed the replication position first. That is not a failure, so
        // just retry.
        let is_superseded = error.message.starts_with(STALE_BATCH_CODE);
        // Log a repeated error only once.
        if error.message != last_error && !is_superseded {
            tracing::warn!(
                "replication from {}:{} failed: {}",
                crate::base::config::redact(&source.host),
                source.port,
                error.message
            );
            last_error.clone_from(&error.message);
        }
        cluster.update_link_status(&mut |status| status.error.clone_from(&error.message));
        backoff = match error.is_transient || is_superseded {
            true => BACKOFF_MIN,
            false => (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX),
        };
    }
}

/// Why a connection to the source has ended.
struct LinkError {
    message: String,
    /// The next attempt needs no backoff.
    is_transient: bool,
}

impl From<String> for LinkError {
    fn from(message: String) -> LinkError {
        LinkError {
            message,
            is_transient: false,
        }
    }
}
