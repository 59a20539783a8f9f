//! Preemption of a core's event-loop task, for synchronous code that may run for seconds, such as a Lua script.
//!
//! The task is polled on a separate stack. At a [`yield_point`], that stack is suspended, the executor's other tasks
//! run once, and the task resumes. This lets Raft keep sending heartbeats, voting and replicating on a core that also
//! executes commands.
//!
//! Invariants
//! - The suspended task keeps all its borrows. Code that reaches a [`yield_point`] holds no `RefCell` borrow
//!   that another task or [`Ring::submit_and_wait`](super::Ring::submit_and_wait) needs.
//! - The task is not polled, and so not re-entered, while it is suspended.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::ptr::NonNull;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

/// The size of the task's stack: four times a thread's default. Only the pages that are touched use memory.
const STACK_BYTES: usize = 8 * 1024 * 1024;

/// How long the task runs before it lets the other tasks run: a tenth of a Raft heartbeat interval.
const TIME_SLICE: Duration = Duration::from_millis(5);

enum SuspendReason {
    /// The task returned `Poll::Pending`.
    Pending,
    /// The task reached a [`yield_point`] after its time slice was used up.
    Preempted,
}

thread_local! {
    /// Set while the preemptible task runs.
    static YIELDER: Cell<Option<NonNull<Yielder<(), SuspendReason>>>> = const { Cell::new(None) };
    static RESUMED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs `task`, and calls `on_preempt` whenever the task is preempted. Use it only as the root future of an executor,
/// because the waker must not change, and the future must be polled to its end.
///
/// # Errors
/// If the stack cannot be mapped.
pub async fn run<T: 'static>(
    task: impl Future<Output = T>,
    mut on_preempt: impl AsyncFnMut(),
) -> io::Result<T> {
    /// Clears `YIELDER` on drop, including after a panic.
    struct YielderGuard;
    impl Drop for YielderGuard {
        fn drop(&mut self) {
            YIELDER.set(None);
        }
    }
    let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let mut task = pin!(task);
    let mut poll = || task.as_mut().poll(&mut Context::from_waker(&waker));
    let poll: &mut dyn FnMut() -> Poll<T> = &mut poll;
    let body = move |yielder: &Yielder<(), SuspendReason>, ()| {
        loop {
            YIELDER.set(Some(NonNull::from(yielder)));
            let guard = YielderGuard;
            let polled = poll();
            drop(guard);
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending => yielder.suspend(SuspendReason::Pending),
            }
        }
    };
    let stack = DefaultStack::new(STACK_BYTES)?;
    // SAFETY: the coroutine borrows only locals that are declared before it, and is dropped first.
    let mut coroutine = unsafe { Coroutine::with_stack_unchecked(stack, body) };
    loop {
        let resumed = poll_fn(|_| match coroutine.resume(()) {
            CoroutineResult::Return(output) => Poll::Ready(Some(output)),
            CoroutineResult::Yield(SuspendReason::Preempted) => Poll::Ready(None),
            CoroutineResult::Yield(SuspendReason::Pending) => Poll::Pending,
        });
        match resumed.await {
            Some(output) => return Ok(output),
            None => on_preempt().await,
        }
    }
}

/// Whether the caller runs inside [`run`].
pub fn is_preemptible() -> bool {
    YIELDER.get().is_some()
}

/// Suspends the caller if it runs inside [`run`] and has used up its time slice.
pub fn yield_point() {
    let Some(yielder) = YIELDER.get() else {
        return;
    };
    if RESUMED_AT.get().is_some_and(|at| at.elapsed() < TIME_SLICE) {
        return;
    }
    YIELDER.set(None);
    // SAFETY: `YIELDER` is set only while its coroutine runs, so this code is on that coroutine's stack.
    unsafe { yielder.as_ref() }.suspend(SuspendReason::Preempted);
    YIELDER.set(Some(yielder));
    RESUMED_AT.set(Some(Instant::now()));
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::base::sync::block_on;
    use crate::rt::yield_now;

    #[test]
    fn a_synchronous_loop_is_preempted_at_yield_points_and_resumes() {
        let rounds = Cell::new(0);
        let task = async {
            yield_now().await;
            let mut seen = Vec::new();
            while rounds.get() < 3 {
                yield_point();
                if seen.last() != Some(&rounds.get()) {
                    seen.push(rounds.get());
                }
            }
            yield_now().await;
            seen
        };
        let on_preempt = async || {
            assert!(!is_preemptible());
            yield_now().await;
            rounds.update(|rounds| rounds + 1);
        };
        let seen = block_on(run(task, on_preempt)).unwrap();
        assert_eq!(seen, [1, 2, 3]);
    }

    #[test]
    fn a_panic_in_the_preemptible_task_reaches_the_caller() {
        let task = run(async { panic!("a bug") }, async || ());
        let ran = catch_unwind(AssertUnwindSafe(|| block_on(task)));
        let panic: Box<_> = ran.map(|_: io::Result<()>| ()).unwrap_err();
        assert_eq!(panic.downcast_ref(), Some(&"a bug"));
        assert!(!is_preemptible());
    }
}
