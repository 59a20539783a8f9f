//! Receives a checkpoint (a Raft snapshot) from the leader: stages it on disk until it is complete, then installs it.
//!
//! Received chunks survive a broken connection, so that any sender of the same checkpoint can resume. They are
//! discarded if a write fails, since they may be what fills the disk. The group sees only complete checkpoints, so its
//! state is never half replaced.
//!
//! ```text
//! each chunk in the temporary file:  length u32 | crc32 u32 | bytes
//! ```

use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};
use crc32fast::Hasher;
use futures::channel::oneshot;
use futures::future::{FutureExt, LocalBoxFuture, Shared};
use futures::stream::{self, StreamExt};
use openraft::raft::SnapshotResponse;
use openraft::storage::Snapshot;

use super::checkpoint_progress::CheckpointProgress;
use super::checkpoint_sender::{AnnounceResponse, ChunkProgress};
use super::counters::Counters;
use super::inbound::{ResponseFuture, encode_response, reject};
use crate::base::limits::{
    CHECKPOINT_PROGRESS_IDLE_MS, PEER_CHECKPOINT_RESUME_MS, PEER_CHUNK_BYTES_MAX,
};
use crate::raft::Group;
use crate::raft::applier::CheckpointChunks;
use crate::raft::lineage::check_may_reveal_vote;
use crate::raft::types::{LogId, TypeConfig, Vote};
use crate::raft::wire::{self, WireCheckpointMeta};
use crate::rt;
use crate::rt::scratch::ScratchFile;

/// The size of a chunk's header in the temporary file.
const HEADER_BYTES: usize = 8;

/// Receives at most one checkpoint at a time.
pub(super) struct CheckpointReceiver {
    scratch_dir: PathBuf,
    counters: Rc<Counters>,
    current: RefCell<Option<IncomingCheckpoint>>,
}

struct IncomingCheckpoint {
    meta: WireCheckpointMeta,
    /// The leader's vote from the latest announcement (the request that starts or resumes a transfer).
    vote: Vote,
    /// The connection that announced the checkpoint last. Only it may send chunks.
    connection_id: u64,
    /// The temporary file that holds the received chunks.
    scratch: ScratchFile,
    scratch_bytes: u64,
    chunk_count: u64,
    checksum: Hasher,
    started: Instant,
    last_active: Instant,
    /// The sender's estimate of all chunks' bytes.
    size_estimate: Option<u64>,
    pending_install: Option<InstallFuture>,
}

type InstallFuture = Shared<LocalBoxFuture<'static, Result<Bytes, String>>>;

impl CheckpointReceiver {
    pub(super) fn new(scratch_dir: PathBuf, counters: Rc<Counters>) -> Rc<Self> {
        Rc::new(CheckpointReceiver {
            scratch_dir,
            counters,
            current: RefCell::new(None),
        })
    }

    /// Handles the announcement of a new or resumed transfer.
    pub(super) fn handle_announce(
        self: Rc<Self>,
        group: Group,
        connection: u64,
        vote: Vote,
        meta: WireCheckpointMeta,
    ) -> ResponseFuture {
        async move {
            let announced = self.start_or_resume(&group, connection, vote, meta).await?;
            encode_response(Ok::<_, String>(announced), |out, announced| {
                announced.encode(out);
            })
        }
        .boxed_local()
    }

    async fn start_or_resume(
        &self,
        group: &Group,
        connection_id: u64,
        vote: Vote,
        meta: WireCheckpointMeta,
    ) -> Result<AnnounceResponse, String> {
        let (local_vote, committed) = vote_and_last_committed(group).await?;
        check_may_reveal_vote(vote, local_vote).map_err(|error| error.to_string())?;
        if local_vote > vote {
            return Ok(AnnounceResponse::Done(SnapshotResponse::new(local_vote)));
        }
        if meta.last_log_id <= committed {
            // No chunks are needed, but openraft must still accept the leader's vote and respond.
            let no_chunks = stream::empty().boxed_local();
            let installed = install(group, vote, meta, no_chunks).await;
            return installed.map(AnnounceResponse::Done);
        }
        let index = |id: Option<LogId>| id.map(|id| id.index);
        if committed.is_some() && index(meta.last_log_id) <= index(committed) {
            return Err("the checkpoint conflicts with entries committed on this node".into());
        }
        let mut current = self.current.borrow_mut();
        let incoming = match &mut *current {
            Some(incoming) if incoming.meta == meta => incoming,
            _ => {
                let scratch = ScratchFile::create(&self.scratch_dir).map_err(|error| {
                    let folder = self.scratch_dir.display();
                    format!("no disk space for a checkpoint in {folder}: {error}")
                })?;
                current.insert(IncomingCheckpoint {
                    meta,
                    vote,
                    connection_id,
                    scratch,
                    scratch_bytes: 0,
                    chunk_count: 0,
                    checksum: Hasher::new(),
                    started: Instant::now(),
                    last_active: Instant::now(),
                    size_estimate: None,
                    pending_install: None,
                })
            }
        };
        incoming.vote = vote;
        incoming.connection_id = connection_id;
        incoming.last_active = Instant::now();
        Ok(AnnounceResponse::ResumeFrom(incoming.progress()))
    }

