//! Backup storage: RDB files in a folder, or in a bucket of S3-compatible storage.
//!
//! ```text
//! mod.rs        a backup location, and the names of backups
//! copy.rs       validates and copies a snapshot from a server
//! groups.rs     the backups of a cluster with several Raft groups
//! label.rs      the cluster, log position and instant that a backup records
//! inventory.rs  lists the backups, and tells one cluster's from those of others
//! selection.rs  the backups that a restore takes
//! retention.rs  removes old backups
//! metadata.rs   users and settings in a backup
//! file.rs       writes one file
//! output.rs     the destination of an export (a file, an object or a pipe), optionally compressed
//! bucket.rs     an S3 bucket
//! download.rs   reads one object
//! upload.rs     writes one object
//! abandoned.rs  aborts the uploads of processes that have died
//! transport.rs  HTTP requests to the bucket
//! without_s3.rs replaces the last five without the feature `s3`
//! ```
//!
//! Invariants
//! - A backup gets its final name only when it is complete and durable. The entire file is validated while it is
//!   written.
//! - Retention removes only a cluster's own older backups, and the unfinished (`.partial`) files of failed attempts.
//! - A backup is removed only when each of its slots is in the configured number of newer backups, and never while it is
//!   from a later log position than they are.
//! - A backup that is dated in the future does not count as a newer backup for retention, and is never removed.
//! - Every call blocks, so nothing here runs on a core's executor thread.
//!
//! Scheduling is left to `server/assembly/backup_scheduler.rs`, or to the caller of `quorate backup`.

#[cfg(feature = "s3")]
mod abandoned;
mod branch;
#[cfg(feature = "s3")]
mod bucket;
mod copy;
#[cfg(feature = "s3")]
mod download;
mod file;
mod groups;
mod inventory;
mod label;
mod metadata;
mod output;
mod retention;
mod selection;
#[cfg(test)]
mod tests;
#[cfg(feature = "s3")]
mod transport;
#[cfg(feature = "s3")]
mod upload;
#[cfg(not(feature = "s3"))]
mod without_s3;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::base::address::url_scheme;
use crate::base::clock;

use bucket::Bucket;
use file::{LocalFile, PARTIAL_SUFFIX};
use upload::Upload;
#[cfg(not(feature = "s3"))]
use {without_s3 as bucket, without_s3 as upload};

pub use branch::Branch;
pub use copy::{CopyStats, WRITE_ERROR_PREFIX, copy};
pub use file::{BackupWriter, FILE_LOCKED_ERROR};
pub use groups::{MISSING_SLOTS_FIELD, SLOTS_FIELD, missing_slots, parse_slots};
pub use inventory::{BackupFile, Backups, Content, Inventory, LabelCache};
pub use label::{
    CUT_FIELD, HISTORY_FIELD, LABELLING_CLUSTER_BIT, Label, ORIGIN_FIELD, Origin, Owner,
};
pub use metadata::BackupMetadata;
pub use output::Output;
pub use selection::{Coverage, RestorePlan, Skip};
pub use upload::abort_open_uploads;

/// The URL scheme of a bucket.
const S3_SCHEME: &str = "s3://";

const NAME_PREFIX: &str = "quorate-";
const NAME_SUFFIX: &str = ".rdb";

/// The suffix of a base in the archive.
pub const BASE_SUFFIX: &str = ".base";

/// The error for a backup whose name another cluster has used.
pub const NAME_TAKEN_ERROR: &str = "another cluster has made a backup in the same second";

/// An unfinished file or upload that has not grown for this long has no writer.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// How [`Location::put`] waits for another writer of the same file.
const PUT_ATTEMPTS_MAX: usize = 20;
const PUT_RETRY_DELAY: Duration = Duration::from_millis(25);

/// How often to try to find an unused backup file name. Names contain the time in seconds, so there is one attempt per
/// second.
const UNIQUE_NAME_ATTEMPTS_MAX: usize = 30;

/// The files and subfolders of a folder, with their sizes.
type Listing = BTreeMap<String, u64>;

/// Where backups are stored: a local folder, or a key prefix in a bucket.
#[derive(Clone)]
pub enum Location {
    Folder(PathBuf),
    Bucket(Arc<Bucket>, String),
}

