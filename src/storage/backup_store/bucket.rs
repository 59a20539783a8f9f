//! Stores backups in an S3-compatible bucket. The endpoint and credentials come from the standard AWS environment
//! variables (such as `AWS_ACCESS_KEY_ID`, `AWS_REGION` and `AWS_ENDPOINT_URL`), or on AWS from the instance role.
//!
//! An object's key is its path exactly as the user wrote it. Release `1286908` (a commit hash) percent-encoded
//! characters such as `ü`, `~` and `%` in the key itself, so listing, reading and removing also try that legacy
//! spelling.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::{Path as Key, PathPart};
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, PutPayloadMut, RetryConfig};
use tokio::runtime::{self, Runtime};

use crate::base::config::redact;

use super::file::BackupWriter;
use super::transport::Transport;
use super::{Listing, S3_SCHEME};

/// The retry limits for transient request failures.
const RETRIES_MAX: usize = 5;
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// The idle timeout of a download.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The size of every multipart upload part but the last: Cloudflare R2 requires equal parts. One part is buffered in
/// memory. A file's length is not known in advance, so this size limits a file to 880 GB.
const UPLOAD_PART_BYTES: usize = 84 << 20;
const UPLOAD_PARTS_MAX: usize = 10_000;

/// An upload part is buffered in blocks of this size, so that a small file takes little memory.
const BUFFER_BLOCK_BYTES: usize = 1 << 20;

pub struct Bucket {
    name: String,
    store: AmazonS3,
    /// A single-threaded runtime that runs only while a caller blocks on it.
    runtime: Runtime,
}

impl Bucket {
    /// Creates a client for the bucket, without sending a request.
    ///
    /// # Errors
    /// The name is empty, or the environment's settings are invalid.
    pub fn open(name: &str) -> Result<Arc<Bucket>, String> {
        let with_context = |error: &dyn std::fmt::Display| format!("{S3_SCHEME}{name}: {error}");
        if name.is_empty() {
            return Err(format!("missing bucket name after {S3_SCHEME}"));
        }
        let mut runtime = runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build();
        let retry = RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIMEOUT,
            ..RetryConfig::default()
        };
        let store = AmazonS3Builder::from_env().with_bucket_name(name);
        let store = store
            .with_retry(retry)
            .with_http_connector(Transport::from_env());
        Ok(Arc::new(Bucket {
            name: name.into(),
            store: store
                .build()
                .map_err(|error| with_context(&format_error(&error)))?,
            runtime: runtime.map_err(|error| with_context(&error))?,
        }))
    }

    pub fn path(&self, folder: &str, name: &str) -> String {
        format!("{S3_SCHEME}{}/{}", self.name, object_key(folder, name))
    }

    /// Lists a folder's direct children.
    pub fn list(&self, folder: &str) -> Result<Listing, String> {
        let mut files = self.list_prefix(&object_key(folder, ""))?;
        if let Some(legacy) = legacy_key(folder, "") {
            // A bucket policy may deny the legacy prefix, so ignore errors.
            for (name, bytes) in self.list_prefix(&legacy).unwrap_or_default() {
                files.entry(name).or_insert(bytes);
            }
        }
        Ok(files)
    }

    fn list_prefix(&self, prefix: &Key) -> Result<Listing, String> {
        let listed = self.store.list_with_delimiter(Some(prefix));
        let listed = self.runtime.block_on(listed);
        let listed = listed.map_err(|error| format_error(&error))?;
        let folders = listed.common_prefixes.iter();
        let folders = folders.filter_map(|item| Some((item.filename()?.into(), 0)));
        let files = listed.objects.iter();
        let files = files.filter_map(|item| Some((item.location.filename()?.into(), item.size)));
        Ok(folders.chain(files).collect())
    }

    pub fn remove(&self, folder: &str, name: &str) -> Result<(), String> {
        let exists = |key: &Key| self.runtime.block_on(self.store.head(key)).is_ok();
        let legacy = legacy_key(folder, name).filter(exists);
        let key = legacy.unwrap_or_else(|| object_key(folder, name));
        let removed = self.runtime.block_on(self.store.delete(&key));
        removed.map_err(|error| format_error(&error))
    }

    pub fn start_download(self: Arc<Self>, folder: &str, name: &str) -> Result<Download, String> {
        use object_store::Error::{NotFound, PermissionDenied};
        let get = |key: &Key| self.runtime.block_on(self.store.get(key));
        let found = match (get(&object_key(folder, name)), legacy_key(folder, name)) {
            // Without permission to list the bucket, S3 reports a missing key as forbidden.
            (Err(error @ (NotFound { .. } | PermissionDenied { .. })), Some(legacy)) => {
                get(&legacy).map_err(|_| error)
            }
            (found, _) => found,
        };
        Ok(Download {
            stream: found.map_err(|error| format_error(&error))?.into_stream(),
            chunk: Bytes::new(),
            bucket: self,
        })
    }

    pub fn start_upload(self: &Arc<Self>, folder: &str, name: &str) -> Result<Upload, String> {
        let key = object_key(folder, name);
        let upload = self.runtime.block_on(self.store.put_multipart(&key));
        Ok(Upload {
            upload: upload.map_err(|error| format_error(&error))?,
            part: new_part_buffer(),
            part_count: 0,
            is_finished: false,
            bucket: self.clone(),
        })
    }
}

