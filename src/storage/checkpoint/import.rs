//! Receives another node's checkpoint: verifies the frames in which it arrives (`frame.rs`) and stores them as a local
//! checkpoint.

use std::io;

use bytes::Bytes;
use futures::stream::{Stream, StreamExt};

use crate::data::value::{DeserializeError, Digest};

use super::frame::{DecodedFrame, FrameDecoder};
use super::meta::{CheckpointMeta, CheckpointPosition};
use super::queue::PutError;
use super::store::{CheckpointKind, Store};
use super::writer::{ChunkSink, Writer};

/// An incoming checkpoint. Dropping it without [`Import::finish`] aborts it and keeps the previous checkpoint.
///
/// Memory use is bounded by the checkpoint thread's queue, as for a local checkpoint, plus one chunk (a batch of
/// serialized keys).
pub struct Import {
    writer: Writer,
    sink: ChunkSink,
    decoder: FrameDecoder,
    /// The sender's digest, once the end frame has arrived.
    expected_digest: Option<Digest>,
    is_verified: bool,
}

impl Store {
    /// Starts receiving another node's checkpoint, whose log position is `origin`. Does not block.
    ///
    /// # Errors
    /// `WouldBlock` while another checkpoint is being written or cleaned up.
    pub fn import(&self, origin: CheckpointPosition) -> io::Result<Import> {
        let writer = self.start_of_kind(origin, CheckpointKind::Import)?;
        Ok(Import {
            sink: writer.sink(),
            writer,
            decoder: FrameDecoder::default(),
            expected_digest: None,
            is_verified: false,
        })
    }
}

impl Import {
    /// Receives all frames, makes their content durable and verifies it against the sender's digest. The previous
    /// checkpoint stays in effect until [`Import::finish`].
    ///
    /// # Errors
    /// A frame is corrupt or missing, or a write fails. The import cannot be finished.
    pub async fn receive_all(
        &mut self,
        mut frames: impl Stream<Item = io::Result<Bytes>> + Unpin,
    ) -> io::Result<()> {
        while self.expected_digest.is_none() {
            let Some(frame) = frames.next().await else {
                let reason = "the incoming checkpoint is truncated";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, reason));
            };
            self.receive_frame(&frame?).await?;
        }
        self.sync_and_verify().await
    }

    /// Receives the next frame, waiting for queue capacity. If cancelled, the frame is not consumed.
    ///
    /// # Errors
    /// The frame is corrupt or out of sequence, or a write fails.
    pub async fn receive_frame(&mut self, frame: &Bytes) -> io::Result<()> {
        // This is the only producer, so the capacity is still available after the wait.
        self.sink
            .wait_for_capacity(self.decoder.chunk_bytes_max(frame))
            .await;
        let number = self.decoder.frame_count();
        let decoded = self.decoder.decode(frame);
        match decoded.map_err(|error| frame_error(number, &error))? {
            DecodedFrame::End(digest) => self.expected_digest = Some(digest),
            DecodedFrame::Start | DecodedFrame::PartialChunk => {}
            DecodedFrame::Chunk(chunk) => {
                self.sink.try_put(chunk).map_err(|refused| match refused {
                    PutError::Failed(error) => error,
                    PutError::Full(_) => io::Error::other(
                        "another producer filled the checkpoint queue: this is a bug",
                    ),
                })?
            }
        }
        Ok(())
    }

    async fn sync_and_verify(&mut self) -> io::Result<()> {
        if self.is_verified {
            return Ok(());
        }
        if let Some(digest) = self.expected_digest {
            self.writer.sync_and_verify(digest).await?;
            self.is_verified = true;
        }
        Ok(())
    }

    /// Replaces the previous checkpoint with one manifest write, which is durable when this resolves. If cancelled,
    /// either the old or the new checkpoint remains, intact.
    ///
    /// # Errors
    /// Fails if frames are missing; the previous checkpoint then remains. A failed manifest write is not an error: it
    /// is retried until the store is dropped.
    pub async fn finish(self) -> io::Result<CheckpointMeta> {
        if !self.is_verified {
            return Err(io::Error::other("the incoming checkpoint is incomplete"));
        }
        self.writer.finish().await
    }
}

fn frame_error(number: u64, error: &DeserializeError) -> io::Error {
    let message = format!("frame {number} of the incoming checkpoint: {}", error.0);
    io::Error::new(io::ErrorKind::InvalidData, message)
}
