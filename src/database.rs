//! How this house opens databases of the storage engine (fjall): made in one step, and damage told
//! as an error.
//!
//! fjall 3.1.13 makes its files one by one, its version marker in between: killed there, it takes
//! its own directory for another release's. And it checks some lengths of what it reads by
//! assertion. Neither may reach a user.

use std::any::Any;
use std::cell::RefCell;
use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use fjall::{Database, DatabaseBuilder, Keyspace, PersistMode};

use crate::disk;
use crate::error::{Fatal, system_error};

/// Opens the database in `path`, made when it is not there. Blocks.
///
/// A kill while it is made leaves no database: it is made under another name beside `path`, which
/// the next call clears away. An existing one is read from the disk, not from the page cache.
///
/// # Errors
/// `Fatal::Setup` where another process or another release has it, `Fatal::Corrupt` for damage.
pub fn open(
    path: &Path,
    configure: impl Fn(DatabaseBuilder<Database>) -> DatabaseBuilder<Database>,
) -> Result<Database, Fatal> {
    let open = |path: &Path| {
        configure(Database::builder(path))
            .open()
            .map_err(|error| fatal(path, error))
    };
    guarded(path, || {
        if is_missing(path).map_err(|error| Fatal::io("reading", path, error))? {
            let temp = temp_path(path);
            clear(&temp).map_err(|error| Fatal::io("removing", &temp, error))?;
            drop(open(&temp)?);
            publish(&temp, path).map_err(|error| Fatal::io("making", path, error))?;
        } else {
            // A write that failed was not acknowledged, and fjall truncates what is left of it.
            disk::drop_cache(path, &mut || Ok(()))
                .map_err(|error| Fatal::io("syncing", path, error))?;
        }
        open(path)
    })
}

/// Syncs the journal, and waits until the keyspace's memtable is flushed to tables.
///
/// # Errors
/// `Poisoned` if the flush fails.
pub fn flush(database: &Database, keyspace: &Keyspace) -> fjall::Result<()> {
    database.persist(PersistMode::SyncAll)?;
    keyspace.rotate_memtable()?;
    while keyspace.sealed_memtable_count() > 0 {
        // Fails when a flush has failed, which would never come to an end.
        database.persist(PersistMode::Buffer)?;
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

/// The operating system's error behind `error` if there is one, so that a shortage can be recognized.
pub fn io_error(error: fjall::Error) -> io::Error {
    system_error(&error).unwrap_or_else(|| io::Error::other(error))
}

/// A failure to reopen a database, as an I/O error. A shortage keeps its error number.
pub fn reopen_error(error: Fatal) -> io::Error {
    match error {
        Fatal::Io { source, .. } if disk::is_shortage(&source) => source,
        other => io::Error::other(other),
    }
}

/// Runs what reads a database; a panic of the engine over what it read is told as damage at
/// `path`, and nowhere else.
///
/// # Errors
/// What `work` answers, and `Fatal::Corrupt` where it panics.
pub fn guarded<T>(path: &Path, work: impl FnOnce() -> Result<T, Fatal>) -> Result<T, Fatal> {
    let guarded = Guarded {
        path: path.to_owned(),
        message: String::new(),
    };
    let outer = GUARDED.replace(Some(guarded));
    let result = catch_unwind(AssertUnwindSafe(work));
    let guarded = GUARDED.replace(outer);
    match (result, guarded) {
        (Ok(result), _) => result,
        (Err(panic), Some(mut guarded)) => {
            if guarded.message.is_empty() {
                guarded.message = panic_message(&*panic).to_owned();
            }
            Err(guarded.fatal())
        }
        (Err(panic), None) => resume_unwind(panic),
    }
}

/// What an error of the engine means for the node.
pub fn fatal(path: &Path, error: fjall::Error) -> Fatal {
    match error {
        fjall::Error::Io(error) => Fatal::io("using the database in", path, error),
        fjall::Error::Locked => Fatal::Setup(format!(
            "the database in {} is in use by another process: stop it, or give this node its own directory",
            path.display()
        )),
        fjall::Error::InvalidVersion(Some(_)) => Fatal::Setup(format!(
            "the database in {} was written by another release of fjall: start the release that wrote it",
            path.display()
        )),
        other => match system_error(&other) {
            Some(error) => Fatal::io("using the database in", path, error),
            None => Fatal::Corrupt {
                what: format!("the database in {}: {other}", path.display()),
            },
        },
    }
}

thread_local! {
    /// What a thread that is guarded reads, and what its panic said.
    static GUARDED: RefCell<Option<Guarded>> = const { RefCell::new(None) };
}

struct Guarded {
    path: PathBuf,
    /// Empty before a panic.
    message: String,
}

impl Guarded {
    fn fatal(&self) -> Fatal {
        Fatal::Corrupt {
            what: format!("the database in {}: {}", self.path.display(), self.message),
        }
    }
}

/// What a panic said.
fn panic_message(payload: &dyn Any) -> &str {
    let text = payload.downcast_ref::<&str>().copied();
    let owned = payload.downcast_ref::<String>().map(String::as_str);
    text.or(owned).unwrap_or("the storage engine panicked")
}

/// Has this process keep the panics of [`guarded`] threads for their [`Fatal`], place included; all
/// others are told as before. The hook is the whole process's: a program's to set, not a library's.
pub fn quiet_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let recorded = GUARDED.try_with(|guarded| {
                let mut guarded = guarded.borrow_mut();
                guarded.as_mut().map(|guarded| record_panic(guarded, panic))
            });
            if !matches!(recorded, Ok(Some(()))) {
                previous_hook(panic);
            }
        }));
    });
}