/// Formats an error on one line, without secrets. The error's URL may contain the endpoint's user name and password or
/// a web identity token, and an S3 error document may echo the request, with the session token, after its message.
fn format_error(error: &object_store::Error) -> String {
    let text = error.to_string();
    let cut = |tag: &str| Some(&text[..text.find(tag)? + tag.len()]);
    let text = cut("</Message>").or(cut("</Code>")).unwrap_or(&text);
    Vec::from_iter(text.split_whitespace().map(redact)).join(" ")
}

fn to_io_error(error: object_store::Error) -> io::Error {
    io::Error::other(format_error(&error))
}

/// The object key of a file or, if `name` is empty, the key prefix of the folder. Only a path segment that
/// `object_store` forbids in a key (`.`, `..`, control characters) is encoded.
fn object_key(folder: &str, name: &str) -> Key {
    let segments = folder.split('/').chain([name]);
    let parts = segments.map(|text| PathPart::parse(text).unwrap_or_else(|_| text.into()));
    parts.collect()
}

/// The percent-encoded key that release `1286908` used, if it differs from [`object_key`].
fn legacy_key(folder: &str, name: &str) -> Option<Key> {
    Some(Key::from(format!("{folder}/{name}"))).filter(|legacy| *legacy != object_key(folder, name))
}

fn new_part_buffer() -> PutPayloadMut {
    PutPayloadMut::new().with_block_size(BUFFER_BLOCK_BYTES)
}

/// A streaming download. `object_store` resumes it if the connection breaks.
pub struct Download {
    bucket: Arc<Bucket>,
    stream: BoxStream<'static, object_store::Result<Bytes>>,
    chunk: Bytes,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let stream = &mut self.stream;
            let next = async { tokio::time::timeout(READ_TIMEOUT, stream.next()).await };
            match self.bucket.runtime.block_on(next)? {
                Some(chunk) => self.chunk = chunk.map_err(to_io_error)?,
                None => return Ok(0),
            }
        }
        let count = self.chunk.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.chunk.split_to(count));
        Ok(count)
    }
}

/// A multipart upload. The object appears only once it is finished.
pub struct Upload {
    bucket: Arc<Bucket>,
    upload: Box<dyn MultipartUpload>,
    part: PutPayloadMut,
    part_count: usize,
    is_finished: bool,
}

impl Upload {
    fn upload_part(&mut self) -> io::Result<()> {
        if self.part_count == UPLOAD_PARTS_MAX {
            let gigabytes = UPLOAD_PART_BYTES * UPLOAD_PARTS_MAX / 1_000_000_000;
            let reason = format!("object too large: the limit is {gigabytes} GB");
            return Err(io::Error::other(reason));
        }
        let part = std::mem::replace(&mut self.part, new_part_buffer());
        self.part_count += 1;
        let sent = self.upload.put_part(part.freeze());
        self.bucket.runtime.block_on(sent).map_err(to_io_error)
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes
            .len()
            .min(UPLOAD_PART_BYTES - self.part.content_length());
        self.part.extend_from_slice(&bytes[..count]);
        if self.part.content_length() == UPLOAD_PART_BYTES {
            self.upload_part()?;
        }
        Ok(count)
    }

    /// Does nothing: flushing would upload a short part, and only the last part of an upload may be short.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl BackupWriter for Upload {
    fn finish(&mut self) -> io::Result<()> {
        if !self.part.is_empty() || self.part_count == 0 {
            self.upload_part()?;
        }
        let completed = self.bucket.runtime.block_on(self.upload.complete());
        completed.map_err(to_io_error)?;
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !self.is_finished {
            // If the abort fails, cleanup is left to the bucket's lifecycle rules.
            let _ = self.bucket.runtime.block_on(self.upload.abort());
        }
    }
}
