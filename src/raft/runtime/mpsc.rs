//! A single-threaded, bounded multi-producer, single-consumer channel for openraft.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use openraft_rt::{SendError, TryRecvError};

/// The marker type that implements openraft's MPSC channel trait.
pub(in crate::raft) struct Mpsc;

struct Channel<T> {
    queue: RefCell<VecDeque<T>>,
    capacity: usize,
    sender_count: Cell<usize>,
    is_receiver_dropped: Cell<bool>,
    /// The receiver's waker, kept from one wait to the next so that it need not be cloned for each wait.
    receiver_waker: RefCell<Option<Waker>>,
    /// Whether the receiver is waiting. Ensures one wakeup per wait, however many values are sent.
    is_receiver_waiting: Cell<bool>,
    /// The wakers of senders that wait because the queue is full.
    sender_wakers: RefCell<Vec<Waker>>,
}

impl<T> Channel<T> {
    fn wake_receiver(&self) {
        if self.is_receiver_waiting.replace(false)
            && let Some(waker) = &*self.receiver_waker.borrow()
        {
            waker.wake_by_ref();
        }
    }

    fn wake_senders(&self) {
        if self.sender_wakers.borrow().is_empty() {
            return;
        }
        for waker in self.sender_wakers.take() {
            waker.wake();
        }
    }

    fn register_sender_waker(&self, cx: &Context<'_>) {
        let mut waiting = self.sender_wakers.borrow_mut();
        if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            waiting.push(cx.waker().clone());
        }
    }

    fn register_receiver_waker(&self, cx: &Context<'_>) {
        let mut receiver = self.receiver_waker.borrow_mut();
        if !receiver
            .as_ref()
            .is_some_and(|waker| waker.will_wake(cx.waker()))
        {
            *receiver = Some(cx.waker().clone());
        }
        self.is_receiver_waiting.set(true);
    }
}

pub(in crate::raft) struct Sender<T>(Rc<Channel<T>>);

pub(in crate::raft) struct WeakSender<T>(Weak<Channel<T>>);

pub(in crate::raft) struct Receiver<T>(Rc<Channel<T>>);

impl openraft_rt::Mpsc for Mpsc {
    type Sender<T> = Sender<T>;
    type Receiver<T> = Receiver<T>;
    type WeakSender<T> = WeakSender<T>;

    /// The queue grows as it is used: `capacity` bounds it and reserves nothing.
    fn channel<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
        let channel = Rc::new(Channel {
            queue: RefCell::new(VecDeque::new()),
            capacity: capacity.max(1),
            sender_count: Cell::new(1),
            is_receiver_dropped: Cell::new(false),
            receiver_waker: RefCell::new(None),
            is_receiver_waiting: Cell::new(false),
            sender_wakers: RefCell::new(Vec::new()),
        });
        (Sender(channel.clone()), Receiver(channel))
    }
}

impl<T> openraft_rt::MpscSender<Mpsc, T> for Sender<T> {
    async fn send(&self, value: T) -> Result<(), SendError<T>> {
        let channel = &*self.0;
        let mut value = Some(value);
        poll_fn(|cx| {
            let mut queue = channel.queue.borrow_mut();
            if !channel.is_receiver_dropped.get() && queue.len() >= channel.capacity {
                channel.register_sender_waker(cx);
                return Poll::Pending;
            }
            let Some(value) = value.take() else {
                return Poll::Pending;
            };
            if channel.is_receiver_dropped.get() {
                return Poll::Ready(Err(SendError(value)));
            }
            queue.push_back(value);
            drop(queue);
            channel.wake_receiver();
            Poll::Ready(Ok(()))
        })
        .await
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Rc::downgrade(&self.0))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.sender_count.set(self.0.sender_count.get() + 1);
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let left = self.0.sender_count.get() - 1;
        self.0.sender_count.set(left);
        if left == 0 {
            self.0.wake_receiver();
        }
    }
}

impl<T> openraft_rt::MpscWeakSender<Mpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let channel = self.0.upgrade()?;
        let senders = channel.sender_count.get();
        if senders == 0 {
            return None;
        }
        channel.sender_count.set(senders + 1);
        Some(Sender(channel))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        WeakSender(self.0.clone())
    }
}

impl<T> openraft_rt::MpscReceiver<T> for Receiver<T> {
    async fn recv(&mut self) -> Option<T> {
        poll_fn(|cx| match self.try_recv() {
            Ok(value) => Poll::Ready(Some(value)),
            Err(TryRecvError::Disconnected) => Poll::Ready(None),
            Err(TryRecvError::Empty) => {
                self.0.register_receiver_waker(cx);
                Poll::Pending
            }
        })
        .await
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        let value = self.0.queue.borrow_mut().pop_front();
        match value {
            Some(value) => {
                self.0.wake_senders();
                Ok(value)
            }
            None if self.0.sender_count.get() == 0 => Err(TryRecvError::Disconnected),
            None => Err(TryRecvError::Empty),
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.0.is_receiver_dropped.set(true);
        self.0.is_receiver_waiting.set(false);
        // Drop the waker and the queued values now, outside the borrows: a waker keeps its task alive, and a value may
        // hold a sender of this channel.
        let _waker = self.0.receiver_waker.take();
        let _values = self.0.queue.take();
        self.0.wake_senders();
    }
}