/// Whether `path` is an S3 URL.
pub fn is_s3_url(path: &Path) -> bool {
    path.to_str()
        .is_some_and(|path| path.starts_with(S3_SCHEME))
}

/// Rejects credentials in a URL. They would become part of the path, and so appear in every message about it.
///
/// An `@`, `:` or `?` is not rejected by itself: these are valid in an object key, and Ceph names buckets
/// `tenant:bucket`.
fn reject_credentials(text: &str) -> Result<(), String> {
    const SECRET_PARAMETERS: [&str; 6] =
        ["credential", "key", "pass", "secret", "signature", "token"];
    let Some((_, rest)) = text.split_once("://") else {
        return Ok(());
    };
    let authority = rest.split('/').next().unwrap_or_default();
    let has_login = authority.contains('@') || (authority.contains(':') && rest.contains('@'));
    let query = rest
        .split_once('?')
        .map_or("", |(_, query)| query)
        .to_lowercase();
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    if has_login || pairs.any(|(name, _)| SECRET_PARAMETERS.iter().any(|part| name.contains(part)))
    {
        let advice = "use s3://bucket/folder with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
        return Err(format!("credentials in a URL are not supported: {advice}"));
    }
    Ok(())
}

/// Rejects a URL that is not S3's, which would otherwise become a local folder.
pub fn reject_other_schemes(text: &str) -> Result<(), String> {
    match url_scheme(text).filter(|_| !text.starts_with(S3_SCHEME)) {
        Some(scheme) => Err(format!(
            "{scheme}:// is not supported: use a local path, or s3://bucket/folder with AWS_ENDPOINT_URL for any \
             S3-compatible store"
        )),
        None => Ok(()),
    }
}

/// Opens a local or remote file for reading.
///
/// # Errors
/// The file is missing or unreadable.
pub fn open(path: &Path) -> Result<Box<dyn Read>, String> {
    if let Some(path) = path.to_str().filter(|path| path.starts_with(S3_SCHEME))
        && let (Location::Bucket(bucket, folder), name) = Location::parse_file_path(path)?
    {
        return Ok(Box::new(
            bucket
                .start_download(&folder, &name)
                .map_err(|error| error.to_string())?,
        ));
    }
    path.to_str().map_or(Ok(()), reject_other_schemes)?;
    let file = fs::File::open(path).map_err(|error| error.to_string())?;
    Ok(Box::new(file))
}

/// The file name of a backup started at this Unix time. Names sort chronologically.
pub fn backup_file_name(started_s: u64) -> String {
    format!("{NAME_PREFIX}{}{NAME_SUFFIX}", format_date(started_s))
}

/// The inverse of [`backup_file_name`].
fn parse_backup_name(name: &str) -> Option<u64> {
    parse_date(name.strip_prefix(NAME_PREFIX)?.strip_suffix(NAME_SUFFIX)?)
}

/// Whether `name` is a generated backup name. A copy that the user has renamed, such as `quorate-before-upgrade.rdb`,
/// is neither restored nor removed.
fn is_backup_name(name: &str) -> bool {
    let date = name
        .strip_prefix(NAME_PREFIX)
        .and_then(|name| name.strip_suffix(NAME_SUFFIX));
    let parts = date.and_then(|date| date.as_bytes().split_at_checked(8));
    parts.is_some_and(|(day, time)| {
        let is_of_time = |byte: &u8| byte.is_ascii_digit() || b"TZ-".contains(byte);
        day.iter().all(u8::is_ascii_digit) && time.iter().all(is_of_time)
    })
}

impl Location {
    /// Parses a local folder path, or a URL of the form `s3://bucket/folder`.
    ///
    /// # Errors
    /// The URL has another scheme or holds credentials, or the environment's S3 settings are invalid.
    pub fn parse(text: &str) -> Result<Location, String> {
        reject_credentials(text)?;
        let Some(rest) = text.strip_prefix(S3_SCHEME) else {
            reject_other_schemes(text)?;
            return Ok(Location::Folder(text.into()));
        };
        let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
        Ok(Location::Bucket(Bucket::open(bucket)?, folder.into()))
    }

