//! Lazy freeing: drops large values on a background thread, so that no core blocks.
//!
//! Freeing a collection of ten million members takes a second. Structures that can grow that large pass their content
//! to this module in `Drop`, which covers every way in which they are freed: deletes, overwrites, expiry, `FLUSHALL`
//! and finished checkpoints.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam::channel::{Sender, bounded};

/// The capacity of the queue of values to free. When the queue is full, the caller frees the value itself, so freeing
/// keeps up with allocation.
const QUEUE_LEN_MAX: usize = 1024;

/// The nice(1) value of background threads.
const NICENESS: i32 = 10;

/// What [`defer_to_cores`] adds to a thread's nice(1) value, and the time slice that it asks for.
const DEFERRING_NICENESS: i32 = 5;
const DEFERRING_SLICE_NS: u64 = 200_000;

const NICENESS_MAX: i32 = 19;

/// The number of values that are queued or being freed.
static PENDING_DROPS: AtomicUsize = AtomicUsize::new(0);

static GARBAGE_SENDER: LazyLock<Option<Sender<Box<dyn Send>>>> = LazyLock::new(|| {
    let (sender, receiver) = bounded::<Box<dyn Send>>(QUEUE_LEN_MAX);
    let free = move || {
        lower_priority();
        for garbage in receiver {
            drop(garbage);
            PENDING_DROPS.fetch_sub(1, Ordering::Release);
        }
    };
    super::spawn_thread("discard", free)
        .is_ok()
        .then_some(sender)
});

/// Drops `garbage` on the background thread, or inline if its queue is full.
#[cold]
pub fn discard(garbage: impl Send + 'static) {
    if let Some(sender) = &*GARBAGE_SENDER {
        PENDING_DROPS.fetch_add(1, Ordering::Relaxed);
        // A rejected value is returned in the error, and dropped with it.
        if sender.try_send(Box::new(garbage)).is_err() {
            PENDING_DROPS.fetch_sub(1, Ordering::Release);
        }
    }
}

/// Whether memory is still being freed. Always false in a simulation, which must not depend on a real thread.
pub fn is_discarding() -> bool {
    !cfg!(feature = "sim") && PENDING_DROPS.load(Ordering::Acquire) > 0
}

/// Lowers this thread's priority.
pub fn lower_priority() {
    // SAFETY: only this thread's scheduling changes.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICENESS) };
}

/// Lets a core that shares a CPU with this thread run first. Unlike after [`lower_priority`], the thread keeps a
/// quarter of a contended CPU, since writes may wait for its work. Its time slice is shortened too, from Linux 6.12 on.
pub fn defer_to_cores() {
    // SAFETY: `attributes` is plain data that states its own size, and only this thread's scheduling changes.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        let size = size_of_val(&attributes);
        if libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) == 0
            && attributes.sched_policy == libc::SCHED_OTHER as u32
        {
            attributes.sched_nice = (attributes.sched_nice + DEFERRING_NICENESS).min(NICENESS_MAX);
            attributes.sched_runtime = DEFERRING_SLICE_NS;
            libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crossbeam::channel::unbounded;

    use super::*;

    /// Reports the thread that drops it.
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
