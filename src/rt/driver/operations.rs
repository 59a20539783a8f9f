//! Tracks the I/O operations that tasks await as futures: those on files and on node-to-node sockets.
//!
//! An operation's buffers are kept here until it completes, even if its future is dropped. Wakers and buffers are
//! returned to the caller, which wakes or drops them after releasing its `RefCell` borrow of [`Operations`], because
//! waking or dropping may start another operation.

use std::any::Any;
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use super::op::Op;

/// A slab of the operations in flight.
#[derive(Default)]
pub(in crate::rt) struct Operations {
    slots: Vec<Option<Operation>>,
    free_slots: Vec<u32>,
    /// A file operation has completed since the event loop last checked.
    pub file_io_completed: bool,
    /// Operations to submit at the end of the event-loop iteration, with their tags.
    pub unsubmitted: VecDeque<(Op, u64)>,
}

struct Operation {
    waker: Option<Waker>,
    result: Option<i32>,
    /// The buffers and descriptors that must live until the operation completes.
    resources: Box<dyn Any>,
    /// The operation's future was dropped before the completion.
    is_abandoned: bool,
}

/// What the caller must do for a completed operation: wake its task, or drop its resources if its future is gone.
pub(in crate::rt) enum CompletionAction {
    Wake(Waker),
    Drop(Box<dyn Any>),
}

impl Operations {
    /// Queues `op` and returns its slab index. The tag that identifies its completion is that index combined with
    /// `kind`, the operation type in the high bits.
    pub fn start(&mut self, resources: Box<dyn Any>, op: Op, kind: u64) -> u32 {
        let operation = Operation {
            waker: None,
            result: None,
            resources,
            is_abandoned: false,
        };
        let index = match self.free_slots.pop() {
            Some(index) => {
                self.slots[index as usize] = Some(operation);
                index
            }
            None => {
                self.slots.push(Some(operation));
                self.slots.len() as u32 - 1
            }
        };
        self.unsubmitted.push_back((op, kind | index as u64));
        index
    }

    /// Records an operation's completion.
    pub fn complete(&mut self, index: u32, result: i32) -> Option<CompletionAction> {
        let operation = self.slots.get_mut(index as usize)?.as_mut()?;
        operation.result = Some(result);
        if operation.is_abandoned {
            return self.remove(index).map(CompletionAction::Drop);
        }
        operation.waker.take().map(CompletionAction::Wake)
    }

    /// Polls for an operation's result and resources. Must not be called again after `Ready`.
    pub fn poll(&mut self, index: u32, context: &Context) -> Poll<(i32, Box<dyn Any>)> {
        let operation = self.slots[index as usize].as_mut();
        let operation = operation.expect("the slot is occupied until the result is taken");
        let Some(result) = operation.result else {
            operation.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready((result, self.remove(index).expect("checked above")))
    }

    /// Called when an operation's future is dropped. Returns its resources if it has already completed.
    pub fn abandon(&mut self, index: u32) -> Option<Box<dyn Any>> {
        let operation = self.slots[index as usize].as_mut()?;
        if operation.result.is_none() {
            operation.is_abandoned = true;
            return None;
        }
        self.remove(index)
    }

    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.slots.len() - self.free_slots.len()
    }

    fn remove(&mut self, index: u32) -> Option<Box<dyn Any>> {
        let operation = self.slots[index as usize].take()?;
        self.free_slots.push(index);
        Some(operation.resources)
    }
}
