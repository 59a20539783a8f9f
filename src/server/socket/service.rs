//! Service manager integration: daemonizing, the pid file, and systemd's ready and stopping notifications.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::base::config::Config;
use crate::base::error::Fatal;

/// Write timeout for systemd notifications, which are sent by an event-loop thread that also serves clients.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);

/// Reports the node's state to its service manager. Dropping it removes the pid file.
pub struct Service {
    pid_file: Option<PathBuf>,
    has_pid_file: AtomicBool,
    systemd: Option<UnixDatagram>,
    /// After daemonizing: the pipe on which this process tells its parent that it is ready.
    parent: Mutex<Option<File>>,
    /// The number of startup steps that must still complete ([`Service::step`]) before the node is ready.
    remaining_startup_steps: AtomicUsize,
    is_stopping: AtomicBool,
}

impl Service {
    /// Daemonizes if `config` says so. The parent exits once the child is ready, or exits with an error if the child
    /// fails. The child keeps the terminal until then, so a failed start is visible. No other thread may exist yet. The
    /// node is ready after `steps` calls of [`Service::step`].
    ///
    /// # Errors
    /// If the process cannot fork.
    pub fn begin(config: &Config, steps: usize) -> Result<Service, Fatal> {
        let parent = if config.daemonize() {
            let failed = |error| Fatal::Setup(format!("cannot daemonize: {error}"));
            Some(daemonize().map_err(failed)?)
        } else {
            None
        };
        let systemd = if config.supervised() {
            let connected = notify_socket();
            let warn = |error: &io::Error| tracing::warn!("cannot notify systemd: {error}");
            connected.inspect_err(warn).ok()
        } else {
            None
        };
        Ok(Service {
            pid_file: config.pid_file().map(Into::into),
            has_pid_file: AtomicBool::new(false),
            systemd,
            parent: Mutex::new(parent),
            remaining_startup_steps: AtomicUsize::new(steps),
            is_stopping: AtomicBool::new(false),
        })
    }

    /// Writes the pid file. Call it only when it is certain that no other running node owns an existing pid file.
    pub fn write_pid_file(&self) {
        if let Some(path) = &self.pid_file {
            match fs::write(path, format!("{}\n", std::process::id())) {
                Ok(()) => self.has_pid_file.store(true, Ordering::Relaxed),
                // Not fatal, as in Redis, whose default configuration names a path that only root may write.
                Err(error) => tracing::warn!("cannot write pidfile {}: {error}", path.display()),
            }
        }
    }

    /// Completes one startup step. The last one notifies systemd and the parent process.
    pub fn step(&self) {
        if self.remaining_startup_steps.fetch_sub(1, Ordering::AcqRel) != 1 {
            return;
        }
        self.notify("READY=1\nSTATUS=Ready to accept connections\n");
        let parent = self.parent.lock().ok().and_then(|mut parent| parent.take());
        if let Some(mut parent) = parent {
            detach_stdio();
            // The parent may have been killed meanwhile.
            let _ = parent.write_all(&[0]);
        }
    }

    /// Notifies systemd that the node is stopping.
    pub fn stopping(&self) {
        if !self.is_stopping.swap(true, Ordering::Relaxed) {
            self.notify("STOPPING=1\n");
        }
    }

    fn notify(&self, state: &str) {
        if let Some(systemd) = &self.systemd
            && let Err(error) = systemd.send(state.as_bytes())
        {
            tracing::warn!("cannot send '{}' to systemd: {error}", state.trim());
        }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if let Some(path) = &self.pid_file
            && self.has_pid_file.load(Ordering::Relaxed)
        {
            // The file may have been removed already.
            let _ = fs::remove_file(path);
        }
    }
}

/// Connects to systemd's notification socket (`sd_notify(3)`).
fn notify_socket() -> io::Result<UnixDatagram> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else {
        let message = "NOTIFY_SOCKET is not set; is this process a systemd service?";
        return Err(io::Error::new(io::ErrorKind::NotFound, message));
    };
    let address = match name.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    socket.set_write_timeout(Some(NOTIFY_TIMEOUT))?;
    Ok(socket)
}

/// Forks into a new session. In the child, returns a pipe, to which it writes one byte when it is ready. The parent
/// waits for that byte or for the child's exit, and exits.
fn daemonize() -> io::Result<File> {
    let mut ends = [0; 2];
    // SAFETY: `pipe2` returns two new descriptors, and each is wrapped in exactly one `File`.
    let (mut reader, writer) = unsafe {
        if libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC) < 0 {
            return Err(io::Error::last_os_error());
        }
        (File::from_raw_fd(ends[0]), File::from_raw_fd(ends[1]))
    };
    // SAFETY: the process is still single-threaded, so the child inherits no lock or state of another thread.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            // SAFETY: `setsid` takes no pointers. It cannot fail, because a newly forked process is not a process group
            // leader.
            unsafe { libc::setsid() };
            Ok(writer)
        }
        child => {
            drop(writer);
            let mut byte = [0];
            let mut status = 0;
            if reader.read_exact(&mut byte).is_err() {
                // SAFETY: the child is our own, and its status is written to a local.
                unsafe { libc::waitpid(child, &mut status, 0) };
            }
            let failed = status != 0;
            std::process::exit(failed.into());
        }
    }
}

/// Redirects stdin, stdout and stderr to `/dev/null`.
fn detach_stdio() {
    let Ok(null) = OpenOptions::new().read(true).write(true).open("/dev/null") else {
        return;
    };
    for fd in 0..=2 {
        // SAFETY: both descriptors are open, and no Rust value owns the standard ones.
        unsafe { libc::dup2(null.as_raw_fd(), fd) };
    }
}
