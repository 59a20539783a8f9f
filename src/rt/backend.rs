//! The I/O backends, io_uring and epoll, and the choice between them at startup.

use std::fmt;
use std::io;
use std::time::{Duration, Instant};

use super::executor::Executor;
use super::park::{Doorbell, Parker};
use super::ring::Ring;
use super::rlimits;

/// How long io_uring setup is retried for lack of lockable memory. The kernel releases an exited process' locked memory
/// only after a delay.
const MEMLOCK_RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// The lowest `RLIMIT_MEMLOCK` with which glommio starts.
const MEMLOCK_BYTES_MIN: usize = 512 * 1024;

/// The kernel API through which a core thread does its I/O.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Backend {
    #[default]
    Uring,
    Epoll,
}

impl Backend {
    /// The backend's name in the `io-backend` setting.
    pub fn name(self) -> &'static str {
        match self {
            Backend::Uring => "uring",
            Backend::Epoll => "epoll",
        }
    }

    /// The name of the kernel API.
    pub fn kernel_api_name(self) -> &'static str {
        match self {
            Backend::Uring => "io_uring",
            Backend::Epoll => "epoll",
        }
    }
}

/// The error for a backend that could not be set up. Its `Display` text gives the cause and the remedy.
#[derive(Debug)]
pub struct BackendUnavailable(pub(super) Backend, pub(super) io::Error);

impl fmt::Display for BackendUnavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BackendUnavailable(backend, error) = self;
        let advice = match (backend, error.raw_os_error()) {
            (_, Some(libc::EMFILE | libc::ENFILE)) => "too few file descriptors: raise ulimit -n",
            (_, Some(libc::EAGAIN)) => {
                "cannot start a thread: raise ulimit -u, or give fewer --cores"
            }
            (Backend::Epoll, _) => "epoll setup failed",
            (_, Some(libc::ENOMEM)) => {
                "the locked memory limit (RLIMIT_MEMLOCK) is too low for io_uring: raise it (ulimit -l 65536, \
                 LimitMEMLOCK=64M in a systemd unit, --ulimit memlock=67108864 for a container) or give fewer --cores"
            }
            (_, Some(libc::EPERM | libc::EACCES)) => {
                "io_uring is denied: to allow it, set sysctl kernel.io_uring_disabled=0, or add the io_uring \
                 system calls to the seccomp profile"
            }
            (_, Some(libc::ENOSYS)) => {
                "io_uring is missing: it needs Linux 6.1 or later, and a seccomp profile that allows it"
            }
            (_, Some(libc::EINVAL)) => {
                "this kernel's io_uring is too old: it needs Linux 6.1 or later"
            }
            _ => "io_uring setup failed",
        };
        write!(f, "{advice} ({error})")
    }
}

/// One thread's task executor and I/O queue ([`Ring`]). Not `Send`.
pub struct Runtime {
    executor: Executor,
    ring: Ring,
}

impl Runtime {
    /// Creates the runtime of the calling thread. Other threads wake it through `doorbell`, an eventfd.
    ///
    /// # Errors
    /// When the kernel refuses the backend.
    pub fn new(backend: Backend, doorbell: Doorbell) -> Result<Runtime, BackendUnavailable> {
        let mut runtime = Runtime::without_glommio(backend, doorbell)?;
        let executor = retry_on_enomem(|| Executor::new(backend));
        runtime.executor = executor.map_err(|error| BackendUnavailable(backend, error))?;
        Ok(runtime)
    }

    /// Like [`Runtime::new`], for a core whose event loop is its only lasting task. That saves glommio's three rings,
    /// its thread and 280 KB.
    ///
    /// # Errors
    /// When the kernel refuses the backend.
    pub(super) fn without_glommio(
        backend: Backend,
        doorbell: Doorbell,
    ) -> Result<Runtime, BackendUnavailable> {
        let unavailable = |error| BackendUnavailable(backend, error);
        if backend == Backend::Uring {
            check_uring_preconditions().map_err(unavailable)?;
        }
        // The ring precedes glommio, to get an error on old kernels on which glommio would panic.
        let ring = retry_on_enomem(|| Ring::new(backend, Parker::new(doorbell.clone())));
        let ring = ring.map_err(unavailable)?;
        let executor = Executor::LOCAL;
        Ok(Runtime { executor, ring })
    }

