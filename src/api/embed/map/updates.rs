//! Combines a node's concurrent updates of one entry.
//!
//! If each ran its own compare-and-swap, all but one would fail in every round, and each failure is a write in the log.
//! Instead they queue up. A *round* takes those that are waiting, reads the entry once, applies them in order, and
//! swaps once. So only nodes contend, and more callers make larger rounds, not more of them.
//!
//! Invariants
//! - Any waiting future drives the current round, so one that is dropped, or no longer polled, holds up no other.
//! - A round reads after all its updates were queued, so each sees the writes that had completed when it began.
//! - An update's error or panic reaches only its own caller.

use std::any::Any;
use std::collections::{HashMap, VecDeque};
use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, LazyLock, Weak};

use futures::future::FutureExt;

use crate::base::sync::Mutex;
use crate::server::inprocess::Error;

use super::call::Levels;
use super::round::Round;
use super::store::{Layout, Store};
use super::swap::{Operation, Swap, SwapOutcome};

/// An entry's encoded value; `None` if it is absent.
pub(super) type Stored = Option<Vec<u8>>;

type Step = Box<dyn FnMut(Option<&[u8]>) -> Result<Stored, Error> + Send>;

pub(super) enum Outcome<T> {
    Ran(T),
    /// An earlier attempt has run, and left this value in its receipt: see [`Operation`].
    Repeated(Stored),
}

/// Replaces the value of `field` atomically. `step` maps the current value to the new one and to the result, and runs
/// again after each conflict.
///
/// # Errors
/// That of `step`, or of a call.
pub(super) async fn modify<T: Send + 'static>(
    store: Store,
    field: Vec<u8>,
    operation: Operation,
    mut step: impl FnMut(Option<&[u8]>) -> Result<(Stored, T), Error> + Send + 'static,
) -> Result<Outcome<T>, Error> {
    let output = Arc::new(Mutex::new(None));
    let last_output = output.clone();
    let step: Step = Box::new(move |current| {
        let (value, output) = step(current)?;
        *last_output.lock() = Some(output);
        Ok(value)
    });
    let update = Arc::new(Update {
        store,
        operation,
        step: Mutex::new(step),
        end: Mutex::new(None),
    });
    if operation == Operation::Remove {
        // It runs no code of the application, and needs no memory, so it must not wait for or fail with an update.
        run_round(update.store.clone(), field, vec![Arc::downgrade(&update)]).await;
    } else {
        let queue = Queue::of(&update.store, field);
        queue
            .state
            .lock()
            .waiting
            .push_back(Arc::downgrade(&update));
        while let Some(round) = queue.round_before_end_of(&update) {
            round.finish().await;
        }
    }
    // `Committed` stays behind, so that a round that is still running skips the update.
    let end = update.end.lock().replace(End::Committed);
    match end.expect("the update has ended") {
        End::Committed => Ok(Outcome::Ran(
            output.lock().take().expect("the step has run"),
        )),
        End::Repeated(value) => Ok(Outcome::Repeated(value)),
        End::Failed(error) => Err(error),
        End::Panicked(panic) => resume_unwind(panic),
    }
}

/// Only its future owns an update, so dropping that withdraws it.
struct Update {
    store: Store,
    operation: Operation,
    step: Mutex<Step>,
    end: Mutex<Option<End>>,
}

enum End {
    Committed,
    Repeated(Stored),
    Failed(Error),
    Panicked(Box<dyn Any + Send>),
}

impl Update {
    /// Returns the new value, or `None` if the update has ended.
    fn apply(&self, current: Option<&[u8]>) -> Option<Stored> {
        if self.end.lock().is_some() {
            return None;
        }
        let end = match catch_unwind(AssertUnwindSafe(|| self.step.lock()(current))) {
            Ok(Ok(value)) => return Some(value),
            Ok(Err(error)) => End::Failed(error),
            Err(panic) => End::Panicked(panic),
        };
        *self.end.lock() = Some(end);
        None
    }
}

/// Identifies the updates that can share a round.
#[derive(Clone, PartialEq, Eq)]
struct QueueKey {
    node: usize,
    layout: Layout,
    name: Arc<[u8]>,
    field: Vec<u8>,
    levels: Levels,
}

