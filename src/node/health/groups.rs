//! Evaluates a cluster with several Raft groups: each group like a cluster of its own, and then what spans groups.

use crate::base::slot_set::SlotSet;

use super::backup;
use super::member::Member;
use super::outages;
use super::problem::{Kind, Problem};
use super::report::Report;
use super::survey::{InfoRecord, NodeInfo, ProbeError, Survey};

pub struct GroupStatus {
    pub id: u16,
    pub slots: SlotSet,
    /// The `cluster_moveN` field of the group's outgoing move.
    pub outgoing_move: Option<String>,
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
    pub report: Report,
}

/// The slots and catalog (users, functions, scripts and settings) that a group reports for itself. Each group reports
/// independently, so two groups can claim the same slot, which one node's slot map would never show.
pub struct GroupClaim {
    slots: SlotSet,
    /// A split of this group has been neither committed nor aborted yet.
    is_split_undecided: bool,
    /// That, or the bootstrap has yet to split the group.
    pub(super) is_splitting: bool,
    catalog_digest: String,
}

impl GroupClaim {
    pub(super) fn from_node(node: &NodeInfo) -> Option<GroupClaim> {
        let is_split_undecided = node.is_set("cluster_split_undecided");
        Some(GroupClaim {
            slots: node.field("cluster_owned_slots")?.parse().ok()?,
            is_split_undecided,
            is_splitting: is_split_undecided || node.is_set("cluster_forming"),
            catalog_digest: node.text("cluster_catalog_digest").into(),
        })
    }
}

/// Extends the report on the seed's group to the whole cluster.
pub(super) fn add_groups(report: &mut Report, survey: &Survey, lag_max: u64) {
    for (id, line) in survey.seed.groups() {
        let mut moves = survey.seed.list("cluster_move");
        report.groups.push(GroupStatus {
            id,
            slots: line
                .get("slots")
                .parse()
                .unwrap_or_else(|_| SlotSet::empty()),
            outgoing_move: moves
                .find(|one| InfoRecord(one).get("source") == line.get("id"))
                .map(String::from),
            keys: line.get("keys").parse().ok(),
            bytes: line.get("bytes").parse().ok(),
            report: Report::of_group(survey, id, lag_max)
                .unwrap_or_else(|| report_from_seed_view(survey, id, line)),
        });
    }
    summarize(report, survey.seed.is_set("cluster_forming"));
    let own = report
        .groups
        .iter()
        .find(|group| group.id == survey.seed.group_id());
    report.backup = own.and_then(|group| group.report.backup.clone());
    // A group without a leader has a problem of its own.
    for target in report
        .groups
        .iter()
        .filter(|group| group.report.leader.is_some())
    {
        let nodes = report
            .groups
            .iter()
            .flat_map(|group| survey.responders(group.id));
        report
            .problems
            .extend(nodes.filter_map(|node| outages::unreachable_group(node, target.id)));
    }
}

/// Collects the groups' problems, notes and events, and adds the problems that span groups.
fn summarize(report: &mut Report, is_forming: bool) {
    let Report {
        problems,
        notes,
        events,
        groups,
        ..
    } = report;
    (*problems, *notes, *events) = Default::default();
    for GroupStatus { id, report, .. } in groups.iter_mut() {
        problems.extend(
            report
                .problems
                .iter()
                .map(|problem| problem.clone().in_group(*id)),
        );
        notes.extend(
            report
                .notes
                .iter()
                .map(|note| format!("group {id}: {note}")),
        );
        events.append(&mut report.events);
    }
    match is_forming {
        true => problems.push(Problem::new(
            Kind::FORMING,
            "the cluster is still forming its groups",
        )),
        false => problems.extend(coverage_problems(groups)),
    }
    problems.extend(catalog_problems(groups));
    problems.extend(move_problems(groups));
    problems.extend(archive_problems(groups));
    problems.extend(backup::match_groups(groups));
}

