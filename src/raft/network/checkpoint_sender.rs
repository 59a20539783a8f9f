//! Sends a checkpoint (a Raft snapshot) to a follower.
//!
//! ```text
//! request    payload                          response
//! announce   vote and metadata (wire.rs)      0 | chunk count u64 | checksum u32   resume after these chunks
//!                                             1 | the follower's vote              send no chunks
//! chunk      sequence number u64 | bytes      empty, once the chunk is stored
//! install    chunk count u64 | checksum u32   the follower's vote, once installed; this request has no timeout
//! ```
//!
//! The follower responds to an announcement with `1` if it needs no chunks or knows a newer leader.
//!
//! The checksum (crc32) covers the chunks in order. If the connection breaks, openraft retries with a new stream of the
//! newest checkpoint. If the retry is for the same checkpoint, the follower requests only the remaining chunks, and the
//! checksum verifies that both sides have the same prefix.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use bytes::BufMut;
use crc32fast::Hasher;
use futures::StreamExt;
use openraft::raft::SnapshotResponse;

use super::connection_class::{ConnectionClass, RequestKind};
use super::dial::LinkTarget;
use super::link::{ResponseReceiver, await_response};
use super::requests::read_response;
use super::transport::Transport;
use crate::base::limits::PEER_CHECKPOINT_WINDOW_BYTES;
use crate::raft::applier::CheckpointChunks;
use crate::raft::codec::FieldReader;
use crate::raft::peers::{Checkpoint, Peer};
use crate::raft::types::{TypeConfig, Vote};
use crate::raft::wire;
use crate::rt;

/// The number and checksum of the chunks transferred so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChunkProgress {
    pub chunk_count: u64,
    pub checksum: u32,
}

/// The receiver's response to an announcement.
pub(super) enum AnnounceResponse {
    ResumeFrom(ChunkProgress),
    Done(SnapshotResponse<TypeConfig>),
}

impl AnnounceResponse {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            AnnounceResponse::ResumeFrom(received) => {
                out.put_u8(0);
                received.encode(out);
            }
            AnnounceResponse::Done(response) => {
                out.put_u8(1);
                wire::put_checkpoint_response(out, response);
            }
        }
    }

    fn decode(bytes: &[u8]) -> io::Result<AnnounceResponse> {
        let mut fields = FieldReader::new(bytes, "checkpoint announcement reply");
        match fields.u8()? {
            0 => ChunkProgress::decode(fields.rest()).map(AnnounceResponse::ResumeFrom),
            1 => wire::decode_checkpoint_response(fields.rest()).map(AnnounceResponse::Done),
            _ => Err(fields.invalid_data_error()),
        }
    }
}

impl ChunkProgress {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.chunk_count);
        out.put_u32_le(self.checksum);
    }

    pub(super) fn decode(bytes: &[u8]) -> io::Result<ChunkProgress> {
        let mut fields = FieldReader::new(bytes, "chunk count");
        let (chunk_count, checksum) = (fields.u64()?, fields.u32()?);
        fields.expect_end()?;
        Ok(ChunkProgress {
            chunk_count,
            checksum,
        })
    }
}

/// Sends a checkpoint and waits until the receiver has installed it.
///
/// # Errors
/// If the transfer or the install fails. The receiver keeps its chunks for the next attempt.
pub(super) async fn send(
    transport: &Transport,
    to: &Peer,
    vote: Vote,
    checkpoint: Checkpoint,
) -> io::Result<SnapshotResponse<TypeConfig>> {
    let sender = CheckpointSender {
        transport,
        target: transport.target(to, ConnectionClass::CheckpointTransfer)?,
    };
    let announce =
        |out: &mut Vec<u8>| wire::put_checkpoint_announcement(out, &vote, &checkpoint.meta);
    let announced = sender.request(RequestKind::StartCheckpoint, announce);
    let received = match read_response(announced, AnnounceResponse::decode).await? {
        AnnounceResponse::ResumeFrom(received) => received,
        AnnounceResponse::Done(response) => return Ok(response),
    };
    let sent = sender.send_chunks(checkpoint.snapshot, received).await?;
    let installed = sender.request(RequestKind::InstallCheckpoint, |out| sent.encode(out));
    let response = read_response(installed, wire::decode_checkpoint_response).await?;
    if response.vote == vote {
        let counters = &transport.0.local.counters;
        counters.update(|counters| counters.checkpoints_sent += 1);
    }
    Ok(response)
}

