//! A checkpoint that another node sends: its pieces checked and written as an image of this node.

use std::io;

use bytes::Bytes;
use futures::stream::{Stream, StreamExt};

use crate::value::{Digest, ImageError};

use super::frame::{Decoded, FrameDecoder};
use super::meta::{CheckpointMeta, Origin};
use super::queue::PutError;
use super::store::Store;
use super::writer::{ChunkSink, Writer};

/// A checkpoint that is being received. Dropped without [`Import::finish`] it is given up, and the
/// one before stays.
///
/// What waits for the disk is bounded as for a checkpoint of the node's own; in memory is at most
/// one chunk more, which is as large as the largest entry.
pub struct Import {
    writer: Writer,
    sink: ChunkSink,
    decoder: FrameDecoder,
    /// What the sender had, once all came.
    expected_digest: Option<Digest>,
    sealed: bool,
}

impl Store {
    /// Begins to take in a checkpoint of another node, of the state at `origin`. Does not block.
    ///
    /// # Errors
    /// `WouldBlock` while another checkpoint is being written or cleared away.
    pub fn import(&self, origin: Origin) -> io::Result<Import> {
        let writer = self.start_with(origin, true)?;
        Ok(Import {
            sink: writer.sink(),
            writer,
            decoder: FrameDecoder::default(),
            expected_digest: None,
            sealed: false,
        })
    }
}

impl Import {
    /// Takes pieces until the last one is in, then makes the rows durable and compares them with
    /// what the sender announced. The checkpoint before stays the newest.
    ///
    /// # Errors
    /// When a piece is damaged or missing, or the disk fails: this can become no checkpoint.
    pub async fn receive_all(
        &mut self,
        mut frames: impl Stream<Item = io::Result<Bytes>> + Unpin,
    ) -> io::Result<()> {
        while self.expected_digest.is_none() {
            let Some(frame) = frames.next().await else {
                let reason = "the incoming checkpoint is truncated";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, reason));
            };
            self.receive(&frame?).await?;
        }
        self.seal().await
    }

    /// Takes the next piece, waiting for room. Cancelled, it was not taken.
    ///
    /// # Errors
    /// When the piece is damaged or none that can follow, or the disk fails.
    pub async fn receive(&mut self, frame: &Bytes) -> io::Result<()> {
        // Only this feeds the checkpoint, so the room is still there behind the wait.
        self.sink
            .wait_for_capacity(self.decoder.bytes() + frame.len())
            .await;
        let number = self.decoder.frames();
        let decoded = self.decoder.decode(frame);
        match decoded.map_err(|error| bad_frame(number, &error))? {
            Decoded::End(digest) => self.expected_digest = Some(digest),
            Decoded::Head | Decoded::Part => {}
            Decoded::Chunk(chunk) => self.sink.try_put(chunk).map_err(|refused| match refused {
                PutError::Failed(error) => error,
                PutError::Full(_) => {
                    io::Error::other("another producer filled the checkpoint queue: this is a bug")
                }
            })?,
        }
        Ok(())
    }

    async fn seal(&mut self) -> io::Result<()> {
        if self.sealed {
            return Ok(());
        }
        if let Some(digest) = self.expected_digest {
            self.writer.seal(digest).await?;
            self.sealed = true;
        }
        Ok(())
    }

    /// Puts the checkpoint in the place of the one before: one write of the manifest, durable when
    /// this resolves. Cancelled, it may or may not come to be; either is whole.
    ///
    /// # Errors
    /// When pieces are missing. The one before is in place. A failed write is retried until the store is dropped.
    pub async fn finish(self) -> io::Result<CheckpointMeta> {
        if !self.sealed {
            return Err(io::Error::other("the incoming checkpoint is incomplete"));
        }
        self.writer.finish().await
    }
}

fn bad_frame(number: u64, error: &ImageError) -> io::Error {
    let message = format!("piece {number} of the incoming checkpoint: {}", error.0);
    io::Error::new(io::ErrorKind::InvalidData, message)
}