impl GroupStatus {
    /// The slots and catalog that the group reports for itself. `None` if it has no leader, because the report may then
    /// be stale.
    fn claim_if_has_leader(&self) -> Option<&GroupClaim> {
        self.report.leader.as_ref().and(self.report.claim.as_ref())
    }

    /// The slots that the group serves: according to its leader, or else to the seed's slot map.
    fn served_slots(&self) -> &SlotSet {
        self.claim_if_has_leader()
            .map_or(&self.slots, |claim| &claim.slots)
    }
}

/// Describes the slot ranges that have two owners or none, and any undecided split.
fn coverage_problems(groups: &[GroupStatus]) -> Vec<Problem> {
    // The groups are asked at different times, so a move's slots may appear in both, or in neither.
    let slots_of_move = |line: &String| InfoRecord(line).get("slots").parse::<SlotSet>().ok();
    let moving = groups
        .iter()
        .filter_map(|group| slots_of_move(group.outgoing_move.as_ref()?));
    let moving = moving.fold(SlotSet::empty(), |all, slots| all.union(&slots));
    let (mut found, mut unserved) = (Vec::new(), SlotSet::all().difference(&moving));
    for (index, group) in groups.iter().enumerate() {
        unserved = unserved.difference(group.served_slots());
        for other in &groups[..index] {
            for range in other
                .served_slots()
                .intersection(group.served_slots())
                .difference(&moving)
                .ranges()
            {
                found.push((
                    range.start,
                    Problem::new(
                        Kind::SLOTS_CONFLICT,
                        format!(
                            "groups {} and {} both serve slots {range}",
                            other.id, group.id
                        ),
                    ),
                ));
            }
        }
    }
    found.extend(unserved.ranges().map(|range| {
        (
            range.start,
            Problem::new(
                Kind::SLOTS_UNSERVED,
                format!("no group is known to serve slots {range}"),
            ),
        )
    }));
    found.sort_by_key(|(slot, _)| *slot);
    let mut problems = Vec::from_iter(found.into_iter().map(|(_, problem)| problem));
    let undecided = groups.iter().find(|group| {
        group
            .claim_if_has_leader()
            .is_some_and(|claim| claim.is_split_undecided)
    });
    problems.extend(undecided.map(|group| {
        Problem::new(Kind::SPLIT_UNDECIDED, "a split waits for the new group").in_group(group.id)
    }));
    problems
}

/// A restore needs the archives of all groups.
fn archive_problems(groups: &[GroupStatus]) -> Vec<Problem> {
    let is_used = groups.iter().any(|group| group.report.archive.is_some());
    let lacking = groups
        .iter()
        .filter(|group| is_used && group.report.archive.is_none() && group.report.claim.is_some());
    lacking
        .map(|group| {
            Problem::new(
                Kind::ARCHIVE_MISSING,
                "no node that answered has archive-dir",
            )
            .in_group(group.id)
        })
        .collect()
}

fn move_problems(groups: &[GroupStatus]) -> Vec<Problem> {
    let moves = groups
        .iter()
        .filter_map(|group| group.outgoing_move.as_deref())
        .map(InfoRecord);
    let problem = |one: InfoRecord<'_>| {
        Problem::new(
            Kind::MOVE_DIVERGED,
            format!(
                "move {}: the digests differ, so group {} keeps its copy",
                one.get("id"),
                one.get("source")
            ),
        )
    };
    moves
        .filter(|one| one.get("phase") == "diverged")
        .map(problem)
        .collect()
}

/// Describes the groups whose shared catalog differs from the first group's.
fn catalog_problems(groups: &[GroupStatus]) -> Vec<Problem> {
    let first = groups
        .iter()
        .find(|group| group.id == 0)
        .and_then(GroupStatus::claim_if_has_leader);
    let differs = |group: &&GroupStatus| {
        first
            .zip(group.claim_if_has_leader())
            .is_some_and(|(first, claim)| claim.catalog_digest != first.catalog_digest)
    };
    let problem = |group: &GroupStatus| {
        let message = "its users, functions, scripts or settings differ from group 0's";
        Problem::new(Kind::CATALOG_DIFFERS, message).in_group(group.id)
    };
    groups.iter().filter(differs).map(problem).collect()
}