impl Hash for QueueKey {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.node, &self.name, &self.field).hash(hasher);
    }
}

static QUEUES: LazyLock<Mutex<HashMap<QueueKey, Weak<Queue>>>> = LazyLock::new(Mutex::default);

/// Exists while an entry has updates.
struct Queue {
    key: QueueKey,
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    waiting: VecDeque<Weak<Update>>,
    round: Option<Arc<Round>>,
}

impl Queue {
    fn of(store: &Store, field: Vec<u8>) -> Arc<Queue> {
        let key = QueueKey {
            node: store.node.address_in_memory(),
            layout: store.layout,
            name: store.name.clone(),
            field,
            levels: store.options.levels,
        };
        let mut queues = QUEUES.lock();
        if let Some(queue) = queues.get(&key).and_then(Weak::upgrade) {
            return queue;
        }
        let queue = Arc::new(Queue {
            key: key.clone(),
            state: Mutex::default(),
        });
        queues.insert(key, Arc::downgrade(&queue));
        queue
    }

    /// The round that is running, or else a new one. `None` once `update` has ended.
    fn round_before_end_of(&self, update: &Update) -> Option<Arc<Round>> {
        let mut state = self.state.lock();
        // Before the look at `update`: if a round has finished, so have its updates.
        state.round.take_if(|round| round.is_done());
        if update.end.lock().is_some() {
            return None;
        }
        if state.round.is_none() {
            let (store, updates) = take_round(&mut state.waiting).expect("`update` is waiting");
            let round = run_round(store, self.key.field.clone(), updates);
            state.round = Some(Round::new(round.boxed()));
        }
        state.round.clone()
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        let mut queues = QUEUES.lock();
        if (queues.get(&self.key)).is_some_and(|queue| queue.strong_count() == 0) {
            queues.remove(&self.key);
        }
    }
}

/// Takes the updates for the next round. One with a receipt has a round of its own.
fn take_round(waiting: &mut VecDeque<Weak<Update>>) -> Option<(Store, Vec<Weak<Update>>)> {
    let first = std::iter::from_fn(|| waiting.pop_front()).find_map(|update| update.upgrade())?;
    let has_receipt = |update: &Update| update.store.options.once.is_some();
    let fits = |next: &&Weak<Update>| {
        !has_receipt(&first) && next.upgrade().is_none_or(|next| !has_receipt(&next))
    };
    let count = waiting.iter().take_while(fits).count();
    let updates = std::iter::once(Arc::downgrade(&first)).chain(waiting.drain(..count));
    Some((first.store.clone(), updates.collect()))
}

async fn run_round(store: Store, field: Vec<u8>, updates: Vec<Weak<Update>>) {
    let result = commit(&store, &field, &updates).await;
    for update in updates.iter().filter_map(Weak::upgrade) {
        update.end.lock().get_or_insert_with(|| match &result {
            Ok(Outcome::Ran(())) => End::Committed,
            Ok(Outcome::Repeated(value)) => End::Repeated(value.clone()),
            Err(error) => End::Failed(error.clone()),
        });
    }
}

async fn commit(
    store: &Store,
    field: &[u8],
    updates: &[Weak<Update>],
) -> Result<Outcome<()>, Error> {
    let mut before = store.get(field).await?;
    loop {
        let (mut after, mut keeps_expiry, mut write) = (before.clone(), true, None);
        for update in updates.iter().filter_map(Weak::upgrade) {
            let Some(value) = update.apply(after.as_deref()) else {
                continue;
            };
            // The read may have been stale, and a removal must not miss the entry for that.
            if value != after
                || update.operation == Operation::Remove
                || store.options.once.is_some()
            {
                write = Some(update.operation);
            }
            keeps_expiry &= value.is_some();
            after = value;
        }
        let Some(operation) = write else {
            return Ok(Outcome::Ran(()));
        };
        let swap = Swap {
            field,
            before: before.as_deref(),
            after: after.as_deref(),
            keeps_expiry,
            operation,
        };
        match swap.run(store).await? {
            SwapOutcome::Swapped => return Ok(Outcome::Ran(())),
            SwapOutcome::Repeated(value) => return Ok(Outcome::Repeated(value)),
            SwapOutcome::Conflict(current) => before = current,
        }
    }
}
