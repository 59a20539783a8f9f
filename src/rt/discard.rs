//! Frees what is large on a thread of its own, so that no core waits for it.
//!
//! To free a collection of ten million members takes a second. Structures that may be so large hand over
//! their content when they are dropped, whoever drops them: a command that deletes or overwrites a key,
//! expiry, `FLUSHALL`, a checkpoint that ends.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam::channel::{Sender, bounded};

/// Pieces that wait for the thread. Past that whoever drops one frees it: memory is given back as
/// fast as it is taken.
const WAITING_MAX: usize = 1024;

/// How much the thread stands back behind the cores, as of nice(1).
const NICENESS: i32 = 10;

/// Pieces that were handed over and are not freed yet.
static PENDING: AtomicUsize = AtomicUsize::new(0);

static SENDER: LazyLock<Option<Sender<Box<dyn Send>>>> = LazyLock::new(|| {
    let (sender, receiver) = bounded::<Box<dyn Send>>(WAITING_MAX);
    let free = move || {
        lower_priority();
        for garbage in receiver {
            drop(garbage);
            PENDING.fetch_sub(1, Ordering::Release);
        }
    };
    let thread = std::thread::Builder::new().name("discard".into());
    thread.spawn(free).is_ok().then_some(sender)
});

/// Drops `garbage` on another thread, or here where that has too much to do.
#[cold]
pub fn discard(garbage: impl Send + 'static) {
    if let Some(sender) = &*SENDER {
        PENDING.fetch_add(1, Ordering::Relaxed);
        // What is refused comes back in the error, and is dropped with it.
        if sender.try_send(Box::new(garbage)).is_err() {
            PENDING.fetch_sub(1, Ordering::Release);
        }
    }
}

/// Whether memory is still being freed. Never in a simulation, which must not depend on a real thread.
pub fn is_discarding() -> bool {
    !cfg!(feature = "sim") && PENDING.load(Ordering::Acquire) > 0
}

/// Has this thread leave the CPU of the core that started it, and let the cores go first.
pub fn lower_priority() {
    // SAFETY: the set is a plain one of the size given; only this thread's scheduling changes. The
    // first thread of the process is not pinned.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        if libc::sched_getaffinity(libc::getpid(), size_of_val(&set), &mut set) == 0 {
            libc::sched_setaffinity(0, size_of_val(&set), &set);
        }
        libc::setpriority(libc::PRIO_PROCESS, 0, NICENESS);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crossbeam::channel::unbounded;

    use super::*;

    /// Tells where it is dropped.
    struct DropProbe(crossbeam::channel::Sender<std::thread::ThreadId>);

    impl Drop for DropProbe {
        fn drop(&mut self) {
            let _ = self.0.send(std::thread::current().id());
        }
    }

    #[test]
    fn discard_drops_on_another_thread() {
        let (sender, dropped) = unbounded();
        discard(DropProbe(sender));
        let thread_id = dropped.recv_timeout(Duration::from_secs(30)).unwrap();
        assert_ne!(thread_id, std::thread::current().id());
    }
}