    /// Splits a path into its location and file name.
    ///
    /// # Errors
    /// [`Location::parse`] fails, or the path has no file name.
    pub fn parse_file_path(path: &str) -> Result<(Location, String), String> {
        reject_credentials(path)?;
        reject_other_schemes(path)?;
        let (folder, name) = match path.rsplit_once('/') {
            Some(("", name)) => ("/", name),
            Some(parts) => parts,
            None => (".", path),
        };
        let is_bucket = path
            .strip_prefix(S3_SCHEME)
            .is_some_and(|rest| !rest.contains('/'));
        if name.is_empty() || is_bucket {
            return Err(format!("{path}: missing file name"));
        }
        Ok((Location::parse(folder)?, name.into()))
    }

    /// The full path of file `name`.
    pub fn path(&self, name: &str) -> PathBuf {
        match self {
            Location::Folder(folder) => folder.join(name),
            Location::Bucket(bucket, folder) => bucket.path(folder, name).into(),
        }
    }

    pub(in crate::storage) fn subfolder(&self, name: &str) -> Location {
        match self {
            Location::Folder(folder) => Location::Folder(folder.join(name)),
            Location::Bucket(bucket, folder) => {
                Location::Bucket(bucket.clone(), format!("{folder}/{name}"))
            }
        }
    }

    /// Opens a file; `None` if it is missing.
    pub(in crate::storage) fn open(&self, name: &str) -> Result<Option<Box<dyn Read>>, String> {
        let opened: io::Result<Box<dyn Read>> = match self {
            Location::Folder(folder) => {
                fs::File::open(folder.join(name)).map(|file| Box::new(file) as _)
            }
            Location::Bucket(bucket, folder) => bucket
                .clone()
                .start_download(folder, name)
                .map(|file| Box::new(file) as _),
        };
        match opened {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some).map_err(|error| error.to_string()),
        }
    }

    /// Whether the file is known to be absent.
    pub(in crate::storage) fn lacks(&self, name: &str) -> bool {
        match self {
            Location::Folder(folder) => matches!(folder.join(name).try_exists(), Ok(false)),
            Location::Bucket(bucket, folder) => bucket.lacks(folder, name),
        }
    }

    /// Stores a file that only its owner may read. In a bucket, that takes one request.
    pub(in crate::storage) fn put(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        if let Location::Bucket(bucket, folder) = self {
            return bucket.put(folder, name, bytes);
        }
        let is_contended = |error: &io::Error| {
            matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound)
                || error.to_string() == FILE_LOCKED_ERROR
        };
        let mut attempts = 1..PUT_ATTEMPTS_MAX;
        loop {
            let file = LocalFile::create(&self.path(name));
            match file.and_then(|mut file| file.write_all(&bytes).and_then(|()| file.finish())) {
                Err(error) if is_contended(&error) && attempts.next().is_some() => {
                    std::thread::sleep(PUT_RETRY_DELAY)
                }
                result => return result.map_err(|error| error.to_string()),
            }
        }
    }

    /// Removes the partial files, or aborts the uploads, whose writers have died.
    pub(in crate::storage) fn remove_abandoned_files(&self) -> Result<(), String> {
        if let Location::Bucket(bucket, folder) = self {
            bucket.abort_idle_uploads(folder, &|_| Some(ABANDONED_AFTER));
            return Ok(());
        }
        let idle_time = |name: &str| {
            fs::metadata(self.path(name))
                .ok()?
                .modified()
                .ok()?
                .elapsed()
                .ok()
        };
        let is_abandoned = |name: &&String| {
            name.ends_with(PARTIAL_SUFFIX) && idle_time(name) > Some(ABANDONED_AFTER)
        };
        self.list()?
            .keys()
            .filter(is_abandoned)
            .try_for_each(|name| self.remove(name))
    }

    pub(in crate::storage) fn list(&self) -> Result<Listing, String> {
        let folder = match self {
            Location::Folder(folder) => folder,
            Location::Bucket(bucket, folder) => return bucket.list(folder),
        };
        let items = match fs::read_dir(folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Listing::new()),
            items => items.map_err(|error| format!("{}: {error}", folder.display()))?,
        };
        let files = items.flatten().filter_map(|item| {
            let bytes = item.metadata().map_or(0, |found| found.len());
            Some((item.file_name().into_string().ok()?, bytes))
        });
        Ok(files.collect())
    }

    /// Creates a file, which replaces any existing file of that name once it is finished.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn create(&self, name: &str) -> Result<Box<dyn BackupWriter + Send>, String> {
        Ok(match self {
            Location::Folder(folder) => {
                let file = LocalFile::create(&folder.join(name));
                Box::new(file.map_err(|error| error.to_string())?)
            }
            Location::Bucket(bucket, folder) => Box::new(Upload::new(bucket.clone(), folder, name)),
        })
    }

    /// Starts a backup under a unique name, and returns that name. Waits for the next second if necessary.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn start_backup(&self) -> Result<(String, Box<dyn BackupWriter>), String> {
        for _ in 0..UNIQUE_NAME_ATTEMPTS_MAX {
            let name = backup_file_name(clock::now_ms() / 1000);
            match self.create(&name) {
                Err(reason) if reason != FILE_LOCKED_ERROR => {
                    return Err(format!("{}: {reason}", self.path(&name).display()));
                }
                // Ignore listing errors: a bucket policy may allow writing but not listing.
                Ok(target) if !self.list().unwrap_or_default().contains_key(&name) => {
                    return Ok((name, target));
                }
                _ => std::thread::sleep(Duration::from_millis(1000 - clock::now_ms() % 1000)),
            }
        }
        Err(format!(
            "{}: file name conflict with concurrent backups",
            self.path("").display()
        ))
    }

    /// Stores the RDB stream `from` as a backup of `owner`. It replaces a file of that name only if the same cluster has
    /// made it, on this `branch`.
    ///
    /// # Errors
    /// The stream is invalid or cannot be stored, or [the name is taken](NAME_TAKEN_ERROR). The error is a one-line
    /// message. An existing file of that name is left unchanged.
    pub fn write(
        &self,
        name: &str,
        owner: Owner,
        branch: &Branch,
        from: impl Read,
    ) -> Result<CopyStats, String> {
        let path = self.path(name);
        let copied = self.create(name).and_then(|target| {
            let is_own = |label: Label| owner.owns(label.owner()) && !branch.excludes(name, &label);
            match Label::of_file(&path).is_none_or(is_own) {
                true => copy(from, target, &mut |_, _| {}),
                false => Err(NAME_TAKEN_ERROR.into()),
            }
        });
        copied.map_err(|reason| format!("{}: {reason}", path.display()))
    }

    /// Deletes a file. A missing file is not an error: another node that shares the location may have deleted it.
    pub(in crate::storage) fn remove(&self, name: &str) -> Result<(), String> {
        match self {
            Location::Folder(folder) => match fs::remove_file(folder.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    Err(format!("{}: {error}", folder.join(name).display()))
                }
                _ => Ok(()),
            },
            Location::Bucket(bucket, folder) => bucket.remove(folder, name),
        }
    }
}