    /// Stores a chunk. The payload is a 64-bit sequence number, then the chunk's bytes.
    pub(super) fn store_chunk(self: &Rc<Self>, connection: u64, payload: Bytes) -> ResponseFuture {
        let Some((sequence, bytes)) = payload.split_first_chunk() else {
            return reject("chunk without a sequence number");
        };
        let sequence = u64::from_le_bytes(*sequence);
        let length = bytes.len();
        let mut current = self.current.borrow_mut();
        let incoming = match expect_chunk(&mut current, connection, sequence) {
            Ok(incoming) => incoming,
            Err(reason) => return reject(reason),
        };
        let mut block = Vec::with_capacity(HEADER_BYTES + length);
        block.put_u32_le(length as u32);
        block.put_u32_le(crc32fast::hash(bytes));
        block.put_slice(bytes);
        let (scratch, offset) = (incoming.scratch.clone(), incoming.scratch_bytes);
        let receiver = self.clone();
        async move {
            let (stored, block) = scratch.write(block, offset).await;
            // Meanwhile another sender may have taken over, and sent the same chunk.
            let mut current = receiver.current.borrow_mut();
            let incoming = expect_chunk(&mut current, connection, sequence)?;
            if let Err(error) = stored {
                *current = None;
                return Err(format!("cannot store a chunk: {error}"));
            }
            incoming.chunk_count += 1;
            incoming.scratch_bytes += block.len() as u64;
            incoming.checksum.update(&block[HEADER_BYTES..]);
            let bytes = length as u64;
            let counters = &receiver.counters;
            counters.update(|counters| counters.checkpoint_bytes_received += bytes);
            Ok(Bytes::new())
        }
        .boxed_local()
    }

    /// Installs the checkpoint, if the sender's chunk count and checksum match what was received.
    pub(super) fn handle_install(
        self: Rc<Self>,
        group: Group,
        connection: u64,
        payload: Bytes,
    ) -> ResponseFuture {
        let Ok(sent) = ChunkProgress::decode(&payload) else {
            return reject("install request without a chunk count");
        };
        let mut current = self.current.borrow_mut();
        let Some(incoming) = &mut *current else {
            return reject("no checkpoint was announced");
        };
        if incoming.connection_id != connection {
            return reject("superseded by another sender");
        }
        if let Some(installing) = &incoming.pending_install {
            return installing.clone().boxed_local();
        }
        if incoming.progress() != sent {
            *current = None;
            return reject("the received checkpoint does not match what was sent; discarded");
        }
        let chunks = incoming.read_chunks();
        let (vote, meta) = (incoming.vote, incoming.meta.clone());
        let receiver = self.clone();
        let installing = async move {
            let response = install(&group, vote, meta.clone(), chunks).await;
            receiver
                .current
                .borrow_mut()
                .take_if(|now| now.meta == meta);
            encode_response(response, wire::put_checkpoint_response)
        };
        let installing = installing.boxed_local().shared();
        incoming.pending_install = Some(installing.clone());
        drop(current);
        // The install continues even if the sender disconnects.
        rt::spawn(installing.clone().map(drop));
        installing.boxed_local()
    }

    pub(super) fn progress(&self) -> Option<CheckpointProgress> {
        let current = self.current.borrow();
        let incoming = current.as_ref()?;
        let is_installing = incoming.pending_install.is_some();
        let is_active =
            incoming.last_active.elapsed() < Duration::from_millis(CHECKPOINT_PROGRESS_IDLE_MS);
        let (bytes, elapsed) = (incoming.scratch_bytes, incoming.started.elapsed());
        (is_installing || is_active)
            .then(|| CheckpointProgress::new(bytes, incoming.size_estimate, elapsed, is_installing))
    }

    pub(super) fn set_size_estimate(&self, bytes: u64) {
        if let Some(incoming) = &mut *self.current.borrow_mut() {
            incoming.size_estimate = Some(bytes);
        }
    }

