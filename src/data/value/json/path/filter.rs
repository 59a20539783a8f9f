//! The conditions of filter selectors.

use std::cmp::Ordering;

use crate::base::limits::JSON_MATCHES_MAX;
use crate::data::value::json::{Content, Node, Number, packed};

use super::pattern::PatternSyntax;
use super::select::Walk;
use super::{PathError, Segment};

pub(super) enum Condition<'p> {
    Any(Vec<Condition<'p>>),
    All(Vec<Condition<'p>>),
    Not(Box<Condition<'p>>),
    Exists(Query<'p>),
    Compare(Operand<'p>, Comparison, Operand<'p>),
    /// The first operand is a string that matches the second.
    Matches(Operand<'p>, PatternSyntax, Operand<'p>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

pub(super) struct Query<'p> {
    /// Whether it starts at the root (`$`) instead of the value under test (`@`).
    pub is_absolute: bool,
    pub segments: Vec<Segment<'p>>,
}

pub(super) enum Operand<'p> {
    /// A value in the packed encoding.
    Literal(Vec<u8>),
    Query(Query<'p>),
    Length(Box<Operand<'p>>),
    Count(Query<'p>),
    Value(Query<'p>),
}

/// What an operand evaluates to.
enum Values<'v> {
    Nothing,
    One(Node<'v>),
    Several(Vec<Node<'v>>),
    /// A function's result, in the packed encoding.
    Computed(Vec<u8>),
}

impl<'v> Values<'v> {
    fn from_count(count: usize) -> Values<'v> {
        let mut value = Vec::new();
        packed::put_number(Number::Integer(count as i64), &mut value);
        Values::Computed(value)
    }

    fn push(&mut self, node: Node<'v>) {
        match self {
            Values::One(first) => *self = Values::Several(vec![*first, node]),
            Values::Several(nodes) => nodes.push(node),
            _ => *self = Values::One(node),
        }
    }

    fn only(&self) -> Option<Node<'_>> {
        match self {
            Values::One(node) => Some(*node),
            Values::Computed(value) => Some(Node::from_packed(value)),
            Values::Nothing | Values::Several(_) => None,
        }
    }

    fn iter(&self) -> impl Iterator<Item = Node<'_>> {
        let several = match self {
            Values::Several(nodes) => &nodes[..],
            _ => &[],
        };
        self.only().into_iter().chain(several.iter().copied())
    }
}

impl<'d> Walk<'_, 'd> {
    /// Whether `current` satisfies the condition.
    pub fn holds(
        &mut self,
        condition: &Condition<'_>,
        current: Node<'d>,
    ) -> Result<bool, PathError> {
        self.budget.charge(1)?;
        match condition {
            Condition::Any(conditions) | Condition::All(conditions) => {
                let deciding = matches!(condition, Condition::Any(_));
                for condition in conditions {
                    if self.holds(condition, current)? == deciding {
                        return Ok(deciding);
                    }
                }
                Ok(!deciding)
            }
            Condition::Not(condition) => Ok(!self.holds(condition, current)?),
            Condition::Exists(query) => Ok(self.count(query, current)? > 0),
            Condition::Compare(left, comparison, right) => {
                let (left, right) = (
                    self.evaluate(left, current)?,
                    self.evaluate(right, current)?,
                );
                match (&left, &right) {
                    (Values::Nothing, Values::Nothing) => {
                        Ok(comparison.accepts(Some(Ordering::Equal)))
                    }
                    (Values::Nothing, _) | (_, Values::Nothing) => Ok(comparison.accepts(None)),
                    _ => self.any_pair(&left, &right, |walk, left, right| {
                        walk.budget.charge_comparison(left, right)?;
                        Ok(comparison.accepts(compare(left, right)))
                    }),
                }
            }
            Condition::Matches(subject, syntax, pattern) => {
                let is_literal = matches!(pattern, Operand::Literal(_));
                let subjects = self.evaluate(subject, current)?;
                let patterns = self.evaluate(pattern, current)?;
                self.any_pair(&subjects, &patterns, |walk, subject, pattern| {
                    walk.budget.charge(1)?;
                    let (Content::String(subject), Content::String(pattern)) =
                        (subject.content(), pattern.content())
                    else {
                        return Ok(false);
                    };
                    // A malformed pattern in the document matches nothing.
                    match walk.patterns.get(pattern, *syntax, walk.budget)? {
                        Some(pattern) => pattern.is_match(subject, walk.budget),
                        None if is_literal => Err(PathError::Pattern),
                        None => Ok(false),
                    }
                })
            }
        }
    }

    fn any_pair(
        &mut self,
        left: &Values<'_>,
        right: &Values<'_>,
        test: impl Fn(&mut Self, Node<'_>, Node<'_>) -> Result<bool, PathError>,
    ) -> Result<bool, PathError> {
        for left in left.iter() {
            for right in right.iter() {
                if test(self, left, right)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn start_of(&self, query: &Query<'_>, current: Node<'d>) -> Node<'d> {
        if query.is_absolute {
            self.root
        } else {
            current
        }
    }

    fn count(&mut self, query: &Query<'_>, current: Node<'d>) -> Result<usize, PathError> {
        let (start, mut count) = (self.start_of(query, current), 0);
        self.follow(&query.segments, start, None, &mut |_, _, _| {
            count += 1;
            Ok(())
        })?;
        Ok(count)
    }

    fn collect(&mut self, query: &Query<'_>, current: Node<'d>) -> Result<Values<'d>, PathError> {
        let (start, mut values) = (self.start_of(query, current), Values::Nothing);
        self.follow(&query.segments, start, None, &mut |_, node, _| {
            values.push(node);
            match &values {
                Values::Several(nodes) if nodes.len() > JSON_MATCHES_MAX => {
                    Err(PathError::TooManyMatches)
                }
                _ => Ok(()),
            }
        })?;
        Ok(values)
    }

    fn evaluate<'v>(
        &mut self,
        operand: &'v Operand<'_>,
        current: Node<'d>,
    ) -> Result<Values<'v>, PathError>
    where
        'd: 'v,
    {
        Ok(match operand {
            Operand::Literal(value) => Values::One(Node::from_packed(value)),
            Operand::Query(query) => self.collect(query, current)?,
            Operand::Count(query) => Values::from_count(self.count(query, current)?),
            Operand::Value(query) => match self.collect(query, current)? {
                Values::Several(_) => Values::Nothing,
                values => values,
            },
            Operand::Length(operand) => {
                let values = self.evaluate(operand, current)?;
                match values.only().map(Node::content) {
                    Some(Content::Array(len) | Content::Object(len)) => Values::from_count(len),
                    Some(Content::String(string)) => {
                        self.budget.charge(string.len() / 32)?;
                        let first_bytes = string.iter().filter(|byte| *byte & 0xC0 != 0x80);
                        Values::from_count(first_bytes.count())
                    }
                    _ => Values::Nothing,
                }
            }
        })
    }
}

/// Only numbers and strings have an order. Other values are equal or incomparable.
fn compare(left: Node<'_>, right: Node<'_>) -> Option<Ordering> {
    match (left.content(), right.content()) {
        (Content::Number(left), Content::Number(right)) => Some(left.compare(right)),
        (Content::String(left), Content::String(right)) => Some(left.cmp(right)),
        _ => left
            .equals_by(right, |left, right| left.compare(right).is_eq())
            .then_some(Ordering::Equal),
    }
}

impl Comparison {
    fn accepts(self, ordering: Option<Ordering>) -> bool {
        match self {
            Comparison::Equal => ordering.is_some_and(Ordering::is_eq),
            Comparison::NotEqual => ordering.is_none_or(Ordering::is_ne),
            Comparison::Less => ordering.is_some_and(Ordering::is_lt),
            Comparison::LessOrEqual => ordering.is_some_and(Ordering::is_le),
            Comparison::Greater => ordering.is_some_and(Ordering::is_gt),
            Comparison::GreaterOrEqual => ordering.is_some_and(Ordering::is_ge),
        }
    }
}