    /// Runs `main`, and the tasks that it spawns, until `main` returns.
    pub fn run<T>(self, main: impl AsyncFnOnce(Ring) -> T) -> T {
        let Runtime { executor, ring } = self;
        executor.run(async {
            Ring::set_current(Some(ring.clone()));
            let output = main(ring).await;
            Ring::set_current(None);
            output
        })
    }
}

/// Calls `start` with the `wanted` backend. If `wanted` is `None`, tries io_uring, then falls back to epoll and logs
/// the reason.
///
/// # Errors
/// When the last backend that was tried is unavailable.
pub fn start_with_fallback<T>(
    wanted: Option<Backend>,
    mut start: impl FnMut(Backend) -> Result<T, BackendUnavailable>,
) -> Result<T, String> {
    let first = match wanted {
        Some(backend) => start(backend),
        // If the seccomp probe fails, trying io_uring could kill the process. That risk is taken only if io_uring was
        // configured explicitly.
        None => seccomp_kills_uring()
            .map_err(|error| io::Error::other(format!("cannot probe the seccomp filter: {error}")))
            .map_err(|error| BackendUnavailable(Backend::Uring, error))
            .and_then(|_| start(Backend::Uring)),
    };
    let started = match (wanted, first) {
        (None, Err(reason)) => start(Backend::Epoll).inspect(|_| {
            tracing::warn!("falling back to epoll: {reason}");
        }),
        (Some(Backend::Uring), Err(reason)) => {
            return Err(format!("{reason}; or set io-backend auto"));
        }
        (_, started) => started,
    };
    started.map_err(|reason| reason.to_string())
}

/// Retries `make` on `ENOMEM`, for up to [`MEMLOCK_RETRY_TIMEOUT`].
fn retry_on_enomem<T>(make: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let started = Instant::now();
    loop {
        match make() {
            Err(error)
                if error.raw_os_error() == Some(libc::ENOMEM)
                    && started.elapsed() < MEMLOCK_RETRY_TIMEOUT =>
            {
                std::thread::sleep(Duration::from_millis(50));
            }
            result => return result,
        }
    }
}

/// Detects the cases in which trying io_uring would kill the process, or would be retried in vain because
/// `RLIMIT_MEMLOCK` is too low.
fn check_uring_preconditions() -> io::Result<()> {
    if seccomp_kills_uring().unwrap_or(false) {
        return Err(io::Error::from_raw_os_error(libc::EPERM));
    }
    if rlimits::locked_bytes_max() < MEMLOCK_BYTES_MIN {
        return Err(io::Error::from_raw_os_error(libc::ENOMEM));
    }
    Ok(())
}

/// Whether a seccomp filter kills a process that calls io_uring, as systemd's `SystemCallFilter` does by default.
/// Probed once in a child process, and only if a filter is active.
///
/// # Errors
/// The child process cannot be created.
fn seccomp_kills_uring() -> io::Result<bool> {
    static KILLS_PROCESS: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    // SAFETY: the child makes only system calls, which are async-signal-safe, with invalid arguments that have no
    // effect. The parent passes `waitpid` a pointer to a local.
    let probe = || unsafe {
        // The child sends no exit signal, so an application's SIGCHLD handler cannot reap it.
        let child = libc::syscall(libc::SYS_clone, 0usize, 0usize, 0usize, 0usize, 0usize);
        if child < 0 {
            return Err(io::Error::last_os_error());
        }
        if child == 0 {
            libc::prctl(libc::PR_SET_DUMPABLE, 0usize);
            libc::signal(libc::SIGSYS, libc::SIG_DFL);
            for call in [
                libc::SYS_io_uring_setup,
                libc::SYS_io_uring_register,
                libc::SYS_io_uring_enter,
            ] {
                libc::syscall(call, -1isize, 0usize, 0usize, 0usize, 0usize, 0usize);
            }
            libc::_exit(0);
        }
        let mut status = 0;
        while libc::waitpid(child as libc::pid_t, &mut status, libc::__WALL) < 0
            && io::Error::last_os_error().kind() == io::ErrorKind::Interrupted
        {}
        Ok(libc::WIFSIGNALED(status) && libc::WTERMSIG(status) == libc::SIGSYS)
    };
    // SAFETY: the call takes no pointers.
    let is_filtered = unsafe { libc::prctl(libc::PR_GET_SECCOMP) } > 0;
    match KILLS_PROCESS.get() {
        _ if !is_filtered => Ok(false),
        Some(is_fatal) => Ok(*is_fatal),
        None => probe().map(|is_fatal| *KILLS_PROCESS.get_or_init(|| is_fatal)),
    }
}
