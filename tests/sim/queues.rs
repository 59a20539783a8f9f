//! The checker for lists that clients use as queues.
//!
//! A queue is linearizable unless an outage has interrupted one of its pops. What such a pop takes
//! without reaching its client goes back later, or is lost with the client's node. That
//! queue must still deliver no element twice, and lose at most one per interrupted attempt whose node has died.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::check_linearizable_keys;
use crate::record::{KeyOp, KeyRequest, PopResult};

/// `interrupted_pops` has, for each key with such pops, how many elements they may have lost.
pub fn check(ops: &[KeyRequest], interrupted_pops: &BTreeMap<u64, u64>) -> Result<(), String> {
    let undisturbed = ops
        .iter()
        .filter(|op| !interrupted_pops.contains_key(&op.key));
    check_linearizable_keys(&Vec::from_iter(undisturbed.cloned()))?;
    interrupted_pops.iter().try_for_each(|(key, lost_max)| {
        let ops = Vec::from_iter(ops.iter().filter(|op| op.key == *key));
        check_elements(&ops, *lost_max)
            .map_err(|reason| format!("key {key} is not linearizable: {reason}"))
    })
}

fn check_elements(ops: &[&KeyRequest], lost_max: u64) -> Result<(), String> {
    let (mut pushed, mut acknowledged, mut popped) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    let mut remaining = None;
    for request in ops {
        let has_reply = request.ended_ns != u64::MAX;
        match &request.op {
            KeyOp::Append(values, _) => {
                pushed.extend(values.split_inclusive(';'));
                acknowledged.extend(values.split_inclusive(';').filter(|_| has_reply));
            }
            KeyOp::Pop(PopResult::Element(element)) => popped.push(element.as_str()),
            KeyOp::Get(text) if has_reply => remaining = Some(text.as_deref().unwrap_or_default()),
            _ => {}
        }
    }
    let mut found = BTreeSet::new();
    for element in popped
        .into_iter()
        .chain(remaining.unwrap_or_default().split_inclusive(';'))
    {
        if !pushed.contains(element) || !found.insert(element) {
            return Err(format!("{element} was delivered twice, or never pushed"));
        }
    }
    let lost = Vec::from_iter(acknowledged.difference(&found));
    match remaining.is_some() && lost.len() as u64 > lost_max {
        true => Err(format!("{lost:?} were lost")),
        false => Ok(()),
    }
}

#[test]
fn the_queue_checker_allows_reordering_and_bounded_loss_only_after_an_interrupted_pop() {
    for (remaining, attempts, symptom) in [
        ("1;3;", 1, ""),
        ("3;", 1, ""),
        ("", 1, "were lost"),
        ("1;2;3;", 1, "twice"),
        ("1;3;", 0, "not linearizable"),
    ] {
        let ops = [
            KeyOp::Append("1;2;3;".into(), None),
            KeyOp::Pop(PopResult::Element("2;".into())),
            KeyOp::Get(Some(remaining.into())),
        ];
        let request = |(op, step): (KeyOp, u64)| KeyRequest {
            client: 1,
            key: 0,
            started_ns: 2 * step,
            ended_ns: 2 * step + 1,
            op,
        };
        let ops = Vec::from_iter(ops.into_iter().zip(0..).map(request));
        let interrupted = BTreeMap::from_iter((attempts > 0).then_some((0, attempts)));
        let reason = check(&ops, &interrupted).err().unwrap_or_default();
        let is_expected = reason.contains(symptom) && reason.is_empty() == symptom.is_empty();
        assert!(is_expected, "{remaining}: {reason}");
    }
}
