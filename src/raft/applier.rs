//! The traits that the user of a Raft group implements: the state machine ([`Applier`]) and the vote store. A
//! *checkpoint* is what Raft calls a snapshot.

use std::io;

use bytes::Bytes;
use futures::future::{LocalBoxFuture, ready};
use futures::stream::LocalBoxStream;

use super::lineage::SplitStep;
use crate::base::error::Unavailable;
use crate::storage::log::Position;

/// A checkpoint's content during a transfer between nodes: a stream of opaque chunks.
pub type CheckpointChunks = LocalBoxStream<'static, io::Result<Bytes>>;

/// Identifies a complete checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointMeta {
    /// The last log entry that the checkpoint includes.
    pub position: Position,
    /// The newest serialized membership at or before `position`, as passed to [`Applier::on_internal_entry`]. Empty if
    /// there was none.
    pub membership: Bytes,
}

/// Applies a group's committed entries. Runs on the group's executor; nothing here is `Send`.
///
/// Every committed index is seen exactly once and in order, by [`apply`](Applier::apply),
/// [`on_fragment`](Applier::on_fragment) or [`on_internal_entry`](Applier::on_internal_entry), starting after the
/// checkpoint that the group was started from.
pub trait Applier {
    /// Applies the payload of the committed entry at `position`. `tag` is the id that was passed to `Group::propose`;
    /// it is set only if this process proposed the entry. Nothing may be awaited here. A panic stops the group as a
    /// storage failure does, and does not reach the executor.
    fn apply(&self, position: Position, tag: Option<u64>, payload: Bytes);

    /// Reports a non-final fragment of a large payload at `position`. The payload is applied with its last fragment;
    /// until then, checkpoints end before the first fragment.
    fn on_fragment(&self, _position: Position) {}

    /// Reports a blank or membership entry at `position`. It has no payload to apply, but the newest `membership`,
    /// which is opaque, must be stored with the next checkpoint.
    fn on_internal_entry(&self, position: Position, membership: Option<Bytes>);

    /// As [`on_internal_entry`](Applier::on_internal_entry), for a membership entry that is a step in splitting the
    /// Raft group in two (see `lineage.rs`).
    fn on_split(&self, position: Position, membership: Bytes, _split: SplitStep) {
        self.on_internal_entry(position, Some(membership));
    }

    /// Whether more can be applied now. While it is false the group awaits
    /// [`wait_for_capacity`](Applier::wait_for_capacity) and asks again; entries stay in the log meanwhile.
    fn has_capacity(&self) -> bool {
        true
    }

    /// Resolves when [`has_capacity`](Applier::has_capacity) may have become true.
    ///
    /// # Errors
    /// If the applier will never accept entries again. The state machine then stops.
    fn wait_for_capacity(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            crate::rt::yield_now().await;
            Ok(())
        })
    }

    /// The newest complete checkpoint, if there is one.
    fn checkpoint(&self) -> Option<CheckpointMeta>;

    /// Writes a complete checkpoint at or after `position`, the last applied one. From then on
    /// [`checkpoint`](Applier::checkpoint) returns it, even after a crash.
    ///
    /// # Errors
    /// If the checkpoint could not be completed. The previous one remains valid.
    fn build_checkpoint(
        &self,
        position: Position,
    ) -> LocalBoxFuture<'_, io::Result<CheckpointMeta>>;

    /// The newest complete checkpoint with its content, for a node that needs entries which this node has purged. The
    /// content must stay stable however long reading takes. Nothing is read until the first chunk is polled.
    fn export_checkpoint(&self) -> Option<(CheckpointMeta, CheckpointChunks)>;

    /// Stores a checkpoint from another node in a staging area, without changing the state machine's state. Pass the
    /// result to [`install`](Applier::install), or drop it to discard the checkpoint. By default nothing is staged, and
    /// the chunks are received during the install.
    ///
    /// # Errors
    /// If the checkpoint is incomplete or corrupt, or the disk fails; `WouldBlock` if another one is being received.
    /// The state is unchanged, and the group keeps running.
    fn receive(
        &self,
        _meta: CheckpointMeta,
        chunks: CheckpointChunks,
    ) -> LocalBoxFuture<'_, io::Result<CheckpointChunks>> {
        Box::pin(ready(Ok(chunks)))
    }

    /// Durably replaces the entire state with a received checkpoint. Applying continues after `meta.position`.
    ///
    /// # Errors
    /// Any error stops the group: a half-replaced state must not be served.
    fn install(
        &self,
        meta: CheckpointMeta,
        chunks: CheckpointChunks,
    ) -> LocalBoxFuture<'_, io::Result<()>>;

    /// Reports that [`apply`](Applier::apply) will never be called with `tag`: the proposal was refused
    /// ([`Unavailable::NoLeader`]), or its outcome is not known ([`Unavailable::Uncertain`]). Called at most once for a
    /// tag, and never for one that [`apply`](Applier::apply) has seen. It must not panic.
    fn on_proposal_failed(&self, tag: u64, reason: Unavailable);
}

/// Persists a node's vote: the term, the candidate, and whether that candidate was elected.
pub trait VoteStore {
    /// Replaces the stored vote with `vote`, a few dozen opaque bytes. It is on disk when the future resolves, at any
    /// durability level.
    fn save(&self, vote: Bytes) -> LocalBoxFuture<'_, io::Result<()>>;

    /// Reads the most recently saved vote.
    fn read(&self) -> LocalBoxFuture<'_, io::Result<Option<Bytes>>>;
}
