//! A depth-first search for an order in which the sequential server gives a history's replies.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use super::History;
use super::server::{Server, Step};

/// Ends a search that would exhaust the machine's memory.
const STATES_MAX: usize = 2_000_000;

/// Steps that run in their order, each with its index in its connection.
#[derive(Default)]
struct Lane<'h> {
    steps: Vec<(usize, Step<'h>)>,
    /// Set for consecutive uncertain writes of a connection, which may be skipped and have no deadline. They follow this
    /// many steps of that connection's lane.
    follows: Option<(usize, usize)>,
}

/// One lane for each connection, and then those of uncertain writes.
fn lanes_of(history: &History) -> Vec<Lane<'_>> {
    let mut lanes = Vec::from_iter(history.connections.iter().map(|_| Lane::default()));
    for (connection, operations) in history.connections.iter().enumerate() {
        let mut transaction_count = 0;
        for (index, operation) in operations.iter().enumerate() {
            let step = Step::new(operation, (connection, transaction_count));
            transaction_count += usize::from(step.is_transaction());
            let has_failed = operation.is_refused() || operation.is_uncertain();
            if !has_failed || step.is_watch() {
                lanes[connection].steps.push((index, step));
            } else if operation.is_uncertain() && !step.is_read() {
                let follows = Some((connection, lanes[connection].steps.len()));
                if lanes.last().is_none_or(|last| last.follows != follows) {
                    let steps = Vec::new();
                    lanes.push(Lane { steps, follows });
                }
                lanes.last_mut().expect("a lane").steps.push((index, step));
            }
        }
    }
    lanes
}

/// What has happened along a serial order.
#[derive(Clone, Copy, Default)]
pub struct OrderCounts {
    pub overlap_count: usize,
    pub expiry_count: usize,
}

struct State<'h> {
    /// The number of steps that each lane has passed.
    done: Vec<usize>,
    server: Server<'h>,
    counts: OrderCounts,
}

/// The states that can follow `state`, the likeliest first.
fn successors<'h>(state: &State<'h>, lanes: &[Lane<'h>], history: &History) -> Vec<State<'h>> {
    let (mut certain, mut uncertain) = (Vec::new(), Vec::new());
    for (number, (lane, &done)) in lanes.iter().zip(&state.done).enumerate() {
        let remaining = lane.steps.iter().enumerate().skip(done);
        let remaining = remaining.map(|(at, (_, step))| (number, at, step));
        match lane.follows {
            None => certain.extend(remaining.take(1)),
            Some((own, count)) if state.done[own] >= count => uncertain.extend(remaining),
            Some(_) => {}
        }
    }
    certain.sort_by_key(|(.., step)| step.operation.answered);
    let first_reply = certain.first().map(|(.., step)| step.operation.answered);
    let mut candidates = [certain, uncertain].concat();
    candidates.retain(|(.., step)| first_reply.is_none_or(|at| step.operation.sent <= at));
    let mut found = Vec::new();
    for &(lane, at, step) in &candidates {
        for (server, expiry_count) in state.server.successors(step, history) {
            let (mut done, mut counts) = (state.done.clone(), state.counts);
            done[lane] = at + 1;
            counts.overlap_count += usize::from(candidates.len() > 1);
            counts.expiry_count += expiry_count;
            let next = State {
                done,
                server,
                counts,
            };
            // A read that changes nothing can be moved to the front of any order that continues from here.
            if step.is_read() && expiry_count == 0 {
                return vec![next];
            }
            found.push(next);
        }
    }
    found
}

/// Searches for a serial order that keeps real time and the order of each connection.
///
/// # Errors
/// There is none, or the search is too large. The message shows the furthest point that any order reaches.
pub fn find_serial_order(history: &History) -> Result<OrderCounts, String> {
    let (lanes, connection_count) = (lanes_of(history), history.connections.len());
    let step_count: usize = (lanes[..connection_count].iter().map(|one| one.steps.len())).sum();
    let mut furthest = (Reverse(step_count), vec![0; connection_count]);
    let (mut seen, hasher) = (HashSet::new(), RandomState::new());
    let mut open = vec![State {
        done: vec![0; lanes.len()],
        server: Server::default(),
        counts: OrderCounts::default(),
    }];
    while seen.len() < STATES_MAX
        && let Some(state) = open.pop()
    {
        if !seen.insert(hasher.hash_one((&state.done, &state.server))) {
            continue;
        }
        let done = &state.done[..connection_count];
        let remaining = step_count - done.iter().sum::<usize>();
        if remaining == 0 && state.server.published_count == history.messages.len() {
            return Ok(state.counts);
        }
        if Reverse(remaining) > furthest.0 {
            furthest = (Reverse(remaining), done.to_vec());
        }
        open.extend(successors(&state, &lanes, history).into_iter().rev());
    }
    let next = |(connection, done): (usize, &usize)| {
        let step = lanes[connection].steps.get(*done);
        step.map_or(history.connections[connection].len(), |(index, _)| *index)
    };
    let marks = Vec::from_iter(furthest.1.iter().enumerate().map(next));
    let reason = match open.is_empty() {
        true => "no serial order continues at the marked operations",
        false => "the search is too large to pass the marked operations",
    };
    let (operations, messages) = (history.describe(&marks), history.messages.join(" "));
    Err(format!("{reason}\n{operations}messages: {messages}"))
}
