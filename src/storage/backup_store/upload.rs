//! Uploads an object: in one request if it is small, otherwise in parts.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path as Key;
use object_store::{PutPayload, PutPayloadMut};

use crate::base::sync::Mutex;
use crate::rt::failpoint;
use crate::rt::memory::ExemptBytes;

use super::bucket::{Bucket, object_key, to_io_error};
use super::file::BackupWriter;
use super::{ABANDONED_AFTER, BASE_SUFFIX, is_backup_name};

/// The size of every multipart upload part but the last: Cloudflare R2 requires equal parts. One part is buffered in
/// memory. A file's length is not known in advance, so this size limits a file to 880 GB.
const UPLOAD_PART_BYTES: usize = 84 << 20;
const UPLOAD_PARTS_MAX: usize = 10_000;

/// An upload part is buffered in blocks of this size, so that a small file takes little memory.
const BUFFER_BLOCK_BYTES: usize = 1 << 20;

/// The idle time after which a finished upload aborts another of the same object, and one of an earlier backup or base.
const SAME_OBJECT_IDLE_MIN: Duration = Duration::from_secs(60);
const SUPERSEDED_IDLE_MIN: Duration = Duration::from_secs(600);

/// The multipart uploads of this process, with their ids.
static OPEN_UPLOADS: Mutex<Vec<(Arc<Bucket>, Key, String)>> = Mutex::new(Vec::new());

/// Aborts the uploads of all threads, because the process is about to exit.
pub fn abort_open_uploads() {
    let open = OPEN_UPLOADS.lock().clone();
    open.iter()
        .for_each(|(bucket, key, id)| bucket.abort_upload(key, id));
}

fn new_part_buffer() -> PutPayloadMut {
    PutPayloadMut::new().with_block_size(BUFFER_BLOCK_BYTES)
}

/// The object appears only once it is finished.
pub struct Upload {
    bucket: Arc<Bucket>,
    folder: String,
    key: Key,

    /// From the first part on: the upload's id, and the client that has started it.
    started: Option<(String, AmazonS3)>,
    parts: Vec<PartId>,
    part: PutPayloadMut,
    exempt: ExemptBytes,
    is_finished: bool,
}

impl Upload {
    pub fn new(bucket: Arc<Bucket>, folder: &str, name: &str) -> Upload {
        Upload {
            bucket,
            folder: folder.into(),
            key: object_key(folder, name),

            started: None,
            parts: Vec::new(),
            part: new_part_buffer(),
            exempt: ExemptBytes::default(),
            is_finished: false,
        }
    }

    /// Aborts what earlier attempts at this object, or at another backup or base in its folder, have left behind.
    fn abort_earlier_uploads(&self) {
        let is_generated = |name: &str| is_backup_name(name) || name.ends_with(BASE_SUFFIX);
        let own = self.key.filename().unwrap_or_default();
        let idle_min = |name: &str| match self.is_finished {
            _ if name != own && !(is_generated(own) && is_generated(name)) => None,
            false => Some(ABANDONED_AFTER),
            true if name == own => Some(SAME_OBJECT_IDLE_MIN),
            true => Some(SUPERSEDED_IDLE_MIN),
        };
        self.bucket.abort_idle_uploads(&self.folder, &idle_min);
    }

    /// Starts the multipart upload, or starts it over.
    fn start(&mut self, store: &AmazonS3) -> object_store::Result<()> {
        self.close();
        let id = self
            .bucket
            .runtime
            .block_on(store.create_multipart(&self.key))?;
        OPEN_UPLOADS
            .lock()
            .push((self.bucket.clone(), self.key.clone(), id.clone()));
        self.started = Some((id, store.clone()));
        Ok(())
    }

    fn send_part(&self, part: PutPayload) -> object_store::Result<PartId> {
        let (id, store) = self.started.as_ref().expect("a started upload");
        self.bucket
            .runtime
            .block_on(store.put_part(&self.key, id, self.parts.len(), part))
    }

    /// Forgets the multipart upload, and aborts it unless it is finished.
    fn close(&mut self) {
        let Some((id, _)) = self.started.take() else {
            return;
        };
        if !self.is_finished {
            self.bucket.abort_upload(&self.key, &id);
        }
        OPEN_UPLOADS
            .lock()
            .retain(|(_, key, other)| (key, other) != (&self.key, &id));
    }

    fn upload_part(&mut self) -> io::Result<()> {
        if self.parts.len() == UPLOAD_PARTS_MAX {
            let gigabytes = UPLOAD_PART_BYTES * UPLOAD_PARTS_MAX / 1_000_000_000;
            let reason = format!("object too large: the limit is {gigabytes} GB");
            return Err(io::Error::other(reason));
        }
        let part = std::mem::replace(&mut self.part, new_part_buffer()).freeze();
        let sent = match &self.started {
            Some(_) => self.send_part(part),
            None => {
                self.abort_earlier_uploads();
                let bucket = self.bucket.clone();
                bucket.upload_with(|store| {
                    self.start(store)
                        .and_then(|()| self.send_part(part.clone()))
                })
            }
        };
        self.exempt.set(0);
        failpoint("part-uploaded");
        sent.map(|part| self.parts.push(part)).map_err(to_io_error)
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes
            .len()
            .min(UPLOAD_PART_BYTES - self.part.content_length());
        self.part.extend_from_slice(&bytes[..count]);
        self.exempt.set(self.part.content_length() as u64);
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
        if self.started.is_some() && !self.part.is_empty() {
            self.upload_part()?;
        }
        let stored = match &self.started {
            Some((id, store)) => {
                let request = store.complete_multipart(&self.key, id, self.parts.clone());
                self.bucket.runtime.block_on(request).map(drop)
            }
            None => self
                .bucket
                .put_object(&self.key, std::mem::take(&mut self.part).freeze()),
        };
        self.exempt.set(0);
        stored.map_err(to_io_error)?;
        self.is_finished = true;
        self.abort_earlier_uploads();
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.close();
    }
}
