//! Writes an RDB file key by key. `file.rs` describes the format.

use crc::{Digest, Table};

use crate::base::limits::EXPIRY_MS_MAX;
use crate::data::value::ValueRef;
use crate::data::value::chunk::EntryHead;

use super::lzf::Compressor;
use super::reader::{put_length, put_string};
use super::receiver::{LostState, Modules, TargetServer};
use super::write::{RdbFormat, RdbOutput, STREAM_LISTPACKS_3, rdb_type, write_content};
use super::{BASE_VERSION, CHECKSUM, FUNCTIONS_VERSION, active_times};

pub(super) fn put_aux(name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    out.push(250);
    put_string(name, out);
    put_string(value, out);
}

/// Encodes an RDB file into a buffer that the caller drains with [`FileWriter::take`]. Long strings are compressed.
pub struct FileWriter {
    out: Vec<u8>,
    format: RdbFormat,
    digest: Digest<'static, u64, Table<16>>,
    db: Option<u64>,
    compressor: Compressor,
}

impl FileWriter {
    /// Starts a file with the auxiliary fields `aux`. Set `has_functions` if function libraries will follow; they need
    /// Redis 7.0.
    pub fn new(format: RdbFormat, has_functions: bool, aux: &[(&str, &str)]) -> FileWriter {
        static CRC: crc::Crc<u64, Table<16>> = CHECKSUM;
        let version = match has_functions {
            true => FUNCTIONS_VERSION,
            false => BASE_VERSION,
        };
        let header = match format {
            RdbFormat::ForServer(target) => target.file_header(),
            RdbFormat::Redis5 | RdbFormat::Redis72 => None,
        };
        let header = header.unwrap_or_else(|| format!("REDIS{version:04}"));
        let mut writer = FileWriter {
            out: header.into_bytes(),
            format,
            digest: CRC.digest(),
            db: None,
            compressor: Compressor::new(),
        };
        for (name, text) in aux {
            writer.write_aux(name.as_bytes(), text.as_bytes());
        }
        writer
    }

    /// Appends an auxiliary field. Redis and Valkey skip those that they do not know.
    pub fn write_aux(&mut self, name: &[u8], value: &[u8]) {
        put_aux(name, value, &mut self.out);
    }

    /// The number of buffered bytes.
    pub fn len(&self) -> usize {
        self.out.len()
    }

    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    /// Drains the buffer.
    pub fn take(&mut self) -> Vec<u8> {
        self.digest.update(&self.out);
        let capacity = self.out.capacity();
        std::mem::replace(&mut self.out, Vec::with_capacity(capacity))
    }

    /// Appends a function library's code.
    pub fn write_library(&mut self, code: &[u8]) {
        self.out.push(245);
        put_string(code, &mut self.out);
    }

    /// Appends a key with its value. An `expires_at_ms` of 0 means no expiry.
    pub fn write_entry(&mut self, db: u64, key: &[u8], expires_at_ms: u64, value: ValueRef<'_>) {
        let format = self.start_entry(db, key, expires_at_ms, value);
        write_content(value, format, &mut self.output());
    }

    /// Appends an entry unless `target` cannot store its type, and calls `on_loss` for what `target` cannot store.
    pub fn write_entry_for(
        &mut self,
        target: TargetServer,
        head: EntryHead<'_>,
        value: ValueRef<'_>,
        on_loss: &mut dyn FnMut(LostState),
    ) {
        if target.report_losses(value, on_loss) {
            self.write_entry(head.db.into(), head.key, head.expires_at_ms, value);
        }
    }

    /// Appends what precedes a value's content. Returns the format in which the content must follow.
    pub(super) fn start_entry(
        &mut self,
        db: u64,
        key: &[u8],
        expires_at_ms: u64,
        value: ValueRef<'_>,
    ) -> RdbFormat {
        let (mut format, mut kind) = (self.format, rdb_type(value, self.format));
        if let ValueRef::Stream(stream) = value
            && (format, kind)
                == (
                    RdbFormat::ForServer(TargetServer::Lossless),
                    STREAM_LISTPACKS_3,
                )
        {
            self.write_aux(active_times::AUX_FIELD_NAME, &active_times::encode(stream));
            format = RdbFormat::ForServer(TargetServer::Redis(FUNCTIONS_VERSION, Modules::NONE));
            kind = rdb_type(value, format);
        }
        self.write_encoded_entry(db, key, expires_at_ms, kind, &[]);
        format
    }

    pub(super) fn output(&mut self) -> RdbOutput<'_> {
        RdbOutput {
            bytes: &mut self.out,
            compressor: Some(&mut self.compressor),
        }
    }

    /// Appends a key whose value is already encoded as the RDB type `kind`.
    #[inline]
    pub(super) fn write_encoded_entry(
        &mut self,
        db: u64,
        key: &[u8],
        expires_at_ms: u64,
        kind: u8,
        content: &[u8],
    ) {
        let out = &mut self.out;
        if self.db != Some(db) {
            self.db = Some(db);
            out.push(254);
            put_length(db, out);
        }
        if expires_at_ms != 0 {
            out.push(252);
            out.extend_from_slice(&expires_at_ms.min(EXPIRY_MS_MAX).to_le_bytes());
        }
        out.push(kind);
        put_string(key, out);
        out.extend_from_slice(content);
    }

    /// Ends the file and returns the remaining bytes.
    pub fn finish(mut self) -> Vec<u8> {
        self.out.push(255);
        self.digest.update(&self.out);
        let checksum = self.digest.finalize();
        self.out.extend_from_slice(&checksum.to_le_bytes());
        self.out
    }
}
