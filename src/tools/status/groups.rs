//! Status of a cluster with several Raft groups: each group is probed and evaluated like a cluster of one group. The
//! *seed* is the node named on the command line.

use std::time::Duration;

use crate::base::address::NodeAddress;
use crate::base::slot_set::SlotSet;
use crate::net::resp_client::Endpoint;

use super::probe::{self, InfoRecord, ProbeError, ProbeResults, ProbedNode};
use super::report::{Health, Report};

/// Bounds the probe threads, however many groups a server reports.
const CONCURRENT_GROUPS_MAX: usize = 32;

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
    catalog_digest: String,
}

impl GroupClaim {
    pub fn from_node(status: &ProbedNode) -> Option<GroupClaim> {
        let info = &status.info;
        Some(GroupClaim {
            slots: info.field("cluster_owned_slots")?.parse().ok()?,
            is_split_undecided: info.text("cluster_split_undecided") == "1",
            catalog_digest: info.text("cluster_catalog_digest").into(),
        })
    }
}

/// The context for probing a group.
struct GroupProber<'s> {
    server: &'s Endpoint,
    probes: &'s ProbeResults,
    seed: &'s ProbedNode,
    timeout: Duration,
    lag_max: u64,
}

/// The report on the whole cluster, given the probe results of the seed's group.
pub fn cluster_report(
    server: &Endpoint,
    probes: &ProbeResults,
    timeout: Duration,
    lag_max: u64,
) -> Report {
    let mut report = Report::from_probes(probes, lag_max);
    let Some(Ok(seed)) = probes.nodes.get(&probes.seed_id) else {
        return report;
    };
    if !seed.is_partitioned() {
        return report;
    }
    let prober = &GroupProber {
        server,
        probes,
        seed,
        timeout,
        lag_max,
    };
    let lines: Vec<InfoRecord<'_>> = seed.groups().collect();
    for lines in lines.chunks(CONCURRENT_GROUPS_MAX) {
        std::thread::scope(|scope| {
            let start = |&line| {
                std::thread::Builder::new().spawn_scoped(scope, move || prober.group_status(line))
            };
            let threads: Vec<_> = lines.iter().map(start).collect();
            for (thread, line) in threads.into_iter().zip(lines) {
                let group = thread.ok().and_then(|thread| thread.join().ok());
                report
                    .groups
                    .push(group.unwrap_or_else(|| prober.group_status(*line)));
            }
        });
    }
    summarize(&mut report, seed.info.text("cluster_forming") == "1");
    report
}

/// Sets the report's health to the worst of its groups, collects their problems and notes, and adds the problems that
/// span groups.
fn summarize(report: &mut Report, is_forming: bool) {
    (report.health, report.problems, report.notes) = Default::default();
    for group in &report.groups {
        let prefixed = |text: &String| format!("group {}: {text}", group.id);
        report
            .problems
            .extend(group.report.problems.iter().map(prefixed));
        report.notes.extend(group.report.notes.iter().map(prefixed));
        report.health = report.health.max(group.report.health);
    }
    let coverage = match is_forming {
        true => vec!["the cluster is still forming its groups".into()],
        false => coverage_problems(&report.groups),
    };
    for (health, problems) in [
        (Health::Unavailable, coverage),
        (Health::Degraded, catalog_problems(&report.groups)),
        (Health::Degraded, move_problems(&report.groups)),
        (Health::Degraded, archive_problems(&report.groups)),
    ] {
        if !problems.is_empty() {
            report.health = report.health.max(health);
        }
        report.problems.extend(problems);
    }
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
fn coverage_problems(groups: &[GroupStatus]) -> Vec<String> {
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
                    format!(
                        "groups {} and {} both serve slots {range}",
                        other.id, group.id
                    ),
                ));
            }
        }
    }
    found.extend(unserved.ranges().map(|range| {
        (
            range.start,
            format!("no group is known to serve slots {range}"),
        )
    }));
    found.sort();
    let mut problems = Vec::from_iter(found.into_iter().map(|(_, problem)| problem));
    let undecided = groups.iter().find(|group| {
        group
            .claim_if_has_leader()
            .is_some_and(|claim| claim.is_split_undecided)
    });
    problems.extend(undecided.map(|group| {
        format!(
            "group {}: a split waits for the new group; RAFT SPLIT ABORT ends it",
            group.id
        )
    }));
    problems
}

