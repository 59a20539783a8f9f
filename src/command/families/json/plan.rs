//! The edits of one command in one document, collected before any is applied.

use crate::base::limits::{JSON_DEPTH_MAX, JSON_DOCUMENT_BYTES_MAX, JSON_UNCHECKED_GROWTH_BYTES};
use crate::command::context::Context;
use crate::command::families::memory_limit::MemoryLimit;
use crate::data::value::Json;
use crate::data::value::json::{Edit, Located, Node, Path};
use crate::net::resp::{Error, Reply};

use super::document::{Lookup, NO_SUCH_KEY, with_document};
use super::propagation;

const TOO_DEEP: Error = Error::from_static("ERR recursion limit exceeded");
const TOO_LARGE: Error = Error::from_static("ERR the document would exceed 512 MB");
const BEYOND_MAXMEMORY: Error =
    Error::from_static("OOM the document would be larger than 'maxmemory'");

const _: () = assert!(JSON_DOCUMENT_BYTES_MAX == 512 << 20);

/// The most by which an edit lengthens the header of one array or object.
const HEADER_GROWTH_BYTES: usize = 8;

/// Edits in the order in which they apply. An edit must not move the values that later ones address.
pub(super) struct Plan<'e> {
    edits: Vec<(Vec<u32>, Edit<'e>)>,
    packed_len: usize,
    /// An upper bound of the bytes that the edits add.
    growth: usize,
    memory_limit: MemoryLimit<'e>,
}

