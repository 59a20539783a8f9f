//! A single-threaded oneshot channel for openraft.

use std::cell::RefCell;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// The marker type that implements openraft's oneshot channel trait.
pub(in crate::raft) struct Oneshot;

enum ChannelState<T> {
    /// No value yet. Holds the receiver's waker, if it is waiting.
    Empty(Option<Waker>),
    Full(T),
    /// One side was dropped, or the value was taken.
    Closed,
}

pub(in crate::raft) struct Sender<T>(Rc<RefCell<ChannelState<T>>>);

pub(in crate::raft) struct Receiver<T>(Rc<RefCell<ChannelState<T>>>);

/// The sender was dropped without sending.
#[derive(Debug)]
pub(in crate::raft) struct Closed;

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("oneshot channel closed")
    }
}

impl std::error::Error for Closed {}

impl openraft_rt::Oneshot for Oneshot {
    type Sender<T> = Sender<T>;
    type Receiver<T> = Receiver<T>;
    type ReceiverError = Closed;

    fn channel<T>() -> (Sender<T>, Receiver<T>) {
        let slot = Rc::new(RefCell::new(ChannelState::Empty(None)));
        (Sender(slot.clone()), Receiver(slot))
    }
}

impl<T> openraft_rt::OneshotSender<T> for Sender<T> {
    fn send(self, value: T) -> Result<(), T> {
        let waker = {
            let mut slot = self.0.borrow_mut();
            let ChannelState::Empty(waker) = &mut *slot else {
                return Err(value);
            };
            let waker = waker.take();
            *slot = ChannelState::Full(value);
            waker
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let waker = {
            let mut slot = self.0.borrow_mut();
            let ChannelState::Empty(waker) = &mut *slot else {
                return;
            };
            let waker = waker.take();
            *slot = ChannelState::Closed;
            waker
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Future for Receiver<T> {
    type Output = Result<T, Closed>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut slot = self.0.borrow_mut();
        if let ChannelState::Empty(waker) = &mut *slot {
            if !waker
                .as_ref()
                .is_some_and(|waker| waker.will_wake(cx.waker()))
            {
                *waker = Some(cx.waker().clone());
            }
            return Poll::Pending;
        }
        match std::mem::replace(&mut *slot, ChannelState::Closed) {
            ChannelState::Full(value) => Poll::Ready(Ok(value)),
            ChannelState::Empty(_) | ChannelState::Closed => Poll::Ready(Err(Closed)),
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        // The value's destructor may access this channel, so it must run after the borrow ends.
        let _left = self.0.replace(ChannelState::Closed);
    }
}
