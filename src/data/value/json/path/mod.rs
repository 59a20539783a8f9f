//! Paths: JSONPath (RFC 9535) with Redis' additions, and Redis' legacy paths, which are JSONPath without the `$`.
//!
//! Redis adds `=~`, array and object literals, `.` before a bracket, more characters in unquoted names, and
//! comparisons of queries that select several values, which hold if any pair does.
//!
//! A path's work is counted in steps ([`Budget`]). The count depends only on the path and on the document's content,
//! so all replicas refuse the same commands. Changing it needs a new cluster version.

mod filter;
mod parse;
mod pattern;
mod select;

use std::borrow::Cow;
use std::fmt;

use crate::base::limits::{
    JSON_MATCHES_MAX, JSON_STEPS_BASE, JSON_STEPS_BASE_PER_KEY, JSON_STEPS_PER_BYTE,
    JSON_STEPS_PER_EDIT,
};

use super::{Content, Node};

use filter::Condition;
use select::{Trail, Walk};

/// A parsed path.
pub struct Path<'p> {
    segments: Vec<Segment<'p>>,
    is_legacy: bool,
}

struct Segment<'p> {
    /// Whether the selector applies to the descendants too (`..`).
    is_recursive: bool,
    selector: Selector<'p>,
}

enum Selector<'p> {
    Name(Cow<'p, [u8]>),
    Index(i64),
    Wildcard,
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        step: i64,
    },
    Filter(Box<Condition<'p>>),
    Union(Vec<Selector<'p>>),
}

/// Why a path is refused. Its text is an error reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathError {
    Syntax {
        /// Counted in bytes, from 1.
        position: usize,
        reason: &'static str,
    },
    Pattern,
    TooManySteps,
    TooManyMatches,
}

impl fmt::Display for PathError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PathError::Syntax { position, reason } => {
                write!(f, "Error occurred at position {position}, {reason}")
            }
            PathError::Pattern => f.write_str(
                "ERR the path has a regular expression that is invalid, too large, or uses a Unicode class",
            ),
            PathError::TooManySteps => {
                f.write_str("ERR the path takes too many steps for a document of this size")
            }
            PathError::TooManyMatches => {
                write!(f, "ERR the path selects more than {JSON_MATCHES_MAX} values")
            }
        }
    }
}

/// The work that one command may do in one document.
#[derive(Debug)]
pub struct Budget {
    steps: u64,
    steps_max: u64,
    matches: usize,
}

impl Budget {
    #[inline]
    pub fn for_document(packed_len: usize) -> Budget {
        Budget {
            steps: 0,
            steps_max: JSON_STEPS_BASE + JSON_STEPS_PER_BYTE * packed_len as u64,
            matches: 0,
        }
    }

    /// The budget for one of a command's `count` documents.
    pub fn for_one_of(count: usize, packed_len: usize) -> Budget {
        let base = (JSON_STEPS_BASE / count as u64).max(JSON_STEPS_BASE_PER_KEY);
        let mut budget = Budget::for_document(packed_len);
        budget.steps_max -= JSON_STEPS_BASE - base;
        budget
    }

    /// The steps taken so far.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// # Errors
    /// The budget is spent.
    #[inline]
    pub fn charge(&mut self, steps: usize) -> Result<(), PathError> {
        self.steps = self.steps.saturating_add(steps as u64);
        match self.steps <= self.steps_max {
            true => Ok(()),
            false => Err(PathError::TooManySteps),
        }
    }

    /// Charges for a lookup by name or position among `children`, of which a packed container scans all.
    ///
    /// # Errors
    /// The budget is spent.
    #[inline]
    pub fn charge_lookup(&mut self, children: usize) -> Result<(), PathError> {
        const SCANNED_CHILDREN_MAX: usize = 1024;
        const CHILDREN_PER_STEP: usize = 4;
        self.charge(1 + children.min(SCANNED_CHILDREN_MAX) / CHILDREN_PER_STEP)
    }

    /// Charges for putting values of `packed_len` bytes into a reply.
    ///
    /// # Errors
    /// The budget is spent.
    #[inline]
    pub fn charge_reply(&mut self, packed_len: usize) -> Result<(), PathError> {
        self.charge(packed_len / 2)
    }

