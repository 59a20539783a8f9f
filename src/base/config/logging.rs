//! Sets up logging through `tracing`, to standard error or to `logfile`.
//!
//! Redis' log levels `debug`, `verbose`, `notice` and `warning` map to tracing's trace, debug, info and warn. Other
//! crates log only warnings and errors, and openraft is silenced; `loglevel debug` enables the debug level for those
//! too. The environment variable `QUORATE_LOG`, in the syntax of `tracing-subscriber`'s `Targets`, overrides all of
//! this.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};

use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::Registry;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

use crate::base::error::Fatal;
use crate::base::escape;

use super::settings::Config;
use super::typed::LogLevel;

const FILTER_ENV_VAR: &str = "QUORATE_LOG";

/// The handle of the process-wide `tracing` subscriber.
static GLOBAL_LOGGING: OnceLock<Logging> = OnceLock::new();

/// A handle to the installed logger, for changing its level.
pub struct Logging {
    filter: reload::Handle<Targets, Registry>,
    has_env_override: bool,
}

impl Logging {
    /// Installs the process-wide logger. Call it once, before anything is logged.
    ///
    /// # Errors
    /// When `logfile` cannot be opened or a logger is already installed.
    pub fn install(config: &Config) -> Result<Logging, Fatal> {
        let variable = std::env::var(FILTER_ENV_VAR).ok();
        let directives = variable
            .clone()
            .unwrap_or_else(|| tracing_filter_for_level(config.log_level()).into());
        let filter = directives
            .parse::<Targets>()
            .map_err(|error| Fatal::Setup(format!("{FILTER_ENV_VAR}={directives}: {error}")))?;
        let (filter, handle) = reload::Layer::new(filter);
        let lines = fmt::layer().with_target(false);
        let registry = tracing_subscriber::registry().with(filter);
        let installed = match config.log_file() {
            Some(path) => {
                let file = LogFile::open(path)
                    .map_err(|error| Fatal::io("opening the logfile", path, error))?;
                registry
                    .with(
                        lines
                            .with_ansi(false)
                            .with_writer(Mutex::new(SingleLineWriter(file))),
                    )
                    .try_init()
            }
            None => {
                let colour = io::stderr().is_terminal();
                registry
                    .with(
                        lines
                            .with_ansi(colour)
                            .with_writer(|| SingleLineWriter(io::stderr())),
                    )
                    .try_init()
            }
        };
        installed.map_err(|error| Fatal::Setup(format!("initializing logging: {error}")))?;
        Ok(Logging {
            filter: handle,
            has_env_override: variable.is_some(),
        })
    }

    /// Stores the handle for [`Logging::set_global_level`].
    pub fn make_global(self) {
        // If a handle is already stored, keep that one.
        let _ = GLOBAL_LOGGING.set(self);
    }

    /// Changes the level of the global logger, if there is one.
    pub fn set_global_level(level: LogLevel) {
        if let Some(logging) = GLOBAL_LOGGING.get() {
            logging.set_level(level);
        }
    }

    /// Applies `CONFIG SET loglevel`, unless `QUORATE_LOG` is set.
    pub fn set_level(&self, level: LogLevel) {
        if !self.has_env_override {
            // Fails only if the subscriber was dropped, and then nothing is logged anyway.
            let _ = tracing_filter_for_level(level)
                .parse()
                .map(|filter: Targets| self.filter.reload(filter));
        }
    }
}

/// Escapes control characters, so that a log event stays on one line even if it quotes text from clients or peers. Each
/// call of `write` must pass exactly one log event.
struct SingleLineWriter<W>(W);

impl<W: Write> Write for SingleLineWriter<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        // Keep ESC, which starts the formatter's ANSI colour codes.
        let line = escape::escape_where(&text, |c| c != '\x1b' && escape::is_control(c));
        self.0.write_all(format!("{line}\n").as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A log file that supports logrotate: it is reopened after a rename, and opened in append mode so that `copytruncate`
/// works too.
struct LogFile {
    path: PathBuf,
    file: File,
    /// The device and inode numbers of `file`, for detecting that `path` now names another file.
    id: (u64, u64),
}

impl LogFile {
    fn open(path: &Path) -> io::Result<LogFile> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let id = file_id(&file.metadata()?);
        let path = path.to_path_buf();
        Ok(LogFile { path, file, id })
    }
}

impl Write for LogFile {
    /// Called once per log line. Checking for rotation each time is affordable, because the `stat` costs less than the
    /// write.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let is_current = fs::metadata(&self.path).is_ok_and(|found| file_id(&found) == self.id);
        // If reopening fails, keep writing to the old file.
        if !is_current && let Ok(reopened) = LogFile::open(&self.path) {
            *self = reopened;
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn file_id(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

fn tracing_filter_for_level(level: LogLevel) -> &'static str {
    match level {
        // The HTTP client would log the S3 endpoint with its credentials.
        LogLevel::Debug => "debug,quorate=trace,hyper_util=warn,reqwest=warn",
        // openraft repeatedly logs a shutdown, a full disk or a reset node as errors. The node itself logs what an
        // operator needs to know.
        LogLevel::Verbose => "warn,openraft=off,quorate=debug",
        LogLevel::Notice => "warn,openraft=off,quorate=info",
        LogLevel::Warning => "warn,openraft=off,quorate=warn",
        LogLevel::Nothing => "off",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_log_level_has_a_valid_filter() {
        for level in [
            LogLevel::Debug,
            LogLevel::Verbose,
            LogLevel::Notice,
            LogLevel::Warning,
            LogLevel::Nothing,
        ] {
            assert!(tracing_filter_for_level(level).parse::<Targets>().is_ok());
        }
    }

    #[test]
    fn a_rotated_file_is_reopened() {
        let path = std::env::temp_dir().join(format!("quorate-logfile-{}", std::process::id()));
        let moved = path.with_extension("1");
        let mut log = LogFile::open(&path).unwrap();
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        log.write_all(b"one\n").unwrap();
        fs::rename(&path, &moved).unwrap();
        log.write_all(b"two\n").unwrap();
        assert_eq!(
            (read(&moved), read(&path)),
            ("one\n".into(), "two\n".into())
        );
        // Truncate the file, as logrotate's `copytruncate` does.
        File::options()
            .write(true)
            .open(&path)
            .unwrap()
            .set_len(0)
            .unwrap();
        log.write_all(b"three\n").unwrap();
        assert_eq!(read(&path), "three\n");
        fs::remove_file(&path).unwrap();
        fs::remove_file(&moved).unwrap();
    }
}
