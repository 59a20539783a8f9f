//! Applies a path's segments to a document.

use std::ops::Range;

use crate::base::limits::JSON_DEPTH_MAX;
use crate::data::value::json::{Content, Node};

use super::pattern::PatternCache;
use super::{Budget, PathError, Segment, Selector};

/// The deepest recursion of a walk. A query from the root within a filter starts a new descent, so the depth of the
/// document does not bound it.
const RECURSION_MAX: usize = 2 * JSON_DEPTH_MAX + 16;

/// What each level of a location costs an edit. In a container of up to [`SCANNED_BYTES_MAX`], the children before it
/// count too.
const LEVEL_STEPS: usize = 4;
const SCANNED_BYTES_MAX: usize = 4096;

/// A child's name costs a step for this many bytes, since an edit may copy it.
const NAME_BYTES_PER_STEP: usize = 128;

const REVERSED_BLOCK_LEN: usize = 1024;

/// The location of a value, as a list on the stack from its own position up to the root.
pub(super) struct Trail<'t> {
    container: Node<'t>,
    position: u32,
    parent: Option<&'t Trail<'t>>,
}

impl Trail<'_> {
    /// The location, and the steps that an edit takes to reach it.
    pub fn resolve(trail: Option<&Trail<'_>>) -> (Vec<u32>, usize) {
        let (mut location, mut steps) = (Vec::new(), 0);
        for level in std::iter::successors(trail, |trail| trail.parent) {
            let is_scanned = level.container.packed_len() <= SCANNED_BYTES_MAX;
            steps += LEVEL_STEPS + usize::from(is_scanned) * level.position as usize / 8;
            location.push(level.position);
        }
        location.reverse();
        (location, steps)
    }
}

/// Receives each selected value.
type Visit<'v, 'd> =
    dyn FnMut(&mut Budget, Node<'d>, Option<&Trail<'_>>) -> Result<(), PathError> + 'v;

/// Receives each child that a selector picks, with its position.
type Pick<'v, 'w, 'd> = dyn FnMut(&mut Walk<'w, 'd>, usize, Node<'d>) -> Result<(), PathError> + 'v;

/// One evaluation of a path.
pub(super) struct Walk<'w, 'd> {
    pub root: Node<'d>,
    pub budget: &'w mut Budget,
    pub patterns: PatternCache,
    recursion: usize,
}

impl<'w, 'd> Walk<'w, 'd> {
    #[inline]
    pub fn new(root: Node<'d>, budget: &'w mut Budget) -> Self {
        Walk {
            root,
            budget,
            patterns: PatternCache::default(),
            recursion: 0,
        }
    }

    /// Visits what `segments` select from `node`.
    pub fn follow(
        &mut self,
        segments: &[Segment<'_>],
        node: Node<'d>,
        trail: Option<&Trail<'_>>,
        visit: &mut Visit<'_, 'd>,
    ) -> Result<(), PathError> {
        self.budget.charge(1)?;
        let Some((segment, rest)) = segments.split_first() else {
            return visit(self.budget, node, trail);
        };
        let content = node.content();
        if !matches!(content, Content::Array(_) | Content::Object(_)) {
            return Ok(());
        }
        if self.recursion == RECURSION_MAX {
            return Err(PathError::TooManySteps);
        }
        self.recursion += 1;
        let below = |position: usize| Trail {
            container: node,
            position: position as u32,
            parent: trail,
        };
        let pick: &mut Pick<'_, 'w, 'd> =
            &mut |walk, position, child| walk.follow(rest, child, Some(&below(position)), visit);
        self.pick_children(&segment.selector, (node, content), pick)?;
        if segment.is_recursive {
            for (position, (_, child)) in node.children().enumerate() {
                self.follow(segments, child, Some(&below(position)), visit)?;
            }
        }
        self.recursion -= 1;
        Ok(())
    }

    fn pick_children(
        &mut self,
        selector: &Selector<'_>,
        (node, content): (Node<'d>, Content<'d>),
        pick: &mut Pick<'_, 'w, 'd>,
    ) -> Result<(), PathError> {
        match (selector, content) {
            (Selector::Name(name), Content::Object(len)) => {
                self.budget.charge_lookup(len + name.len() / 16)?;
                if let Some((position, member)) = node.member(name) {
                    pick(self, position, member)?;
                }
            }
            (Selector::Index(index), Content::Array(len)) => {
                let position = usize::try_from(from_start(*index, len)).unwrap_or(len);
                self.budget.charge_lookup(position.min(len))?;
                if let Some(element) = node.child(position) {
                    pick(self, position, element)?;
                }
            }
            (Selector::Slice { start, end, step }, Content::Array(len)) => {
                self.pick_slice((*start, *end, *step), (node, len), pick)?;
            }
            (Selector::Wildcard, _) => {
                for (position, (name, child)) in node.children().enumerate() {
                    self.budget.charge(name.len() / NAME_BYTES_PER_STEP)?;
                    pick(self, position, child)?;
                }
            }
            (Selector::Filter(condition), _) => {
                self.budget.charge(1)?;
                for (position, (name, child)) in node.children().enumerate() {
                    if self.holds(condition, child)? {
                        self.budget.charge(name.len() / NAME_BYTES_PER_STEP)?;
                        pick(self, position, child)?;
                    }
                }
            }
            (Selector::Union(selectors), _) => {
                self.budget.charge(selectors.len())?;
                for selector in selectors {
                    self.pick_children(selector, (node, content), pick)?;
                }
            }
            (Selector::Name(_) | Selector::Index(_) | Selector::Slice { .. }, _) => {}
        }
        Ok(())
    }

    fn pick_slice(
        &mut self,
        (start, end, step): (Option<i64>, Option<i64>, i64),
        (array, len): (Node<'d>, usize),
        pick: &mut Pick<'_, 'w, 'd>,
    ) -> Result<(), PathError> {
        // With a negative step, `start` is the last position in the range and `end` the one before it.
        let bound = |index: Option<i64>, default: usize| {
            index.map_or(default, |index| {
                let position = from_start(index, len).saturating_add((step < 0).into());
                position.clamp(0, len as i64) as usize
            })
        };
        let range = match step {
            0 => return Ok(()),
            1.. => bound(start, 0)..bound(end, len),
            ..0 => bound(end, 0)..bound(start, len),
        };
        self.budget.charge_lookup(range.start)?;
        self.budget.charge(range.len())?;
        let stride = step.unsigned_abs() as usize;
        let elements = |range: Range<usize>| {
            let children = array.children_from(range.start);
            range.zip(children.map(|(_, child)| child))
        };
        let mut pick = |(position, element)| pick(self, position, element);
        if step > 0 {
            return elements(range).step_by(stride).try_for_each(pick);
        }
        // Children can only be read forwards, so they are reversed a block at a time.
        for block_start in range.clone().step_by(REVERSED_BLOCK_LEN).rev() {
            let block = elements(block_start..range.end.min(block_start + REVERSED_BLOCK_LEN));
            let is_picked = |(position, _): &(usize, _)| (range.end - 1 - position) % stride == 0;
            let picked = Vec::from_iter(block.filter(is_picked));
            picked.into_iter().rev().try_for_each(&mut pick)?;
        }
        Ok(())
    }
}

/// Resolves an index that counts from the end if it is negative. The result may be out of range.
fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}