fn record_panic(guarded: &mut Guarded, panic: &PanicHookInfo<'_>) {
    if !guarded.message.is_empty() {
        // fjall 3.1.13 unwraps a lock that its first panic poisoned, while it unwinds: Rust is
        // about to abort. The user is told what was damaged instead.
        eprintln!("quorate: {}", guarded.fatal());
        // SAFETY: ends the process; nothing of it runs on.
        unsafe { libc::_exit(1) };
    }
    let message = panic_message(panic.payload());
    guarded.message = match panic.location() {
        Some(at) => format!("{message} ({}:{})", at.file(), at.line()),
        None => message.to_owned(),
    };
}

/// Whether no database was ever completed at `path`: an empty directory may have been made for it.
fn is_missing(path: &Path) -> io::Result<bool> {
    match fs::read_dir(path) {
        Ok(mut entries) => Ok(entries.next().transpose()?.is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Where a database is made before it gets its name.
fn temp_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    path.with_file_name(name)
}

fn clear(temp: &Path) -> io::Result<()> {
    match fs::remove_dir_all(temp) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Syncs a directory, and all that is in it.
fn sync_all(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => sync_all(&entry.path())?,
            false => fs::File::open(entry.path())?.sync_all()?,
        }
    }
    fs::File::open(directory)?.sync_all()
}

/// Gives a complete database its name.
fn publish(temp: &Path, path: &Path) -> io::Result<()> {
    // What fjall leaves to the page cache at its end.
    sync_all(temp)?;
    // Over an empty directory, or none.
    fs::rename(temp, path)?;
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use fjall::KeyspaceCreateOptions;

    use super::*;

    #[test]
    fn an_interrupted_creation_is_restarted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rows");
        // As fjall leaves it before it writes its version.
        fs::create_dir_all(temp_path(&path)).unwrap();
        fs::write(temp_path(&path).join("version"), b"").unwrap();
        let database = open(&path, |builder| builder).unwrap();
        let rows = database
            .keyspace("rows", KeyspaceCreateOptions::default)
            .unwrap();
        rows.insert("a", "b").unwrap();
        drop((rows, database));
        let database = open(&path, |builder| builder).unwrap();
        let rows = database
            .keyspace("rows", KeyspaceCreateOptions::default)
            .unwrap();
        assert_eq!(rows.get("a").unwrap().as_deref(), Some(&b"b"[..]));
        assert!(!temp_path(&path).exists());
    }

    #[test]
    fn an_empty_version_marker_is_corruption() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rows");
        drop(open(&path, |builder| builder).unwrap());
        fs::write(path.join("version"), b"").unwrap();
        let Err(error) = open(&path, |builder| builder) else {
            panic!("opened without a version")
        };
        assert!(matches!(error, Fatal::Corrupt { .. }), "{error}");
    }

    #[test]
    fn a_storage_engine_panic_is_reported_as_corruption() {
        let fail = || -> String {
            let result: Result<(), Fatal> = guarded(Path::new("/data"), || panic!("level count"));
            result.unwrap_err().to_string()
        };
        assert!(fail().starts_with("data corruption: the database in /data: level count"));
        quiet_panics();
        assert!(fail().starts_with("data corruption: the database in /data: level count (src/"));
        guarded(Path::new("/data"), || Ok(())).unwrap();
    }
}
