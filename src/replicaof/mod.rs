//! `REPLICAOF`: replicates a Redis or Valkey into the log, first its snapshot and then its writes.
//!
//! The leader connects as a replica, on a thread of its own. It logs what it receives in batches, each with the
//! replication offset after it (`command/replicaof.rs`). The next leader resumes from that offset.
//!
//! ```text
//! session.rs   one connection to the source: handshake and PSYNC
//! load.rs      the full sync, which replaces all keys
//! stream.rs    the writes, in batches that never split a transaction
//! reader.rs    splits the stream into commands
//! batch.rs     commands that are logged together
//! translate.rs a command of the source as a log entry
//! ```
//!
//! Invariants
//! - An offset is acknowledged once a quorum has everything before it on disk: `WAIT` at the source means that.
//! - No offset past a dropped write is acknowledged. The count of those is in the catalog, and changes with the
//!   offset. Only a full sync resets it.
//! - That count is unknown after a full sync below cluster version 2. Nothing is acknowledged then, and the first
//!   connection at version 2 asks for a full sync.
//! - A batch from a leader that another one has superseded changes nothing.
//! - No key is deleted before the source has begun to send a snapshot of a version that this build reads.
//!
//! Not done here: refusing clients' writes meanwhile (`node/`).

mod batch;
mod load;
mod reader;
mod session;
mod stream;
mod translate;

pub use translate::{append, with_absolute_expiry};

use std::sync::Arc;
use std::time::Duration;

use crate::catalog::{Dropped, Source};
use crate::client::SourceLinkStatus;
use crate::command::OVERTAKEN;
use crate::resp_client::Endpoint;

/// After how long a source is tried again that cannot be followed: first, and at most.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The outcome of a step.
pub struct Applied {
    /// Commands that were answered with an error.
    pub failed: u64,
    pub first_error: Option<String>,
    /// All dropped writes since the full sync began. `None`: unknown.
    pub dropped: Option<Dropped>,
}

/// The cluster, as the thread that follows sees it.
pub trait Cluster {
    /// Waits until this node leads a cluster that follows a source, `at_least` so long. `None`: the node ends.
    fn await_source(&self, at_least: Duration) -> Option<Arc<Source>>;

    /// Whether that has not changed.
    fn should_replicate(&self, source: &Source) -> bool;

    /// The cluster version.
    fn version(&self) -> u16;

    /// How to get into the source.
    ///
    /// # Errors
    /// What is wrong with the files that are needed for that.
    fn endpoint(&self, source: &Source) -> Result<Endpoint, String>;

    /// Writes a step into the log, and waits until a quorum has it, on disk where it `is_durable`.
    fn log_batch(&self, arguments: &[Vec<u8>], is_durable: bool) -> Result<Applied, String>;

    /// Tells how it goes.
    fn report(&self, change: &mut dyn FnMut(&mut SourceLinkStatus));
}

/// Follows whatever there is to follow, until the node ends.
pub fn run_replication(cluster: &impl Cluster) {
    let (mut backoff, mut last_error) = (Duration::ZERO, String::new());
    while let Some(source) = cluster.await_source(backoff) {
        let result = session::replicate(cluster, &source);
        cluster.report(&mut |report| report.is_connected = false);
        let Err(error) = result else {
            (backoff, last_error) = (BACKOFF_MIN, String::new());
            continue;
        };
        // Another leader, or REPLICAOF, was first: no trouble, but a reason to look anew.
        let is_superseded = error.text.starts_with(OVERTAKEN);
        // What is the same again is said once.
        if error.text != last_error && !is_superseded {
            tracing::warn!(
                "replication from {}:{} failed: {}",
                crate::config::redact(&source.host),
                source.port,
                error.text
            );
            last_error.clone_from(&error.text);
        }
        cluster.report(&mut |report| report.error.clone_from(&error.text));
        backoff = match error.is_transient || is_superseded {
            true => BACKOFF_MIN,
            false => (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX),
        };
    }
}

/// Why following has ended.
struct LinkError {
    text: String,
    /// The next attempt needs no backoff.
    is_transient: bool,
}

impl From<String> for LinkError {
    fn from(text: String) -> LinkError {
        LinkError {
            text,
            is_transient: false,
        }
    }
}