/// A restore needs the archives of all groups.
fn archive_problems(groups: &[GroupStatus]) -> Vec<String> {
    let is_used = groups.iter().any(|group| group.report.archive.is_some());
    let lacking = groups
        .iter()
        .filter(|group| is_used && group.report.archive.is_none() && group.report.claim.is_some());
    lacking
        .map(|group| format!("group {}: no node that answered has archive-dir", group.id))
        .collect()
}

fn move_problems(groups: &[GroupStatus]) -> Vec<String> {
    let moves = groups
        .iter()
        .filter_map(|group| group.outgoing_move.as_deref())
        .map(InfoRecord);
    let problem = |one: InfoRecord<'_>| {
        format!(
            "move {}: the digests differ, so group {} keeps its copy",
            one.get("id"),
            one.get("source")
        )
    };
    moves
        .filter(|one| one.get("phase") == "diverged")
        .map(problem)
        .collect()
}

/// Describes the groups whose shared catalog differs from the first group's.
fn catalog_problems(groups: &[GroupStatus]) -> Vec<String> {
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
        format!(
            "group {}: its users, functions, scripts or settings differ from group 0's",
            group.id
        )
    };
    groups.iter().filter(differs).map(problem).collect()
}

impl GroupProber<'_> {
    fn group_status(&self, line: InfoRecord<'_>) -> GroupStatus {
        let moves = (0..).map_while(|index| self.seed.info.field(&format!("cluster_move{index}")));
        let outgoing_move = { moves }
            .find(|one| InfoRecord(one).get("source") == line.get("id"))
            .map(String::from);
        let report = match line.get("id") == self.seed.info.text("cluster_group") {
            true => Report::from_probes(self.probes, self.lag_max),
            false => match self.probe(line) {
                Ok(probes) => Report::from_probes(&probes, self.lag_max),
                Err(errors) => report_from_seed_view(line, &errors),
            },
        };
        GroupStatus {
            id: line.get("id").parse().unwrap_or(0),
            slots: line
                .get("slots")
                .parse()
                .unwrap_or_else(|_| SlotSet::empty()),
            outgoing_move,
            keys: line.get("keys").parse().ok(),
            bytes: line.get("bytes").parse().ok(),
            report,
        }
    }

    /// Finds a responding member of another group, and probes the members that it lists.
    fn probe(&self, line: InfoRecord<'_>) -> Result<ProbeResults, Vec<ProbeError>> {
        let id = line.get("id");
        let members = self.seed.group_members.get(id).into_iter().flatten();
        let leader = line.get("leader");
        let others = members
            .map(String::as_str)
            .filter(|member| *member != leader);
        let endpoint = |address: &str| {
            let NodeAddress { host, port, .. } = address.parse().ok()?;
            Some(Endpoint {
                host,
                port,
                ..self.server.clone()
            })
        };
        let addresses = std::iter::once(leader).chain(others);
        let endpoints: Vec<Endpoint> = addresses.filter_map(endpoint).collect();
        let probes = probe::probe_all(&endpoints, self.timeout, true);
        let mut errors = Vec::new();
        for (status, endpoint) in probes.into_iter().zip(&endpoints) {
            match status {
                Ok(status) if self.is_member(&status, id) => {
                    return Ok(probe::probe_members(self.server, status, self.timeout));
                }
                Ok(_) => errors.push(ProbeError::Unreachable(format!(
                    "{endpoint}: it is not in this group"
                ))),
                Err(error) => errors.push(error),
            }
        }
        Err(errors)
    }

    fn is_member(&self, status: &ProbedNode, group: &str) -> bool {
        status.info.text("cluster_group") == group
            && status.info.text("raft_cluster_id") == self.seed.info.text("raft_cluster_id")
    }
}

/// Builds the report on a group from the seed's view, when none of its members responded.
fn report_from_seed_view(line: InfoRecord<'_>, errors: &[ProbeError]) -> Report {
    let note = |error: &ProbeError| format!("cannot ask {}", error.message());
    let mut report = Report {
        notes: errors.iter().map(note).collect(),
        ..Report::default()
    };
    if line.get("state") == "ok" {
        report.leader = Some(line.get("leader").into());
    } else {
        report.health = Health::Unavailable;
        let reason = "no member answers, and no leader is known: its slots are not served";
        report.problems.push(reason.into());
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group with a leader that claims `slots`, whatever the seed's slot map says.
    fn group_with_claim(slots: &str, catalog_digest: &str) -> GroupStatus {
        let slots = slots.parse::<SlotSet>().unwrap();
        let claim = GroupClaim {
            slots: slots.clone(),
            is_split_undecided: false,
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
        (report.health, report.problems)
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
