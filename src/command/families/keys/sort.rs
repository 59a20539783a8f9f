//! `SORT` and `SORT_RO`.
//!
//! The keys that `BY` and `GET` patterns refer to are unknown until the elements are read. If a hash tag confines them
//! to the source key's slot, the shard (partition of the node's keys) that owns that slot runs the command. Otherwise
//! one shard runs it with temporary access to the keys of all shards ([`KeyScope`]).

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use crate::base::slot::slot_of;
use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::floats::FloatSyntax;
use crate::command::spec::{KeyScope, Outcome};
use crate::data::value::{List, Member, ValueRef, ValueVariant};
use crate::net::resp::{Args, Error, Reply, parse_int};

/// An element with the values that it is sorted by.
struct SortItem<'v> {
    element: Cow<'v, [u8]>,
    score: f64,
    /// The string that `ALPHA` sorts by; `None` if the `BY` pattern found no value.
    alpha_weight: Option<Cow<'v, [u8]>>,
}

struct SortOptions<'a> {
    descending: bool,
    alpha: bool,
    offset: i64,
    /// The count of `LIMIT`; negative means no limit.
    count: i64,
    by_pattern: Option<&'a [u8]>,
    get_patterns: Vec<&'a [u8]>,
    destination: Option<&'a [u8]>,
}

impl<'a> SortOptions<'a> {
    fn parse(args: Args<'a>, may_store: bool) -> Result<SortOptions<'a>, Error> {
        let mut options = SortOptions {
            descending: false,
            alpha: false,
            offset: 0,
            count: -1,
            by_pattern: None,
            get_patterns: Vec::new(),
            destination: None,
        };
        let mut arg_index = 2;
        while arg_index < args.len() {
            let value = args.try_get(arg_index + 1);
            if args.is(arg_index, "asc") {
                options.descending = false;
            } else if args.is(arg_index, "desc") {
                options.descending = true;
            } else if args.is(arg_index, "alpha") {
                options.alpha = true;
            } else if args.is(arg_index, "limit") && arg_index + 2 < args.len() {
                options.offset = parse_int(args.get(arg_index + 1)).ok_or(Error::NOT_INTEGER)?;
                options.count = parse_int(args.get(arg_index + 2)).ok_or(Error::NOT_INTEGER)?;
                arg_index += 2;
            } else if let Some(value) = value.filter(|_| may_store && args.is(arg_index, "store")) {
                options.destination = Some(value);
                arg_index += 1;
            } else if let Some(value) = value.filter(|_| args.is(arg_index, "by")) {
                options.by_pattern = Some(value);
                arg_index += 1;
            } else if let Some(value) = value.filter(|_| args.is(arg_index, "get")) {
                options.get_patterns.push(value);
                arg_index += 1;
            } else {
                return Err(Error::SYNTAX);
            }
            arg_index += 1;
        }
        Ok(options)
    }

    /// The index range that `LIMIT` selects from a sequence of `length` elements.
    fn range(&self, length: usize) -> Range<usize> {
        let first = usize::try_from(self.offset.max(0)).unwrap_or(usize::MAX);
        let start = first.min(length);
        let count = usize::try_from(self.count).unwrap_or(length);
        start..start.saturating_add(count).min(length)
    }
}

/// Appends the argument indexes of the source key and the last `STORE` destination to `found`. Returns which other keys
/// the `BY` and `GET` patterns may access.
pub(super) fn find_keys(args: Args<'_>, found: &mut Vec<usize>) -> KeyScope {
    if args.len() < 2 {
        return KeyScope::Named;
    }
    found.push(1);
    let (mut arg_index, mut store) = (2, None);
    let mut scope = KeyScope::Named;
    while arg_index < args.len() {
        if args.is(arg_index, "limit") {
            arg_index += 2;
        } else if args.is(arg_index, "get") || args.is(arg_index, "by") {
            arg_index += 1;
            scope = scope.max(
                args.try_get(arg_index)
                    .map_or(scope, |by| pattern_scope(by, args.get(1))),
            );
        } else if args.is(arg_index, "store") && arg_index + 1 < args.len() {
            store = Some(arg_index + 1);
            arg_index += 1;
        }
        arg_index += 1;
    }
    found.extend(store);
    scope
}

/// Like [`find_keys`], for `SORT_RO`, which has no destination.
pub(super) fn find_keys_ro(args: Args<'_>, found: &mut Vec<usize>) -> KeyScope {
    let scope = find_keys(args, found);
    found.truncate(1);
    scope
}

/// Which keys `pattern` may access when `key` is sorted: no further keys, only keys in the slot of `key`, or any key.
fn pattern_scope(pattern: &[u8], key: &[u8]) -> KeyScope {
    let Some(star) = memchr::memchr(b'*', pattern) else {
        return KeyScope::Named;
    };
    // A hash tag before the `*` fixes the slot, whatever the element contains.
    let before = &pattern[..star];
    let open = memchr::memchr(b'{', before);
    let tag = open.and_then(|open| memchr::memchr(b'}', &before[open + 1..]));
    match tag {
        Some(1..) if slot_of(before) == slot_of(key) => KeyScope::Slot,
        _ => KeyScope::All,
    }
}

pub(super) fn sort<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let options = SortOptions::parse(args, true)?;
    let Some(destination) = options.destination else {
        return Ok(Reply::Array(sorted_replies(
            context,
            args.get(1),
            &options,
        )?));
    };
    if context.is_legacy
        && (options.by_pattern.is_some_and(|by| by.contains(&b'*'))
            || options.get_patterns.iter().any(|get| *get != b"#"))
    {
        return Err(Error::from_static(
            "ERR SORT cannot STORE with BY or GET patterns",
        ));
    }
    let mut list = List::default();
    for reply in sorted_replies(context, args.get(1), &options)? {
        match reply {
            Reply::Bulk(bytes) => list.push_back(&bytes),
            Reply::BulkInt(number) => list.push_back(number.to_string().as_bytes()),
            _ => list.push_back(b""),
        }
    }
    list.update_encoding(context.catalog.encodings());
    let length = list.len();
    context.on_shard_of(destination, |context| {
        context.store(destination, list.into_value())
    });
    Ok(Reply::count(length))
}

