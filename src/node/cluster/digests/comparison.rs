//! The leader's comparison of the members' samples.

use super::sample::{DigestSample, Mark};

/// What a member with data has reported.
pub struct MemberDigests {
    /// Its display name.
    pub name: String,
    pub is_voter: bool,
    pub mark: Option<Mark>,
    /// In log order.
    pub samples: Vec<DigestSample>,
}

/// The numbers of members with data, including any that have not reported.
#[derive(Clone, Copy)]
pub(super) struct DataMembers {
    pub voters: usize,
    pub all: usize,
}

/// The result for one sample.
pub(super) struct Comparison {
    /// The sample that a majority of the voters with data has.
    pub confirmed: Option<DigestSample>,
    /// Whether at least two members took part, and all have this sample.
    pub is_unanimous: bool,
    /// Each member's digest, if two differ.
    pub mismatch: Option<String>,
}

/// Compares the digests of the slice of `sample` at its log index. A marked member is known to differ, and takes no part.
/// `voters` counts those with data, including any that have not reported.
pub(super) fn compare(
    sample: &DigestSample,
    members: &[MemberDigests],
    voters: usize,
) -> Comparison {
    let unmarked = members.iter().filter(|member| member.mark.is_none());
    let found = Vec::from_iter(unmarked.clone().filter_map(|member| {
        let position = member
            .samples
            .binary_search_by_key(&sample.index, |own| own.index)
            .ok()?;
        Some((member, member.samples[position])).filter(|(_, own)| own.is_comparable(sample))
    }));
    let votes = |candidate: &DigestSample| {
        let agreeing = found.iter().filter(|(_, own)| own == candidate);
        agreeing.filter(|(member, _)| member.is_voter).count()
    };
    let are_equal = found.iter().all(|(_, own)| *own == found[0].1);
    let describe = || {
        let digests = found
            .iter()
            .map(|(member, own)| format!("{} on {}", own.digest, member.name));
        format!(
            "at index {}: {}",
            sample.index,
            Vec::from_iter(digests).join(", ")
        )
    };
    Comparison {
        confirmed: found
            .iter()
            .map(|(_, own)| *own)
            .find(|own| 2 * votes(own) > voters),
        is_unanimous: are_equal && found.len() >= 2 && found.len() == unmarked.count(),
        mismatch: (!are_equal).then(describe),
    }
}

/// Whether most voters are marked, or most members against a lone voter, whose digests nobody has confirmed. A member
/// that has not reported does not end that, or stopping it would turn a false alarm into a quarantine.
pub(super) fn are_marks_void(
    members: &[MemberDigests],
    counts: DataMembers,
    were_void: bool,
) -> bool {
    let is_majority_marked = |total: usize, is_counted: fn(&&MemberDigests) -> bool| {
        let reported = members.iter().filter(is_counted);
        let absent = match were_void {
            true => total.saturating_sub(reported.clone().count()),
            false => 0,
        };
        reported.filter(|member| member.mark.is_some()).count() + absent > total / 2
    };
    members.iter().any(|member| member.mark.is_some())
        && (is_majority_marked(counts.voters, |member| member.is_voter)
            || counts.voters == 1 && is_majority_marked(counts.all, |_| true))
}

/// Names the marked members and the others. `None` if none is marked.
pub(super) fn describe_marks(members: &[MemberDigests]) -> Option<String> {
    let marks = members
        .iter()
        .filter_map(|member| Some(member.mark?.describe(&member.name)));
    let mut text = marks.reduce(|text, next| format!("{text}; {next}"))?;
    let unmarked = members.iter().filter(|member| member.mark.is_none());
    let names = Vec::from_iter(unmarked.map(|member| &member.name[..]));
    if !names.is_empty() {
        text += &format!("; no difference on {}", names.join(", "));
    }
    Some(text)
}