struct CheckpointSender<'t> {
    transport: &'t Transport,
    target: LinkTarget,
}

impl CheckpointSender<'_> {
    fn request(
        &self,
        kind: RequestKind,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<ResponseReceiver, super::CallError> {
        self.transport.request(self.target.clone(), kind, write)
    }

    /// Sends the chunks that the receiver lacks, with a bounded window of unacknowledged bytes.
    async fn send_chunks(
        &self,
        mut chunks: CheckpointChunks,
        received: ChunkProgress,
    ) -> io::Result<ChunkProgress> {
        let counters = &self.transport.0.local.counters;
        let (mut checksum, mut chunk_count) = (Hasher::new(), 0);
        let mut window: VecDeque<(usize, ResponseReceiver)> = VecDeque::new();
        let mut window_bytes = 0;
        let mut limiter = RateLimiter::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk?;
            checksum.update(&chunk);
            chunk_count += 1;
            if chunk_count <= received.chunk_count {
                if chunk_count == received.chunk_count
                    && checksum.clone().finalize() != received.checksum
                {
                    return Err(self.reset_receiver().await);
                }
                counters.update(|counters| counters.checkpoint_chunks_resumed += 1);
                continue;
            }
            while window_bytes > PEER_CHECKPOINT_WINDOW_BYTES
                && let Some((bytes, ack)) = window.pop_front()
            {
                await_response(Ok(ack)).await?;
                window_bytes -= bytes;
            }
            let bytes_per_second = self.transport.0.checkpoint_bytes_per_second.get();
            limiter.wait(chunk.len(), bytes_per_second).await;
            let ack = self.request(RequestKind::CheckpointChunk, |out| {
                out.put_u64_le(chunk_count - 1);
                out.put_slice(&chunk);
            })?;
            counters.update(|counters| counters.checkpoint_bytes_sent += chunk.len() as u64);
            window.push_back((chunk.len(), ack));
            window_bytes += chunk.len();
        }
        for (_, ack) in window {
            await_response(Ok(ack)).await?;
        }
        if chunk_count < received.chunk_count {
            return Err(self.reset_receiver().await);
        }
        Ok(ChunkProgress {
            chunk_count,
            checksum: checksum.finalize(),
        })
    }

    /// Makes the receiver discard its mismatched chunks, so that the next attempt starts over.
    async fn reset_receiver(&self) -> io::Error {
        let mismatch = ChunkProgress {
            chunk_count: u64::MAX,
            checksum: 0,
        };
        let refused = self.request(RequestKind::InstallCheckpoint, |out| mismatch.encode(out));
        // The receiver rejects the deliberately wrong chunk count, and discards its chunks.
        let _ = await_response(refused).await;
        io::Error::other("the receiver discarded a partial transfer of another checkpoint")
    }
}

/// Limits the average bytes per second.
struct RateLimiter {
    next_send_at: Instant,
}

impl RateLimiter {
    fn new() -> Self {
        RateLimiter {
            next_send_at: Instant::now(),
        }
    }

    /// Waits until `bytes` more may be sent.
    async fn wait(&mut self, bytes: usize, bytes_per_second: u64) {
        if bytes_per_second == 0 {
            return;
        }
        let now = Instant::now();
        if self.next_send_at > now {
            rt::sleep(self.next_send_at - now).await;
        }
        let seconds = bytes as f64 / bytes_per_second as f64;
        // Unused allowance does not accumulate while the receiver is slow.
        self.next_send_at = self.next_send_at.max(now) + Duration::from_secs_f64(seconds);
    }
}
