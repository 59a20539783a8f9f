//! The problems that nodes report of their own work: steps without progress, and broken links.

use super::problem::{Kind, Problem};
use super::survey::NodeInfo;

/// A step that requests depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Script,
    Commit,
    /// The end of a slot move, during which no group serves the slots.
    Handover,
    ReadIndex,
    Apply,
}

impl Step {
    /// Causes precede their consequences.
    pub const ALL: [Step; 5] = [
        Step::Script,
        Step::Commit,
        Step::Handover,
        Step::ReadIndex,
        Step::Apply,
    ];

    /// The name in `INFO`.
    pub fn name(self) -> &'static str {
        match self {
            Step::Script => "script",
            Step::Commit => "commit",
            Step::Handover => "handover",
            Step::ReadIndex => "read_index",
            Step::Apply => "apply",
        }
    }
}

fn problem_of(address: &str, kind: Kind, message: String) -> Problem {
    Problem {
        member: Some(address.into()),
        ..Problem::new(kind, message)
    }
}

/// The first step that is stalled on `node`. One that only a later release knows is reported by its name.
pub(super) fn stalled_step(node: &NodeInfo, address: &str) -> Option<Problem> {
    let (name, ms) = node.list("node_outage").next()?.split_once(' ')?;
    let (kind, what) = match Step::ALL.into_iter().find(|step| step.name() == name) {
        Some(Step::Script) => (Kind::SCRIPT_BUSY, "scripts have kept it busy"),
        Some(Step::Commit) => (Kind::COMMITS_STALLED, "a write has waited for its commit"),
        Some(Step::Handover) => (
            Kind::MOVE_STALLED,
            "the slots of its move have waited for their handover",
        ),
        Some(Step::ReadIndex) => (
            Kind::MEMBER_STALLED,
            "the leader has not answered its requests",
        ),
        Some(Step::Apply) => (
            Kind::MEMBER_STALLED,
            "a committed entry has not been applied",
        ),
        None => (Kind::MEMBER_STALLED, name),
    };
    let seconds = ms.parse().unwrap_or(0u64) / 1000;
    Some(problem_of(
        address,
        kind,
        format!("{address}: {what} for {seconds} s"),
    ))
}

pub(super) fn broken_links<'a>(
    node: &'a NodeInfo,
    address: &'a str,
) -> impl Iterator<Item = Problem> + 'a {
    let describe = move |fault| format!("broken link from {address} to {fault}");
    node.list("node_link_fault")
        .map(move |fault| problem_of(address, Kind::LINK_BROKEN, describe(fault)))
}

/// Set if `node` does not know the leader of `group`.
pub(super) fn unreachable_group(node: &NodeInfo, group: u16) -> Option<Problem> {
    let mut unreachable = node.text("node_unreachable_groups").split(' ');
    unreachable.find(|id| id.parse() == Ok(group))?;
    let member = node
        .members()
        .find(|member| member.get("id") == node.id())?;
    let address = super::survey::client_address(member.get("address"));
    let message = format!("{address} cannot reach group {group}, and does not serve its slots");
    Some(problem_of(address, Kind::GROUP_UNREACHABLE, message).in_group(node.group_id()))
}
