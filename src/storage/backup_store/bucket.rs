//! Stores backups in an S3-compatible bucket. The endpoint and credentials come from the standard AWS environment
//! variables (such as `AWS_ACCESS_KEY_ID`, `AWS_REGION` and `AWS_ENDPOINT_URL`), or on AWS from the instance role.
//!
//! An object's key is its path exactly as the user wrote it. Release `1286908` (a commit hash) percent-encoded
//! characters such as `ü`, `~` and `%` in the key itself, so listing, reading and removing also try that legacy
//! spelling.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::{Path as Key, PathPart};
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, RetryConfig};
use tokio::runtime::{self, Runtime};

use crate::base::config::redact;

use super::download::Download;
use super::transport::Transport;
use super::{Listing, S3_SCHEME};

/// The retry limits for transient request failures.
const RETRIES_MAX: usize = 5;
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// The timeout of a deletion with all its retries. The archive's bases wait for it, and the next pruning repeats it.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout of a listing with all its pages.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);

pub struct Bucket {
    name: String,
    pub(super) store: AmazonS3,
    /// Sends a SHA-256 checksum with each upload, which a bucket with Object Lock demands.
    checksumming_store: AmazonS3,
    /// Set for AWS. Some other stores reject these checksums, so they get them only once they have demanded one.
    sends_checksums: AtomicBool,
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
        let transport = Transport::default();
        let builder = store
            .with_retry(retry)
            .with_http_connector(transport.clone());
        let failed = |error| with_context(&format_error(&error));
        let store = builder.clone().build().map_err(failed)?;
        let checksumming = builder.with_checksum_algorithm(Checksum::SHA256);
        let checksumming = checksumming.with_credentials(store.credentials().clone());
        let has_other_endpoint = std::env::vars_os().any(|(name, value)| {
            name.to_string_lossy().starts_with("AWS_ENDPOINT")
                && !value.to_string_lossy().contains(".amazonaws.com")
        });
        Ok(Arc::new(Bucket {
            name: name.into(),
            transport,
            store,
            checksumming_store: checksumming.build().map_err(failed)?,
            sends_checksums: AtomicBool::new(!has_other_endpoint),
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
        let remove = async {
            let key = match legacy_key(folder, name) {
                Some(legacy) if self.store.head(&legacy).await.is_ok() => legacy,
                _ => object_key(folder, name),
            };
            self.store.delete(&key).await
        };
        let removed = self
            .runtime
            .block_on(async { tokio::time::timeout(REMOVE_TIMEOUT, remove).await });
        let removed = removed
            .map_err(|_| format!("{}: the deletion has timed out", self.path(folder, name)))?;
        removed.map_err(|error| format_error(&error))
    }

    pub fn lacks(&self, folder: &str, name: &str) -> bool {
        let found = self
            .runtime
            .block_on(self.store.head(&object_key(folder, name)));
        matches!(found, Err(object_store::Error::NotFound { .. }))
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
        let response = found.map_err(to_io_error)?;
        Ok(Download::new(self, response))
    }

    pub fn put(&self, folder: &str, name: &str, bytes: Bytes) -> Result<(), String> {
        let stored = self.put_object(&object_key(folder, name), bytes.into());
        stored.map_err(|error| format_error(&error))
    }

    pub(super) fn put_object(&self, key: &Key, payload: PutPayload) -> object_store::Result<()> {
        self.upload_with(|store| {
            self.runtime
                .block_on(store.put(key, payload.clone()))
                .map(drop)
        })
    }

    /// Calls `start` with the client for uploads. If the bucket demands a checksum, calls it again with one that sends it.
    pub(super) fn upload_with<T>(
        &self,
        mut start: impl FnMut(&AmazonS3) -> object_store::Result<T>,
    ) -> object_store::Result<T> {
        if !self.sends_checksums.load(Ordering::Relaxed) {
            match start(&self.store) {
                Err(error) if demands_checksum(&error) => {}
                result => return result,
            }
        }
        start(&self.checksumming_store)
            .inspect(|_| self.sends_checksums.store(true, Ordering::Relaxed))
    }
}

fn demands_checksum(error: &object_store::Error) -> bool {
    let text = error.to_string().to_lowercase();
    let document = text
        .split_once("<code>")
        .map_or("", |(_, document)| document);
    ["checksum", "md5", "invalidrequest"]
        .iter()
        .any(|word| document.contains(word))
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