pub(super) fn sort_ro<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let options = SortOptions::parse(args, false)?;
    Ok(Reply::Array(sorted_replies(
        context,
        args.get(1),
        &options,
    )?))
}

/// Sorts the elements of `key` and builds the reply items.
fn sorted_replies<'k>(
    context: &'k Context<'_>,
    key: &[u8],
    options: &SortOptions<'_>,
) -> Result<Vec<Reply<'k>>, Error> {
    let value = context.entry(key).map(|entry| entry.value());
    let is_unsorted = options.by_pattern.is_some_and(|by| !by.contains(&b'*'));
    // Of a list or sorted set that keeps its order, only the elements within `LIMIT` are read.
    let needed = |len: usize| match (is_unsorted, options.range(len)) {
        (false, _) => (0, len),
        (true, range) if options.descending => (len - range.end, len - range.start),
        (true, range) => (range.start, range.end),
    };
    let mut elements: Vec<Cow<'k, [u8]>> = match value {
        None => Vec::new(),
        Some(ValueRef::List(list)) => {
            let (start, end) = needed(list.len());
            list.range(start, end).map(Cow::Borrowed).collect()
        }
        Some(ValueRef::Set(set)) => set.iter().map(Member::to_bytes).collect(),
        Some(ValueRef::SortedSet(set)) => {
            let (start, end) = needed(set.len());
            let members = set.range(start, end);
            members.map(|(member, _)| Cow::Borrowed(member)).collect()
        }
        Some(_) => return Err(Error::WRONG_TYPE),
    };
    let is_set = matches!(value, Some(ValueRef::Set(_)));
    let is_in_script = context.in_script && context.supports(Feature::ExtendedCommands);
    let needs_order = options.destination.is_some() || is_in_script;
    if is_set && needs_order {
        // A set's iteration order must not affect a result that is stored or returned to a script. Without this sort,
        // that order would be visible with `BY nosort`, or among elements with equal weights.
        elements.sort_unstable();
    }
    if is_unsorted {
        if options.descending && (!is_set || needs_order) {
            elements.reverse();
        }
    } else {
        let by = options.by_pattern;
        elements = sort_elements(context, elements, by, options.alpha, options.descending)?;
    }
    let mut replies = Vec::new();
    let range = match is_unsorted && !is_set {
        true => 0..elements.len(),
        false => options.range(elements.len()),
    };
    for element in &elements[range] {
        if options.get_patterns.is_empty() {
            replies.push(Reply::Bulk(element.clone()));
        }
        for get in &options.get_patterns {
            replies.push(match resolve_pattern(context, get, element) {
                Some(bytes) => Reply::Bulk(bytes),
                None => Reply::Null,
            });
        }
    }
    Ok(replies)
}