    /// Charges for comparing two values.
    ///
    /// # Errors
    /// The budget is spent.
    pub fn charge_comparison(&mut self, one: Node<'_>, other: Node<'_>) -> Result<(), PathError> {
        let bytes = one.packed_len().min(other.packed_len());
        self.charge(match one.content() {
            Content::Array(_) | Content::Object(_) => bytes,
            _ => 1 + bytes / 128,
        })
    }

    #[inline]
    fn count_match(&mut self) -> Result<(), PathError> {
        self.matches += 1;
        match self.matches <= JSON_MATCHES_MAX {
            true => Ok(()),
            false => Err(PathError::TooManyMatches),
        }
    }
}

/// A selected value, with its location.
#[derive(Clone)]
pub struct Located<'d> {
    pub node: Node<'d>,
    pub location: Vec<u32>,
}

/// What a path that selects nothing says about the value that it would create.
pub enum MissingTarget<'p> {
    /// The member with this name, in the object that [`Path::locate_parent`] finds.
    Member(&'p [u8]),
    Element,
    /// The path could select several values.
    Indefinite,
}

impl<'p> Path<'p> {
    /// The default path of commands, `.`.
    pub const LEGACY_ROOT: Path<'static> = Path {
        segments: Vec::new(),
        is_legacy: true,
    };

    /// # Errors
    /// The path is malformed, too long or too deeply nested.
    #[inline]
    pub fn parse(text: &'p [u8]) -> Result<Path<'p>, PathError> {
        parse::parse(text)
    }

    /// Whether commands reply with one result instead of an array.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// The selected values, in the order of RFC 9535. A value may be selected more than once.
    ///
    /// # Errors
    /// The budget is spent, or a regular expression is refused.
    #[inline]
    pub fn select<'d>(
        &self,
        root: Node<'d>,
        budget: &mut Budget,
    ) -> Result<Vec<Node<'d>>, PathError> {
        let mut nodes = Vec::new();
        let mut walk = Walk::new(root, budget);
        walk.follow(&self.segments, root, None, &mut |budget, node, _| {
            nodes.push(node);
            budget.count_match()
        })?;
        Ok(nodes)
    }

    /// Like [`Path::select`], for a command that edits the values.
    ///
    /// # Errors
    /// As for [`Path::select`].
    #[inline]
    pub fn locate<'d>(
        &self,
        root: Node<'d>,
        budget: &mut Budget,
    ) -> Result<Vec<Located<'d>>, PathError> {
        locate(&self.segments, root, budget)
    }

    pub fn missing_target(&self) -> MissingTarget<'_> {
        match self.segments.last().map(|last| &last.selector) {
            _ if !is_definite(&self.segments) => MissingTarget::Indefinite,
            Some(Selector::Name(name)) => MissingTarget::Member(name),
            _ => MissingTarget::Element,
        }
    }

    /// What the path selects without its last segment.
    ///
    /// # Errors
    /// As for [`Path::select`].
    pub fn locate_parent<'d>(
        &self,
        root: Node<'d>,
        budget: &mut Budget,
    ) -> Result<Option<Located<'d>>, PathError> {
        let segments = self.segments.split_last().map_or(&[][..], |(_, rest)| rest);
        Ok(locate(segments, root, budget)?.pop())
    }
}

/// Whether the segments select at most one value, whatever the document.
fn is_definite(segments: &[Segment<'_>]) -> bool {
    segments.iter().all(|segment| {
        !segment.is_recursive && matches!(segment.selector, Selector::Name(_) | Selector::Index(_))
    })
}

fn locate<'d>(
    segments: &[Segment<'_>],
    root: Node<'d>,
    budget: &mut Budget,
) -> Result<Vec<Located<'d>>, PathError> {
    let mut found = Vec::new();
    let mut walk = Walk::new(root, budget);
    walk.follow(segments, root, None, &mut |budget, node, trail| {
        let (location, steps) = Trail::resolve(trail);
        budget.steps_max += JSON_STEPS_PER_EDIT.min(steps as u64);
        budget.charge(steps)?;
        found.push(Located { node, location });
        budget.count_match()
    })?;
    Ok(found)
}
