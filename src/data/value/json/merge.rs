//! JSON Merge Patch (RFC 7396).

use super::packed::{self, Header};
use super::{Content, Edit, Items, Located, Node};

/// Passes `visit` the edits that merge `patch` into `target`, each with the value that it changes. Their locations hold
/// if they are applied in this order. O(size of the patch).
///
/// # Errors
/// The first error of `visit`.
pub fn merge_edits<'d, E>(
    target: Located<'d>,
    patch: Node<'_>,
    visit: &mut impl FnMut(Located<'d>, Edit<'static>) -> Result<(), E>,
) -> Result<(), E> {
    let (Content::Object(len), Content::Object(_)) = (target.node.content(), patch.content())
    else {
        return visit(target, Edit::Replace(without_nulls(patch).into()));
    };
    let (mut added, mut removed) = (Items::default(), Vec::new());
    for (name, value) in patch.children() {
        match (target.node.member(name), value.content()) {
            (None, Content::Null) => {}
            (None, _) => added.push_member(name, &without_nulls(value)),
            (Some((position, _)), Content::Null) => removed.push(position),
            (Some((position, node)), _) => {
                let location = [&target.location[..], &[position as u32]].concat();
                merge_edits(Located { node, location }, value, visit)?;
            }
        }
    }
    if added.count > 0 {
        visit(target.clone(), Edit::Splice(len..len, added))?;
    }
    removed.sort_unstable();
    let mut from_last = removed.into_iter().rev();
    from_last.try_for_each(|position| visit(target.clone(), Edit::remove(position..position + 1)))
}

/// The result of merging `patch` into nothing.
fn without_nulls(patch: Node<'_>) -> Vec<u8> {
    if !matches!(patch.content(), Content::Object(_)) {
        return patch.to_packed();
    }
    let (mut out, mut header) = (Vec::new(), Header::empty(true));
    for (name, value) in patch.children() {
        if value.content() != Content::Null {
            packed::put_name(name, &mut out);
            out.append(&mut without_nulls(value));
            header.count += 1;
        }
    }
    header.content_bytes = out.len();
    header.replace(&mut out, 0, 0);
    out
}
