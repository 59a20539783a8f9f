//! A tool's input: a local file, an object in an S3 bucket or a pipe, optionally compressed.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Cursor, IsTerminal, Read, Seek};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;

use crate::base::slot_set::SlotSet;
use crate::storage::backup_store;

use super::manifest;

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];

/// Bytes 1 to 3 of the magic number of a zstd skippable frame; byte 0 varies. `pzstd` begins its files with such a
/// frame.
const ZSTD_SKIPPABLE_MAGIC: &[u8] = &[0x2a, 0x4d, 0x18];

/// The largest window that `zstd --long` writes: 2 GiB.
const ZSTD_WINDOW_LOG_MAX: u32 = 31;

/// A file that can be read more than once, with the same content each time.
pub struct Input {
    path: PathBuf,
    /// The open file and its length when it was opened. Reads stop at that length, because a server may still append to
    /// an AOF. `None` for an object in an S3 bucket.
    local_file: Option<(File, u64)>,
    /// The input is a pipe whose content was copied to a temporary file.
    is_buffered_pipe: bool,
    /// Set for an AOF that a manifest lists. Any other empty input is an error.
    pub may_be_empty: bool,
    /// The slots to load from this file. Keys in other slots are skipped.
    pub slots: SlotSet,
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path == Path::new("-") {
            true => f.write_str("standard input"),
            false => self.path.display().fmt(f),
        }
    }
}

/// Opens the file at `path` or, for a multi-part AOF, all its files in order.
///
/// # Errors
/// A file is missing, or the manifest is invalid.
pub fn open_all(path: &Path) -> Result<Vec<Input>, String> {
    let Some(manifest) = manifest::find(path)? else {
        return Ok(vec![Input::open(path)?]);
    };
    let open = |path: &PathBuf| {
        Ok(Input {
            may_be_empty: path.extension().is_none_or(|end| end != "rdb"),
            ..Input::open(path)?
        })
    };
    manifest::listed_files(&manifest)?
        .iter()
        .map(open)
        .collect()
}

impl Input {
    fn open(path: &Path) -> Result<Input, String> {
        let mut input = Input {
            path: path.into(),
            local_file: None,
            is_buffered_pipe: false,
            may_be_empty: false,
            slots: SlotSet::all(),
        };
        if !backup_store::is_s3_url(path) {
            backup_store::reject_other_schemes(&path.to_string_lossy())?;
            input
                .open_local()
                .map_err(|error| format!("{input}: {error}"))?;
        }
        Ok(input)
    }

    fn open_local(&mut self) -> io::Result<()> {
        let mut pipe: Box<dyn Read> = if self.path == Path::new("-") {
            if io::stdin().is_terminal() {
                return Err(io::Error::other("is a terminal"));
            }
            Box::new(io::stdin())
        } else {
            let file = File::open(&self.path)?;
            let metadata = file.metadata()?;
            if metadata.is_file() {
                self.local_file = Some((file, metadata.len()));
                return Ok(());
            }
            Box::new(file)
        };
        // Buffer the pipe in a file: input is validated before anything is written, so it is read twice.
        let copied = tempfile::tempfile().and_then(|mut file| {
            let length = io::copy(&mut pipe, &mut file)?;
            Ok((file, length))
        });
        let folder = std::env::temp_dir();
        let failed = |error: io::Error| {
            let folder = folder.display();
            io::Error::other(format!("cannot buffer it in {folder} (TMPDIR): {error}"))
        };
        (self.local_file, self.is_buffered_pipe) = (Some(copied.map_err(failed)?), true);
        Ok(())
    }

    /// The path and metadata of a regular local file.
    pub fn regular_file(&self) -> Option<(&Path, fs::Metadata)> {
        let (file, _) = self
            .local_file
            .as_ref()
            .filter(|_| !self.is_buffered_pipe)?;
        Some((&self.path, file.metadata().ok()?))
    }

    /// Returns a reader of the decompressed content, from the start.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn read(&self) -> Result<Box<dyn Read + '_>, String> {
        let raw: Box<dyn Read> = match &self.local_file {
            None => backup_store::open(&self.path)?,
            Some((file, length)) => {
                let mut file = file;
                file.rewind().map_err(|error| error.to_string())?;
                Box::new(file.take(*length))
            }
        };
        decompress(raw).map_err(|error| error.to_string())
    }
}

fn decompress<'r>(raw: Box<dyn Read + 'r>) -> io::Result<Box<dyn Read + 'r>> {
    let (magic, reader) = peek(raw, ZSTD_MAGIC.len())?;
    if magic.starts_with(GZIP_MAGIC) {
        return Ok(Box::new(MultiGzDecoder::new(reader)));
    }
    if magic == ZSTD_MAGIC || magic.get(1..) == Some(ZSTD_SKIPPABLE_MAGIC) {
        let mut decoder = zstd::Decoder::new(reader)?;
        decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
        return Ok(Box::new(decoder));
    }
    Ok(Box::new(reader))
}

/// Returns the first `count` bytes (fewer at the end of the input), and a reader of the whole input, including those
/// bytes.
///
/// # Errors
/// If the read fails.
pub fn peek<R: Read>(mut reader: R, count: usize) -> io::Result<(Vec<u8>, impl Read + use<R>)> {
    let mut head = Vec::new();
    reader.by_ref().take(count as u64).read_to_end(&mut head)?;
    Ok((head.clone(), Cursor::new(head).chain(reader)))
}
