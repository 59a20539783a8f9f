//! The queue of operations for a log's writer task, used by both backends.
//!
//! Operations are written in order, with one exception: a purge is moved ahead of appends that wait for disk space,
//! because the purge frees space.

use std::collections::VecDeque;

use super::space::Priority;
use super::{AppendCallback, Position, Record};

/// A write operation on the log.
#[derive(Clone)]
pub(super) enum Operation {
    Append(Vec<Record>),
    Truncate(Option<Position>),
    Purge(Position),
}

impl Operation {
    /// The operation's priority for using reserved disk space. For an append, the lowest priority of its records.
    pub(super) fn priority(&self) -> Priority {
        match self {
            Operation::Append(records) => {
                let lowest = records.iter().map(Priority::for_record).min();
                lowest.unwrap_or(Priority::Control)
            }
            Operation::Truncate(_) => Priority::Control,
            Operation::Purge(_) => Priority::Purge,
        }
    }
}

/// A queued operation and its completion callback.
pub(super) struct QueuedOperation {
    pub(super) operation: Operation,
    pub(super) sync: bool,
    pub(super) done: AppendCallback,
}

/// The lowest disk space priority among `operations`, which are written together.
pub(super) fn lowest_priority(operations: &[QueuedOperation]) -> Priority {
    let priorities = operations.iter().map(|queued| queued.operation.priority());
    priorities.min().unwrap_or(Priority::Control)
}

/// Puts the operations in `waiting` back at the head of `queue`. If the queue then starts with appends followed by a
/// purge, moves the purge to the head. Returns whether a purge was moved.
///
/// The records that the purge covers are removed from those appends, so the resulting log is the same. The appends
/// still complete in order, after the purge is durable. It is safe to acknowledge the removed records without writing
/// them, because a checkpoint already contains their effects.
pub(super) fn requeue(
    queue: &mut VecDeque<QueuedOperation>,
    waiting: Vec<QueuedOperation>,
) -> bool {
    for queued in waiting.into_iter().rev() {
        queue.push_front(queued);
    }
    let is_append = |queued: &&QueuedOperation| matches!(queued.operation, Operation::Append(_));
    let appends = queue.iter().take_while(is_append).count();
    let through = match queue.get(appends).map(|queued| &queued.operation) {
        Some(Operation::Purge(through)) if appends > 0 => through.index,
        _ => return false,
    };
    for queued in queue.iter_mut().take(appends) {
        if let Operation::Append(records) = &mut queued.operation {
            records.retain(|record| record.position.index > through);
        }
    }
    queue.make_contiguous()[..=appends].rotate_right(1);
    true
}

/// Dequeues the operations for the next disk write, and returns them with their total size. Stops before that size
/// exceeds `bytes_max`, but always takes the first operation. A purge at the head is taken alone, since it may be
/// written on a disk that is too full for anything else.
pub(super) fn dequeue_for_next_write(
    queue: &mut VecDeque<QueuedOperation>,
    bytes: impl Fn(&Operation) -> u64,
    bytes_max: u64,
) -> (Vec<QueuedOperation>, u64) {
    let (mut group, mut total) = (Vec::new(), 0);
    while let Some(queued) = queue.front() {
        let more = bytes(&queued.operation);
        if !group.is_empty() && total + more > bytes_max {
            break;
        }
        let is_alone = group.is_empty() && matches!(queued.operation, Operation::Purge(_));
        total += more;
        group.extend(queue.pop_front());
        if is_alone {
            break;
        }
    }
    (group, total)
}

/// The number of truncations among `operations`.
pub(super) fn count_truncations(operations: &[QueuedOperation]) -> usize {
    let is_truncation =
        |queued: &&QueuedOperation| matches!(queued.operation, Operation::Truncate(_));
    operations.iter().filter(is_truncation).count()
}
