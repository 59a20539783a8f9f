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
    places: Vec<Option<Operation>>,
    free: Vec<u32>,
    /// One on a file has ended since the main task asked last.
    pub file_ended: bool,
    /// What the next turn's end submits, with its tag.
    pub waiting: VecDeque<(Op, u64)>,
}

struct Operation {
    waker: Option<Waker>,
    result: Option<i32>,
    keep: Box<dyn Any>,
    abandoned: bool,
}

/// What is to be done about an operation that has ended.
pub(in crate::rt) enum Ended {
    Wake(Waker),
    Drop(Box<dyn Any>),
}

impl Operations {
    /// Has `op` submitted, whose completion will bear its place and `kind`. Answers the place.
    pub fn begin(&mut self, keep: Box<dyn Any>, op: Op, kind: u64) -> u32 {
        let operation = Operation {
            waker: None,
            result: None,
            keep,
            abandoned: false,
        };
        let place = match self.free.pop() {
            Some(place) => {
                self.places[place as usize] = Some(operation);
                place
            }
            None => {
                self.places.push(Some(operation));
                self.places.len() as u32 - 1
            }
        };
        self.waiting.push_back((op, kind | place as u64));
        place
    }

    /// The kernel is done with an operation.
    pub fn complete(&mut self, place: u32, result: i32) -> Option<Ended> {
        let operation = self.places.get_mut(place as usize)?.as_mut()?;
        operation.result = Some(result);
        if operation.abandoned {
            return self.end(place).map(Ended::Drop);
        }
        operation.waker.take().map(Ended::Wake)
    }

    /// The result of an operation, and what was kept for it. Not to be called again after that.
    pub fn poll(&mut self, place: u32, context: &Context) -> Poll<(i32, Box<dyn Any>)> {
        let operation = self.places[place as usize].as_mut();
        let operation = operation.expect("ours until done");
        let Some(result) = operation.result else {
            operation.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready((result, self.end(place).expect("looked at above")))
    }

    /// Nobody awaits an operation any more. Answers what was kept for it, where it has ended.
    pub fn abandon(&mut self, place: u32) -> Option<Box<dyn Any>> {
        let operation = self.places[place as usize].as_mut()?;
        if operation.result.is_none() {
            operation.abandoned = true;
            return None;
        }
        self.end(place)
    }

    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.places.len() - self.free.len()
    }

    fn end(&mut self, place: u32) -> Option<Box<dyn Any>> {
        let operation = self.places[place as usize].take()?;
        self.free.push(place);
        Some(operation.keep)
    }
}
