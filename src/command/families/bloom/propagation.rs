//! Propagates the commands that create a filter or add items to Redis replicas.
//!
//! A replica has its own defaults and size limits. So a new filter is sent with all its parameters, and only the items
//! that were added follow.

use crate::data::value::Bloom;
use crate::net::resp::{Args, Reply};

/// For each item of a command, whether it was added.
pub fn added_items(reply: &Reply<'_>) -> Vec<bool> {
    match reply {
        Reply::Bool(is_added) => vec![*is_added],
        Reply::Array(items) => items
            .iter()
            .map(|item| *item == Reply::Bool(true))
            .collect(),
        _ => Vec::new(),
    }
}

/// `created` is the filter, if the command has created it. The items are the last arguments.
pub fn propagate(
    args: Args<'_>,
    created: Option<&Bloom>,
    added_items: &[bool],
    emit: &mut dyn FnMut(&[&[u8]]),
) {
    let key = args.get(1);
    if let Some(filter) = created {
        let parameters = filter.outline().parameters();
        let error_rate = format!("{:e}", parameters.error_rate);
        let (capacity, expansion) = (
            parameters.capacity.to_string(),
            parameters.expansion.to_string(),
        );
        let mut words = vec![
            &b"BF.RESERVE"[..],
            key,
            error_rate.as_bytes(),
            capacity.as_bytes(),
        ];
        match parameters.is_scaling || parameters.expansion == 0 {
            true => words.extend([b"EXPANSION", expansion.as_bytes()]),
            false => words.push(b"NONSCALING"),
        }
        emit(&words);
    }
    let items = args
        .iter_from(args.len() - added_items.len())
        .zip(added_items);
    let mut words = vec![&b"BF.MADD"[..], key];
    words.extend(items.filter_map(|(item, is_added)| is_added.then_some(item)));
    if words.len() > 2 {
        emit(&words);
    }
}
