//! A future that several tasks await, and that whichever of them is polled drives.
//!
//! `futures::future::Shared` loses a wakeup that arrives while one task is polling, if that task is then dropped.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;

use crate::base::sync::Mutex;

pub(super) struct Round {
    state: Mutex<State>,
    waiters: Arc<Waiters>,
}

enum State {
    Idle(BoxFuture<'static, ()>),
    /// A task has taken the future. It polls again if another one has asked meanwhile.
    Polling {
        must_repeat: bool,
    },
    Done,
}

#[derive(Default)]
struct Waiters(Mutex<Vec<Waker>>);

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        let wakers = std::mem::take(&mut *self.0.lock());
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Round {
    pub fn new(future: BoxFuture<'static, ()>) -> Arc<Round> {
        Arc::new(Round {
            state: Mutex::new(State::Idle(future)),
            waiters: Arc::default(),
        })
    }

    pub fn is_done(&self) -> bool {
        matches!(*self.state.lock(), State::Done)
    }

    pub async fn finish(&self) {
        poll_fn(|context| self.poll(context.waker())).await
    }

    fn poll(&self, waker: &Waker) -> Poll<()> {
        self.waiters.0.lock().push(waker.clone());
        let mut state = self.state.lock();
        let mut future = match std::mem::replace(&mut *state, State::Polling { must_repeat: true })
        {
            State::Idle(future) => future,
            State::Polling { .. } => return Poll::Pending,
            State::Done => {
                *state = State::Done;
                return Poll::Ready(());
            }
        };
        let wake_all = Waker::from(self.waiters.clone());
        while let State::Polling { must_repeat: true } = *state {
            *state = State::Polling { must_repeat: false };
            drop(state);
            let polled = future.as_mut().poll(&mut Context::from_waker(&wake_all));
            state = self.state.lock();
            if polled.is_ready() {
                *state = State::Done;
                drop(state);
                wake_all.wake();
                return polled;
            }
        }
        *state = State::Idle(future);
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_wakeup_during_another_tasks_poll_is_not_lost() {
        let round: Arc<OnceLock<Arc<Round>>> = Arc::default();
        let (inner, mut is_first) = (round.clone(), true);
        let future = poll_fn(move |_| match std::mem::take(&mut is_first) {
            // The second task is woken, and finds the first one polling.
            true => inner.get().unwrap().poll(Waker::noop()),
            false => Poll::Ready(()),
        });
        let round = round.get_or_init(|| Round::new(future.boxed()));
        assert!(round.poll(Waker::noop()).is_ready() && round.is_done());
    }
}