/// Builds the report on a group from the seed's view, when none of its members has responded.
fn report_from_seed_view(survey: &Survey, id: u16, line: InfoRecord<'_>) -> Report {
    let mut report = Report::default();
    let addresses = survey.addresses(id);
    // The seed's gossip about a leader stays valid for some seconds.
    let are_all_silent =
        !addresses.is_empty() && addresses.keys().all(|address| survey.is_silent(address));
    match line.get("state") {
        "ok" if !are_all_silent => report.leader = Some(line.get("leader").into()),
        _ => {
            let message = "no member answers, and no leader is known: its slots are not served";
            // The group may be healthy behind a partition, and a forced recovery would then lose its writes.
            let kind = Kind {
                next_step: "Run quorate status on one of its nodes. Start them, or restore the network to them.",
                ..Kind::NO_QUORUM
            };
            report.problems.push(Problem::new(kind, message));
        }
    }
    let errors = addresses
        .into_keys()
        .filter_map(|address| Some((address, survey.result(address, None)?.err()?)));
    let errors = Vec::from_iter(errors);
    let is_running = |error: &ProbeError| !matches!(error, ProbeError::Unreachable(_));
    // If the group has a leader and a tool reaches none of it, the fault may be on the tool's side.
    let is_conclusive =
        report.leader.is_none() || errors.iter().any(|(_, error)| is_running(error));
    for (address, error) in errors {
        let member = Member {
            address: address.into(),
            reachable: is_conclusive.then(|| is_running(&error)),
            ..Member::default()
        };
        if is_conclusive {
            report
                .problems
                .extend(member.problems(None, None, report.leader.is_some(), u64::MAX));
        }
        report.notes.push(format!("cannot ask {}", error.message()));
        report.members.push(member);
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::health::Health;

    /// A group with a leader that claims `slots`, whatever the seed's slot map says.
    fn group_with_claim(slots: &str, catalog_digest: &str) -> GroupStatus {
        let slots = slots.parse::<SlotSet>().unwrap();
        let claim = GroupClaim {
            slots: slots.clone(),
            is_split_undecided: false,
            is_splitting: false,
            catalog_digest: catalog_digest.into(),
        };
        GroupStatus {
            id: slots.first().unwrap(),
            slots,
            outgoing_move: None,
            keys: None,
            bytes: None,
            report: Report {
                leader: Some("a:1".into()),
                claim: Some(claim),
                ..Report::default()
            },
        }
    }

    fn summarize_groups(groups: Vec<GroupStatus>) -> (Health, Vec<String>) {
        let mut report = Report {
            groups,
            ..Report::default()
        };
        summarize(&mut report, false);
        (
            report.health(),
            report
                .problems
                .into_iter()
                .map(|problem| problem.message)
                .collect(),
        )
    }

    #[test]
    fn slot_overlaps_and_gaps_are_reported() {
        let ranges = ["5-8191", "100-199", "4096-8999", "10000-16382"];
        let (health, problems) =
            summarize_groups(ranges.map(|slots| group_with_claim(slots, "")).into());
        let expected = [
            "no group is known to serve slots 0-4",
            "groups 5 and 100 both serve slots 100-199",
            "groups 5 and 4096 both serve slots 4096-8191",
            "no group is known to serve slots 9000-9999",
            "no group is known to serve slots 16383",
        ];
        assert_eq!(
            (health, problems),
            (Health::Unavailable, expected.map(String::from).into())
        );
    }

    #[test]
    fn differing_catalog_digests_degrade_the_reported_health() {
        let with = |digest| {
            summarize_groups(vec![
                group_with_claim("0-99", "a"),
                group_with_claim("100-16383", digest),
            ])
        };
        assert_eq!(with("a"), (Health::Healthy, Vec::new()));
        let (health, problems) = with("b");
        assert!(health == Health::Degraded && problems[0].starts_with("group 100: its users"));
    }
}
