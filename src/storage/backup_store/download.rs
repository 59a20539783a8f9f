//! Reads an object, and resumes for as long as the download advances.
//!
//! `object_store` resumes too, but counts its retries and their time from the start of the download.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::{GetOptions, GetRange, GetResult, ObjectMeta, ObjectStore};

use super::bucket::{Bucket, to_io_error};

/// The idle timeout of a download.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Download {
    bucket: Arc<Bucket>,
    object: ObjectMeta,
    stream: BoxStream<'static, object_store::Result<Bytes>>,
    chunk: Bytes,
    received_bytes: u64,
    /// The offset at which `stream` starts.
    stream_start: u64,
}

impl Download {
    pub(super) fn new(bucket: Arc<Bucket>, response: GetResult) -> Download {
        Download {
            bucket,
            object: response.meta.clone(),
            stream: response.into_stream(),
            chunk: Bytes::new(),
            received_bytes: 0,
            stream_start: 0,
        }
    }

    fn next_chunk(&mut self) -> io::Result<Bytes> {
        let next = async { tokio::time::timeout(READ_TIMEOUT, self.stream.next()).await };
        let chunk = self.bucket.runtime.block_on(next)?;
        chunk
            .ok_or(io::ErrorKind::UnexpectedEof)?
            .map_err(to_io_error)
    }

    /// Requests the rest of the object.
    fn resume(&mut self) -> io::Result<()> {
        let options = GetOptions {
            range: Some(GetRange::Offset(self.received_bytes)),
            if_match: self.object.e_tag.clone(),
            ..GetOptions::default()
        };
        let request = self.bucket.store.get_opts(&self.object.location, options);
        // Never `NotFound`, which callers take for an absent object.
        let failed = |error| io::Error::other(to_io_error(error));
        let response = self.bucket.runtime.block_on(request).map_err(failed)?;
        if response.meta.e_tag != self.object.e_tag {
            return Err(io::Error::other(
                "the object was replaced during the download",
            ));
        }
        (self.stream, self.stream_start) = (response.into_stream(), self.received_bytes);
        Ok(())
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() && self.received_bytes < self.object.size {
            match self.next_chunk() {
                Ok(chunk) => {
                    self.received_bytes += chunk.len() as u64;
                    self.chunk = chunk;
                }
                Err(_)
                    if self.received_bytes > self.stream_start && self.object.e_tag.is_some() =>
                {
                    self.resume()?
                }
                Err(error) => return Err(error),
            }
        }
        let count = self.chunk.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.chunk.split_to(count));
        Ok(count)
    }
}
