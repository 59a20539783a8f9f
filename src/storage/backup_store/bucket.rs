//! Stores backups in an S3-compatible bucket. The endpoint and credentials come from the standard AWS environment
//! variables (such as `AWS_ACCESS_KEY_ID`, `AWS_REGION` and `AWS_ENDPOINT_URL`), or on AWS from the instance role.
//!
//! An object's key is its path exactly as the user wrote it. Release `1286908` (a commit hash) percent-encoded
//! characters such as `ü`, `~` and `%` in the key itself, so listing, reading and removing also try that legacy
//! spelling.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::{Path as Key, PathPart};
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::{self, Runtime};

use crate::base::config::redact;

use super::transport::Transport;
use super::{Listing, S3_SCHEME};

/// The retry limits for transient request failures.
const RETRIES_MAX: usize = 5;
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// The idle timeout of a download.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout of a listing with all its pages.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);

pub struct Bucket {
    name: String,
    pub(super) store: AmazonS3,
    pub(super) transport: Transport,
    /// A single-threaded runtime that runs only while a caller blocks on it.
    pub(super) runtime: Runtime,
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
        let transport = Transport::from_env();
        let store = store
            .with_retry(retry)
            .with_http_connector(transport.clone());
        Ok(Arc::new(Bucket {
            name: name.into(),
            transport,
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
        let listed = self
            .runtime
            .block_on(async { tokio::time::timeout(LIST_TIMEOUT, listed).await });
        let listed = listed.map_err(|_| "the listing has timed out")?;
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

    pub fn start_download(self: Arc<Self>, folder: &str, name: &str) -> io::Result<Download> {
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
            stream: found.map_err(to_io_error)?.into_stream(),
            chunk: Bytes::new(),
            bucket: self,
        })
    }

    pub fn put(&self, folder: &str, name: &str, bytes: Bytes) -> Result<(), String> {
        let stored = self
            .runtime
            .block_on(self.store.put(&object_key(folder, name), bytes.into()));
        stored.map(drop).map_err(|error| format_error(&error))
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

pub(super) fn to_io_error(error: object_store::Error) -> io::Error {
    let kind = match error {
        object_store::Error::NotFound { .. } => io::ErrorKind::NotFound,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, format_error(&error))
}

/// The object key of a file or, if `name` is empty, the key prefix of the folder. Only a path segment that
/// `object_store` forbids in a key (`.`, `..`, control characters) is encoded.
pub(super) fn object_key(folder: &str, name: &str) -> Key {
    let segments = folder.split('/').chain([name]);
    let parts = segments.map(|text| PathPart::parse(text).unwrap_or_else(|_| text.into()));
    parts.collect()
}

/// The percent-encoded key that release `1286908` used, if it differs from [`object_key`].
fn legacy_key(folder: &str, name: &str) -> Option<Key> {
    Some(Key::from(format!("{folder}/{name}"))).filter(|legacy| *legacy != object_key(folder, name))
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
