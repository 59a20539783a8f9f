//! Operations of a core's ring that are awaited where they were begun: on files and peers' sockets.
//!
//! What the kernel reads or writes is kept here until the operation has ended, also when nobody awaits
//! it any more. Wakers and what was kept are given to the caller, who wakes or drops them once the
//! operations are not borrowed: either may begin another.

use std::any::Any;
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use super::op::Op;

/// Operations under way, by place.
#[derive(Default)]
pub(in crate::rt) struct Operations {
    slots: Vec<Option<Operation>>,
    free: Vec<u32>,
    /// One on a file has ended since the main task asked last.
    pub file_completed: bool,
    /// What the next turn's end submits, with its tag.
    pub waiting: VecDeque<(Op, u64)>,
}

struct Operation {
    waker: Option<Waker>,
    result: Option<i32>,
    resources: Box<dyn Any>,
    abandoned: bool,
}

/// What is to be done about an operation that has ended.
pub(in crate::rt) enum CompletionAction {
    Wake(Waker),
    Drop(Box<dyn Any>),
}

impl Operations {
    /// Has `op` submitted, whose completion will bear its place and `kind`. Answers the place.
    pub fn start(&mut self, resources: Box<dyn Any>, op: Op, kind: u64) -> u32 {
        let operation = Operation {
            waker: None,
            result: None,
            resources,
            abandoned: false,
        };
        let index = match self.free.pop() {
            Some(index) => {
                self.slots[index as usize] = Some(operation);
                index
            }
            None => {
                self.slots.push(Some(operation));
                self.slots.len() as u32 - 1
            }
        };
        self.waiting.push_back((op, kind | index as u64));
        index
    }

    /// The kernel is done with an operation.
    pub fn complete(&mut self, index: u32, result: i32) -> Option<CompletionAction> {
        let operation = self.slots.get_mut(index as usize)?.as_mut()?;
        operation.result = Some(result);
        if operation.abandoned {
            return self.remove(index).map(CompletionAction::Drop);
        }
        operation.waker.take().map(CompletionAction::Wake)
    }

    /// The result of an operation, and what was kept for it. Not to be called again after that.
    pub fn poll(&mut self, index: u32, context: &Context) -> Poll<(i32, Box<dyn Any>)> {
        let operation = self.slots[index as usize].as_mut();
        let operation = operation.expect("ours until done");
        let Some(result) = operation.result else {
            operation.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready((result, self.remove(index).expect("looked at above")))
    }

    /// Nobody awaits an operation any more. Answers what was kept for it, where it has ended.
    pub fn abandon(&mut self, index: u32) -> Option<Box<dyn Any>> {
        let operation = self.slots[index as usize].as_mut()?;
        if operation.result.is_none() {
            operation.abandoned = true;
            return None;
        }
        self.remove(index)
    }

    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    fn remove(&mut self, index: u32) -> Option<Box<dyn Any>> {
        let operation = self.slots[index as usize].take()?;
        self.free.push(index);
        Some(operation.resources)
    }
}
