//! The process as its service manager sees it: in the background or not, a file with its id, and
//! word of when it serves and when it stops.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::config::Config;
use crate::error::Fatal;

/// How long systemd may take to read a datagram: it is told by a core that has clients to serve.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);

/// What is told whom. Its pid file goes with it.
pub struct Service {
    pid_file: Option<PathBuf>,
    has_pid_file: AtomicBool,
    systemd: Option<UnixDatagram>,
    /// The process that was started, where this one went to the background.
    parent: Mutex<Option<File>>,
    /// Steps until the node serves.
    steps: AtomicUsize,
    stopping: AtomicBool,
}

impl Service {
    /// Goes to the background where `config` says so. The process that was started waits there
    /// until this one serves, shows what it says meanwhile, and ends as it does: a start that fails
    /// is seen. No other thread may exist yet. The node serves after `steps` calls of
    /// [`Service::step`].
    ///
    /// # Errors
    /// Where there can be no second process.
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
            steps: AtomicUsize::new(steps),
            stopping: AtomicBool::new(false),
        })
    }

    /// Writes the pid file. Once no other node can be what an older one names.
    pub fn write_pid_file(&self) {
        if let Some(path) = &self.pid_file {
            match fs::write(path, format!("{}\n", std::process::id())) {
                Ok(()) => self.has_pid_file.store(true, Ordering::Relaxed),
                // As Redis: its stock file names a place that only root may write to.
                Err(error) => tracing::warn!("cannot write pidfile {}: {error}", path.display()),
            }
        }
    }

    /// One step towards serving is done. With the last one, whoever waits is told.
    pub fn step(&self) {
        if self.steps.fetch_sub(1, Ordering::AcqRel) != 1 {
            return;
        }
        self.notify("READY=1\nSTATUS=Ready to accept connections\n");
        let parent = self.parent.lock().ok().and_then(|mut parent| parent.take());
        if let Some(mut parent) = parent {
            detach_stdio();
            // It may have been killed meanwhile.
            let _ = parent.write_all(&[0]);
        }
    }

    /// The node stops.
    pub fn stopping(&self) {
        if !self.stopping.swap(true, Ordering::Relaxed) {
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
            // Somebody may have removed it already.
            let _ = fs::remove_file(path);
        }
    }
}

/// The socket on which systemd hears of a service's state (`sd_notify(3)`).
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

/// Leaves this process as a new one without a terminal, which answers with a pipe: a byte in it
/// says that it serves. The old one waits for that, or for the new one's end.
fn daemonize() -> io::Result<File> {
    let mut ends = [0; 2];
    // SAFETY: pipe2 fills the two descriptors, which are owned at once.
    let (mut reader, writer) = unsafe {
        if libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC) < 0 {
            return Err(io::Error::last_os_error());
        }
        (File::from_raw_fd(ends[0]), File::from_raw_fd(ends[1]))
    };
    // SAFETY: there is one thread, so nothing is left half done in the new process.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            // SAFETY: a plain call; a process that was just forked leads no group, so it succeeds.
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

/// Lets go of the terminal, or of what else the process was started with.
fn detach_stdio() {
    let Ok(null) = OpenOptions::new().read(true).write(true).open("/dev/null") else {
        return;
    };
    for fd in 0..=2 {
        // SAFETY: plain calls on descriptors that are open; the standard ones belong to nobody.
        unsafe { libc::dup2(null.as_raw_fd(), fd) };
    }
}
