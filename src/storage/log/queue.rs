//! The queue of operations for a log's writer task, used by both backends.
//!
//! Operations are written in order, with one exception: a purge runs ahead of appends that wait for disk space, because
//! it frees that space.

use std::collections::VecDeque;

use super::space::Priority;
use super::{AppendCallback, Position, Record};

/// A change to the log.
#[derive(Clone)]
pub(super) enum Operation {
    Append(Vec<Record>),
    Truncate(Option<Position>),
    Purge(Position),
}

impl Operation {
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
pub(super) struct Batch {
    pub(super) operation: Operation,
    pub(super) sync: bool,
    pub(super) done: AppendCallback,
}

/// The lowest priority in a group of batches that is written together.
pub(super) fn lowest_priority(batches: &[Batch]) -> Priority {
    let priorities = batches.iter().map(|batch| batch.operation.priority());
    priorities.min().unwrap_or(Priority::Control)
}

/// Puts `waiting` back at the head of `queue`, and moves the first purge ahead of the appends before it. Returns
/// whether a purge has moved.
///
/// The records that the purge covers are removed from those appends, so the resulting log is the same. The appends
/// still complete in order, once the purge is durable, because a checkpoint holds the removed records.
pub(super) fn requeue(queue: &mut VecDeque<Batch>, waiting: Vec<Batch>) -> bool {
    for batch in waiting.into_iter().rev() {
        queue.push_front(batch);
    }
    let is_append = |batch: &&Batch| matches!(batch.operation, Operation::Append(_));
    let appends = queue.iter().take_while(is_append).count();
    let through = match queue.get(appends).map(|batch| &batch.operation) {
        Some(Operation::Purge(through)) if appends > 0 => through.index,
        _ => return false,
    };
    for batch in queue.iter_mut().take(appends) {
        if let Operation::Append(records) = &mut batch.operation {
            records.retain(|record| record.position.index > through);
        }
    }
    queue.make_contiguous()[..=appends].rotate_right(1);
    true
}

/// Takes the batches for the next write from `queue`, up to a soft limit on their size. A purge at the head is taken by
/// itself, since it may be written on a disk that is too full for anything else.
pub(super) fn take_group(
    queue: &mut VecDeque<Batch>,
    bytes: impl Fn(&Operation) -> u64,
    bytes_max: u64,
) -> (Vec<Batch>, u64) {
    let (mut group, mut total) = (Vec::new(), 0);
    while let Some(batch) = queue.front() {
        let more = bytes(&batch.operation);
        if !group.is_empty() && total + more > bytes_max {
            break;
        }
        let is_alone = group.is_empty() && matches!(batch.operation, Operation::Purge(_));
        total += more;
        group.extend(queue.pop_front());
        if is_alone {
            break;
        }
    }
    (group, total)
}

/// The number of truncations among `batches`.
pub(super) fn count_truncations(batches: &[Batch]) -> usize {
    let is_truncation = |batch: &&Batch| matches!(batch.operation, Operation::Truncate(_));
    batches.iter().filter(is_truncation).count()
}