    /// Discards a transfer that has been idle for too long.
    pub(super) fn discard_if_idle(&self, now: Instant) {
        let timeout = Duration::from_millis(PEER_CHECKPOINT_RESUME_MS);
        self.current.borrow_mut().take_if(|incoming| {
            incoming.pending_install.is_none() && now.duration_since(incoming.last_active) > timeout
        });
    }

    pub(super) fn discard(&self) {
        self.current.borrow_mut().take();
    }

    /// Makes further writes of the current transfer fail as on a full disk.
    #[cfg(test)]
    pub(super) fn simulate_full_disk(&self) {
        let full = ScratchFile::on_full_disk();
        let mut current = self.current.borrow_mut();
        current.as_mut().expect("a transfer is in progress").scratch = full;
    }
}

/// The current transfer, if chunk `sequence` from this connection is the next one that it expects.
fn expect_chunk(
    current: &mut Option<IncomingCheckpoint>,
    connection: u64,
    sequence: u64,
) -> Result<&mut IncomingCheckpoint, &'static str> {
    let incoming = current.as_mut().ok_or("no checkpoint was announced")?;
    if incoming.connection_id != connection || incoming.pending_install.is_some() {
        return Err("superseded by another sender");
    }
    if incoming.chunk_count != sequence {
        return Err("chunk out of order");
    }
    incoming.last_active = Instant::now();
    Ok(incoming)
}

impl IncomingCheckpoint {
    fn progress(&self) -> ChunkProgress {
        ChunkProgress {
            chunk_count: self.chunk_count,
            checksum: self.checksum.clone().finalize(),
        }
    }

    /// Reads the stored chunks back, one at a time.
    fn read_chunks(&self) -> CheckpointChunks {
        let rest = (self.scratch.clone(), 0, self.chunk_count);
        let chunks = stream::try_unfold(rest, async |(scratch, offset, chunks)| {
            if chunks == 0 {
                return Ok(None);
            }
            let chunk = read_chunk(&scratch, offset).await?;
            let offset = offset + (HEADER_BYTES + chunk.len()) as u64;
            Ok(Some((chunk, (scratch, offset, chunks - 1))))
        });
        chunks.boxed_local()
    }
}

async fn read_chunk(scratch: &ScratchFile, offset: u64) -> io::Result<Bytes> {
    let corrupt_error = || {
        let text = "a received checkpoint was corrupted on disk";
        io::Error::new(io::ErrorKind::InvalidData, text)
    };
    let header = scratch.read(offset, HEADER_BYTES).await?;
    let (length, checksum) = header.split_at(4);
    let length = length.try_into().map(u32::from_le_bytes);
    let length = length.map_err(|_| corrupt_error())? as usize;
    if length > PEER_CHUNK_BYTES_MAX {
        return Err(corrupt_error());
    }
    let chunk = scratch.read(offset + HEADER_BYTES as u64, length).await?;
    if checksum != crc32fast::hash(&chunk).to_le_bytes() {
        return Err(corrupt_error());
    }
    Ok(Bytes::from(chunk))
}

async fn install(
    group: &Group,
    vote: Vote,
    meta: WireCheckpointMeta,
    snapshot: CheckpointChunks,
) -> Result<SnapshotResponse<TypeConfig>, String> {
    // More may have been committed meanwhile, and a checkpoint that conflicts with committed entries would stop
    // openraft.
    let (_, committed) = vote_and_last_committed(group).await?;
    let index = |id: Option<LogId>| id.map(|id| id.index);
    if meta.last_log_id > committed && index(meta.last_log_id) <= index(committed) {
        return Err("the checkpoint conflicts with entries committed on this node".into());
    }
    #[cfg(feature = "sim")]
    let last = meta.last_log_id;
    let checkpoint = Snapshot { meta, snapshot };
    let installed = group.handle_install(vote, checkpoint).await;
    #[cfg(feature = "sim")]
    if installed
        .as_ref()
        .is_ok_and(|response| response.vote == vote)
    {
        crate::raft::probe::report_ack(vote, last);
    }
    installed.map_err(|error| error.to_string())
}

/// This member's vote, and the last committed entry in its log.
async fn vote_and_last_committed(group: &Group) -> Result<(Vote, Option<LogId>), String> {
    group
        .reject_if_blocked_on_disk()
        .map_err(|error| error.to_string())?;
    let (sender, receiver) = oneshot::channel();
    let requested = group.raft.core().external_request(move |state| {
        // The receiver may have been dropped with its connection.
        let _ = sender.send((*state.vote_ref(), state.local_committed().copied()));
    });
    requested.await.map_err(|fatal| fatal.to_string())?;
    receiver
        .await
        .map_err(|_| "the Raft group stopped".to_string())
}