/// Sorts the elements by the weights that the pattern `by` refers to, or by their own values if there is no pattern.
fn sort_elements<'k>(
    context: &'k Context<'_>,
    elements: Vec<Cow<'k, [u8]>>,
    by: Option<&[u8]>,
    alpha: bool,
    descending: bool,
) -> Result<Vec<Cow<'k, [u8]>>, Error> {
    let mut items = Vec::with_capacity(elements.len());
    for element in elements {
        let alpha_weight = match by {
            Some(by) => resolve_pattern(context, by, &element),
            None => Some(element.clone()),
        };
        let score = match &alpha_weight {
            Some(alpha_weight) if !alpha => parse_weight(alpha_weight, context.floats())?,
            _ => 0.0,
        };
        items.push(SortItem {
            element,
            score,
            alpha_weight,
        });
    }
    items.sort_by(|a, b| {
        let ordering = if alpha {
            a.alpha_weight.cmp(&b.alpha_weight)
        } else {
            let by_score = a.score.partial_cmp(&b.score).unwrap_or(Ordering::Equal);
            by_score.then_with(|| a.element.cmp(&b.element))
        };
        if descending {
            ordering.reverse()
        } else {
            ordering
        }
    });
    Ok(items.into_iter().map(|item| item.element).collect())
}

/// Parses a weight like `strtod`: leading whitespace is skipped, and an empty string is 0.
fn parse_weight(text: &[u8], floats: FloatSyntax) -> Result<f64, Error> {
    match text.trim_ascii_start() {
        [] if text.is_empty() => Ok(0.0),
        trimmed => floats
            .double(trimmed)
            .filter(|score| score.is_finite() || !trimmed.iter().any(u8::is_ascii_digit))
            .ok_or(Error::from_static(
                "ERR One or more scores can't be converted into double",
            )),
    }
}

/// Looks up the value that a `BY` or `GET` pattern refers to for `element`. `#` gives the element itself. In
/// `prefix*suffix`, the element replaces `*` to form a key, whose string value is returned. `prefix*suffix->field`
/// gives a field of the hash at that key.
fn resolve_pattern<'k>(
    context: &'k Context<'_>,
    pattern: &[u8],
    element: &Cow<'k, [u8]>,
) -> Option<Cow<'k, [u8]>> {
    if pattern == b"#" {
        return Some(element.clone());
    }
    let star = memchr::memchr(b'*', pattern)?;
    let (prefix, rest) = (&pattern[..star], &pattern[star + 1..]);
    let arrow = memchr::memmem::find(rest, b"->").filter(|arrow| arrow + 2 < rest.len());
    let suffix = &rest[..arrow.unwrap_or(rest.len())];
    let entry = context.entry_on_any_shard(&[prefix, element, suffix].concat())?;
    match (entry.value(), arrow) {
        (ValueRef::String(text), None) => Some(text.as_bytes()),
        (ValueRef::Hash(hash), Some(arrow)) => {
            let fields = hash.live_fields_at(context.now_ms);
            fields.get(&rest[arrow + 2..]).map(Cow::Borrowed)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::resp::Decoder;

    #[test]
    fn sort_is_confined_to_one_slot_only_if_every_pattern_has_the_source_keys_hash_tag() {
        for (line, expected) in [
            ("SORT a", KeyScope::Named),
            ("SORT a BY nosort GET # STORE b", KeyScope::Named),
            ("SORT a BY w_*", KeyScope::All),
            ("SORT a GET {a}*->field", KeyScope::Slot),
            ("SORT {a}x BY {a}w_* GET {a}* STORE b", KeyScope::Slot),
            ("SORT_RO {a}x BY {a}w_*", KeyScope::Slot),
            ("SORT_RO {a}x BY {a}w_* GET {b}*", KeyScope::All),
            // An element may contain a hash tag of its own.
            ("SORT {a}x BY *{a}", KeyScope::All),
            ("SORT {a}x BY {*}{a}", KeyScope::All),
            ("SORT {a}x BY {}{a}*", KeyScope::All),
            ("SORT {a}x BY {a*}", KeyScope::All),
        ] {
            let mut decoder = Decoder::default();
            decoder.decode(format!("{line}\r\n").as_bytes()).unwrap();
            let args = Args::new(decoder.inline_buffer(), decoder.spans());
            let found = match args.is(0, "sort") {
                true => find_keys(args, &mut Vec::new()),
                false => find_keys_ro(args, &mut Vec::new()),
            };
            assert_eq!(found, expected, "{line}");
        }
    }
}