/// Formats a Unix time in seconds in the form `20261224T161500Z`.
fn format_date(seconds: u64) -> String {
    let (days, second) = (seconds / 86_400, seconds % 86_400);
    // Count years from March, so that a leap day is the last day of its year.
    let shifted = days + 719_468;
    let (era, day_of_era) = (shifted / 146_097, shifted % 146_097);
    let year = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month + 2) / 5 + 1;
    let (month, year) = match month {
        0..10 => (month + 3, year + era * 400),
        _ => (month - 9, year + era * 400 + 1),
    };
    let (hour, minute) = (second / 3600, second / 60 % 60);
    format!(
        "{year:04}{month:02}{day:02}T{hour:02}{minute:02}{:02}Z",
        second % 60
    )
}

/// The inverse of [`format_date`].
fn parse_date(text: &str) -> Option<u64> {
    /// The upper bound of the search: later dates need a fifth digit for the year.
    const YEAR_10000_START_S: u64 = 253_402_300_800;
    // Formatted dates sort chronologically, so a binary search avoids inverse calendar arithmetic.
    let (mut low, mut high) = (0, YEAR_10000_START_S);
    while low < high {
        let middle = u64::midpoint(low, high);
        match format_date(middle).as_str() < text {
            true => low = middle + 1,
            false => high = middle,
        }
    }
    (format_date(low) == text).then_some(low)
}
