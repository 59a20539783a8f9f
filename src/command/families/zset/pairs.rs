//! Builds replies that list members, with or without their scores.

use std::borrow::Cow;

use crate::net::resp::Reply;

/// Builds an array of members. With scores, each member is followed by its score in RESP2, and is nested in a
/// `[member, score]` pair in RESP3.
pub(super) struct MembersReplyBuilder<'k> {
    with_scores: bool,
    nests_pairs: bool,
    replies: Vec<Reply<'k>>,
}

impl<'k> MembersReplyBuilder<'k> {
    pub(super) fn new(with_scores: bool, resp3: bool, len: usize) -> Self {
        let per_member = if with_scores && !resp3 { 2 } else { 1 };
        MembersReplyBuilder {
            with_scores,
            nests_pairs: resp3,
            replies: Vec::with_capacity(per_member * len),
        }
    }

    #[inline]
    pub(super) fn push(&mut self, member: impl Into<Cow<'k, [u8]>>, score: f64) {
        let member = Reply::Bulk(member.into());
        if !self.with_scores {
            self.replies.push(member);
        } else if self.nests_pairs {
            let pair = vec![member, Reply::Double(score)];
            self.replies.push(Reply::Array(pair));
        } else {
            self.replies.push(member);
            self.replies.push(Reply::Double(score));
        }
    }

    pub(super) fn finish(self) -> Reply<'k> {
        Reply::Array(self.replies)
    }
}
