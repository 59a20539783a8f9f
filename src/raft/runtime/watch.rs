//! A single-threaded watch channel: keeps the newest value and wakes receivers when it changes.

use std::cell::{Cell, Ref, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};

use openraft_rt::watch::{RecvError, SendError};

/// The marker type that implements openraft's watch channel trait.
pub(in crate::raft) struct Watch;

struct Channel<T> {
    value: RefCell<T>,
    /// Incremented each time that the value changes.
    version: Cell<u64>,
    sender_count: Cell<usize>,
    receiver_count: Cell<usize>,
    wakers: RefCell<Vec<Waker>>,
    /// The tasks in [`Receiver::wait_for`].
    conditions: RefCell<Vec<Weak<Condition<T>>>>,
}

struct Condition<T> {
    is_met: Box<dyn Fn(&T) -> bool>,
    waker: Cell<Option<Waker>>,
}

impl<T> Channel<T> {
    fn wake_all(&self) {
        if self.wakers.borrow().is_empty() {
            return;
        }
        let mut wakers = self.wakers.take();
        for waker in wakers.drain(..) {
            waker.wake();
        }
        // Reuse the allocation, unless a new waker was registered during the wakeups.
        let mut waiting = self.wakers.borrow_mut();
        if waiting.is_empty() {
            *waiting = wakers;
        }
    }

    /// Wakes the tasks whose conditions are `selected`. Waking only queues a task.
    fn wake_conditions(&self, selected: impl Fn(&Condition<T>) -> bool) {
        for condition in self.conditions.borrow().iter().filter_map(Weak::upgrade) {
            if selected(&condition)
                && let Some(waker) = condition.waker.take()
            {
                waker.wake();
            }
        }
    }

    fn notify_changed(&self) {
        self.version.set(self.version.get() + 1);
        self.wake_all();
        self.wake_conditions(|condition| (condition.is_met)(&self.value.borrow()));
    }
}

pub(in crate::raft) struct Sender<T>(Rc<Channel<T>>);

pub(in crate::raft) struct Receiver<T> {
    channel: Rc<Channel<T>>,
    /// The version that this receiver has seen.
    seen_version: u64,
}

impl openraft_rt::Watch for Watch {
    type Sender<T> = Sender<T>;
    type Receiver<T> = Receiver<T>;
    type Ref<'a, T: 'a> = Ref<'a, T>;

    fn channel<T>(init: T) -> (Sender<T>, Receiver<T>) {
        let channel = Rc::new(Channel {
            value: RefCell::new(init),
            version: Cell::new(0),
            sender_count: Cell::new(1),
            receiver_count: Cell::new(1),
            wakers: RefCell::new(Vec::new()),
            conditions: RefCell::new(Vec::new()),
        });
        (
            Sender(channel.clone()),
            Receiver {
                channel,
                seen_version: 0,
            },
        )
    }
}

impl<T> openraft_rt::WatchSender<Watch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receiver_count.get() == 0 {
            return Err(SendError(value));
        }
        // The old value's destructor runs after the `RefCell` borrow has ended.
        let _old = self.0.value.replace(value);
        self.0.notify_changed();
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        let modified = modify(&mut self.0.value.borrow_mut());
        if modified {
            self.0.notify_changed();
        }
        modified
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.0.value.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.receiver_count.set(self.0.receiver_count.get() + 1);
        Receiver {
            channel: self.0.clone(),
            seen_version: self.0.version.get(),
        }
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
            self.0.wake_all();
            self.0.wake_conditions(|_| true);
        }
    }
}

impl<T> openraft_rt::WatchReceiver<Watch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        poll_fn(|cx| {
            let version = self.channel.version.get();
            if version != self.seen_version {
                self.seen_version = version;
                return Poll::Ready(Ok(()));
            }
            if self.channel.sender_count.get() == 0 {
                return Poll::Ready(Err(RecvError(())));
            }
            let mut waiting = self.channel.wakers.borrow_mut();
            if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
                waiting.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.channel.value.borrow()
    }

    fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.seen_version = self.channel.version.get();
        self.channel.value.borrow()
    }
}

impl<T> Receiver<T> {
    /// Waits until the value meets a condition. The sender tests it, so other changes do not wake the task.
    ///
    /// # Errors
    /// If all senders are dropped first.
    pub(in crate::raft) async fn wait_for(
        &self,
        is_met: impl Fn(&T) -> bool + 'static,
    ) -> Result<(), RecvError> {
        let condition = Rc::new(Condition {
            is_met: Box::new(is_met),
            waker: Cell::new(None),
        });
        let conditions = &self.channel.conditions;
        conditions.borrow_mut().retain(|one| one.strong_count() > 0);
        conditions.borrow_mut().push(Rc::downgrade(&condition));
        poll_fn(|context| {
            if (condition.is_met)(&self.channel.value.borrow()) {
                return Poll::Ready(Ok(()));
            }
            if self.channel.sender_count.get() == 0 {
                return Poll::Ready(Err(RecvError(())));
            }
            condition.waker.set(Some(context.waker().clone()));
            Poll::Pending
        })
        .await
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.channel
            .receiver_count
            .set(self.channel.receiver_count.get() + 1);
        Receiver {
            channel: self.channel.clone(),
            seen_version: self.seen_version,
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.channel
            .receiver_count
            .set(self.channel.receiver_count.get() - 1);
    }
}