impl<'e> Plan<'e> {
    pub fn new(json: &Json, memory_limit: MemoryLimit<'e>) -> Plan<'e> {
        Plan {
            edits: Vec::new(),
            packed_len: json.packed_len(),
            growth: 0,
            memory_limit,
        }
    }

    pub fn len(&self) -> usize {
        self.edits.len()
    }

    /// Adds an edit of `target`. `depth` is the nesting of each value that the edit adds.
    ///
    /// # Errors
    /// The document would be too deep or too large.
    #[inline]
    pub fn push(&mut self, target: Located<'_>, edit: Edit<'e>, depth: usize) -> Result<(), Error> {
        let (replaced_bytes, levels) = match edit {
            Edit::Replace(_) => (target.node.packed_len(), target.location.len()),
            Edit::Splice(..) => (0, target.location.len() + 1),
        };
        Plan::check_depth(levels + depth)?;
        if let Some(growth @ 1..) = edit.added_bytes().len().checked_sub(replaced_bytes) {
            self.growth += growth + levels * HEADER_GROWTH_BYTES;
            self.check_size()?;
        }
        self.edits.push((target.location, edit));
        Ok(())
    }

    #[inline]
    fn check_size(&self) -> Result<(), Error> {
        match self.packed_len + self.growth {
            bytes if bytes > JSON_DOCUMENT_BYTES_MAX => Err(TOO_LARGE),
            bytes
                if self.growth > JSON_UNCHECKED_GROWTH_BYTES
                    && bytes > self.memory_limit.bytes() =>
            {
                Err(BEYOND_MAXMEMORY)
            }
            _ => Ok(()),
        }
    }

    /// Adds the removal of a child of the array or object at `location`.
    pub fn push_removal(&mut self, location: Vec<u32>, position: usize) {
        let removal = Edit::remove(position..position + 1);
        self.edits.push((location, removal));
    }

    pub fn check_depth(depth: usize) -> Result<(), Error> {
        (depth <= JSON_DEPTH_MAX).then_some(()).ok_or(TOO_DEEP)
    }

    pub fn apply_to(&self, json: &mut Json) {
        for (location, edit) in &self.edits {
            json.apply(location, edit);
        }
    }

    /// Changes the document at `key`, for which the plan was made.
    #[inline]
    pub fn commit(self, context: &mut Context<'_>, key: &[u8]) -> Result<(), Error> {
        if self.edits.is_empty() {
            return Ok(());
        }
        let propagates = context.sink.propagates();
        let mut json = context.change::<Json>(key)?.ok_or(NO_SUCH_KEY)?;
        if !propagates {
            self.apply_to(&mut json);
            return Ok(());
        }
        let commands = propagation::apply_and_describe(&mut json, key, &self.edits);
        drop(json);
        context.sink.rewritten.extend(commands);
        Ok(())
    }
}

/// Stores a new document at a missing key.
pub(super) fn create(context: &mut Context<'_>, key: &[u8], json: Json) -> Result<(), Error> {
    if context.sink.propagates() {
        let command = propagation::set_whole(key, &json);
        context.sink.rewritten.push(command);
    }
    context.change_or_create(key, || json).map(drop)
}

/// Sorts targets so that no edit moves a later one, and drops those that lie within another or repeat it.
pub(super) fn outermost_from_last(mut targets: Vec<Located<'_>>) -> Vec<Located<'_>> {
    targets.sort_unstable_by(|one, other| one.location.cmp(&other.location));
    targets.dedup_by(|inner, outer| inner.location.starts_with(&outer.location));
    targets.reverse();
    targets
}

/// What a command does with one selected value of its type.
pub(super) struct Update<'e, R> {
    /// In the order in which they apply.
    pub edits: [Option<Edit<'e>>; 2],
    /// The nesting of each value that they add.
    pub depth: usize,
    pub result: R,
}

impl<'e, R> Update<'e, R> {
    pub fn new(edit: Edit<'e>, result: R) -> Update<'e, R> {
        Update::with_edits([Some(edit), None], result)
    }

    pub fn with_edits(edits: [Option<Edit<'e>>; 2], result: R) -> Update<'e, R> {
        Update {
            edits,
            depth: 0,
            result,
        }
    }
}

/// Updates each value that `path` selects, once. `decide` returns `None` for a value of another type. Returns a
/// result for each selection.
pub(super) fn update_each<'e, R: Clone>(
    context: &mut Context<'_>,
    key: &[u8],
    path: &Path<'_>,
    decide: impl Fn(Node<'_>) -> Result<Option<Update<'e, R>>, Error>,
) -> Result<Vec<Option<R>>, Error> {
    let limit = MemoryLimit::of(context);
    let planned = with_document(context, key, Lookup::BeforeWrite, |json, budget| {
        let mut targets = Vec::from_iter(path.locate(json.root(), budget)?.into_iter().enumerate());
        targets.sort_unstable_by(|(_, one), (_, other)| other.location.cmp(&one.location));
        let (mut plan, mut results) = (Plan::new(json, limit), vec![None; targets.len()]);
        for same in targets.chunk_by(|(_, one), (_, next)| one.location == next.location) {
            let Some(update) = decide(same[0].1.node)? else {
                continue;
            };
            for edit in update.edits.into_iter().flatten() {
                plan.push(same[0].1.clone(), edit, update.depth)?;
            }
            for (index, target) in &same[1..] {
                budget.charge(target.node.packed_len() / 16)?;
                results[*index] = Some(update.result.clone());
            }
            results[same[0].0] = Some(update.result);
        }
        Ok((plan, results))
    });
    let (plan, results) = planned?.ok_or(NO_SUCH_KEY)?;
    plan.commit(context, key).map(|()| results)
}

/// The reply for the results of [`update_each`]. `no_result` is the error for a legacy path without any.
pub(super) fn reply_to_update(
    path: &Path<'_>,
    results: Vec<Option<Reply<'static>>>,
    no_result: Error,
) -> Result<Reply<'static>, Error> {
    let mut results = results.into_iter();
    match path.is_legacy() {
        true => results.rfind(Option::is_some).flatten().ok_or(no_result),
        false => Ok(Reply::Array(
            results.map(|reply| reply.unwrap_or(Reply::Null)).collect(),
        )),
    }
}
