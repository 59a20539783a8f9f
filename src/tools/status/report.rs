//! Builds the status report from the members' responses. It is based on one node's view of the cluster: the leader's if
//! it responded, or else preferably that of a follower that has a leader.

use crate::base::clock;
use crate::base::error::WITHHELD_VOTE_MESSAGE;
use crate::base::limits::CLOCK_SKEW_WARN_MS;

use super::archive::Archive;
use super::groups::GroupClaim;
use super::groups::GroupStatus;
use super::probe::{InfoRecord, NOT_JOINED_MESSAGE, ProbeError, ProbeResults, ProbedNode};

/// The cluster's health. The discriminant is the exit status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Health {
    #[default]
    Healthy = 0,
    Error = 1,
    Unreachable = 2,
    Degraded = 3,
    Unavailable = 4,
}

#[derive(Default)]
pub struct Report {
    pub health: Health,
    /// Why the cluster is not healthy.
    pub problems: Vec<String>,
    /// Information that could not be obtained. It does not affect the health.
    pub notes: Vec<String>,
    /// The group's slots and the digest of its users, functions, scripts and settings, as reported by the node whose
    /// view is used. `None` if that node runs an older release.
    pub claim: Option<GroupClaim>,
    pub cluster_id: Option<String>,
    pub term: Option<u64>,
    pub committed_index: Option<u64>,
    /// The address of a leader that has a quorum.
    pub leader: Option<String>,
    pub members: Vec<Member>,
    /// `None` if no node that answered has `backup-dir`.
    pub backup: Option<Backup>,
    pub archive: Option<Archive>,
    /// Empty unless the cluster has several Raft groups. If it does, `health`, `problems` and `notes` cover all groups,
    /// and the other fields describe the group of the node named on the command line.
    pub groups: Vec<GroupStatus>,
}

pub struct Member {
    pub id: String,
    pub address: String,
    pub role: String,
    pub zone: Option<String>,
    /// Whether the leader can reach the member or, if there is no leader, whether this tool can.
    pub reachable: Option<bool>,
    /// How many entries of the leader's log the member lacks.
    pub lag_entries: Option<u64>,
    pub applied_index: Option<u64>,
    pub version: Option<String>,
    /// The Git commit of the member's build.
    pub commit: Option<String>,
}

/// The newest scheduled backup. The optional fields are `None` until one has been made.
pub struct Backup {
    /// When the backup was made, in Unix seconds.
    pub time_s: Option<u64>,
    pub age_s: Option<u64>,
    pub bytes: Option<u64>,
    pub is_failing: bool,
}

impl Report {
    pub fn from_error(error: ProbeError) -> Report {
        Report {
            health: match error {
                ProbeError::Unreachable(_) => Health::Unreachable,
                ProbeError::NotJoined(_) => Health::Unavailable,
                ProbeError::Refused(_) => Health::Error,
            },
            problems: vec![error.message().into()],
            ..Report::default()
        }
    }

    pub fn from_probes(probes: &ProbeResults, lag_max: u64) -> Report {
        let responders: Vec<&ProbedNode> = probes.nodes.values().flatten().collect();
        let has_quorum = |status: &ProbedNode| status.info.text("raft_has_quorum") == "1";
        let rank = |status: &&&ProbedNode| {
            let (term, is_seed) = (
                status.info_number("raft_term"),
                status.id() == probes.seed_id,
            );
            (has_quorum(status), term, status.is_leader(), is_seed)
        };
        let Some(view) = responders.iter().max_by_key(rank) else {
            return Report::from_error(ProbeError::Unreachable("no node answered".into()));
        };
        let leader = has_quorum(view).then(|| view.info.text("raft_leader_address"));
        let mut report = Report {
            cluster_id: non_empty(view.info.text("raft_cluster_id")),
            term: view.info_number("raft_term"),
            committed_index: view.info_number("raft_committed_index"),
            leader: leader.and_then(non_empty),
            backup: newest_backup(&responders),
            archive: Archive::from_nodes(&responders),
            claim: GroupClaim::from_node(view),
            ..Report::default()
        };
        if view.members().next().is_none() {
            report.problems.push(NOT_JOINED_MESSAGE.into());
        } else if report.leader.is_none() {
            let reason = "no leader with a quorum: writes are blocked";
            report.problems.push(reason.into());
        } else if view
            .members()
            .all(|member| member.get("id") != probes.seed_id)
        {
            let reason = "the node that was asked is not a member of the cluster";
            report.problems.push(reason.into());
        }
        let mut lines: Vec<InfoRecord<'_>> = view.members().collect();
        lines.sort_by_key(|line| line.address());
        for line in lines {
            report.add_member(line, view, probes.nodes.get(line.get("id")), lag_max);
        }
        report
            .problems
            .extend(report.archive.iter().flat_map(Archive::problems));
        let cannot_write = view.is_leader() && !view.info.text("log_failure").is_empty();
        report.health = match report.leader.is_none() || cannot_write {
            true => Health::Unavailable,
            false if report.problems.is_empty() => Health::Healthy,
            false => Health::Degraded,
        };
        report
    }

    fn add_member(
        &mut self,
        line: InfoRecord<'_>,
        view: &ProbedNode,
        probed: Option<&Result<ProbedNode, ProbeError>>,
        lag_max: u64,
    ) {
        let (id, address) = (line.get("id"), line.address());
        let status = probed.and_then(|probed| probed.as_ref().ok());
        let error = probed.and_then(|probed| probed.as_ref().err());
        let has_leader = self.leader.is_some();
        let reachable = match &view.unreachable_ids {
            _ if !has_leader => probed.map(|_| !matches!(error, Some(ProbeError::Unreachable(_)))),
            // A follower's `INFO` reports reachability correctly only for its leader.
            _ if view.is_leader() || line.get("role") == "leader" => {
                Some(line.get("reachable") == "1")
            }
            Some(down) => Some(!down.iter().any(|down| down == id)),
            None => status.map(|status| status.info.text("raft_has_quorum") == "1"),
        };
        let matched = line.get("matched_index").parse::<u64>().ok();
        let last = view.info_number("raft_last_index");
        let lag_entries = last
            .filter(|_| has_leader && view.is_leader())
            .map(|last| last.saturating_sub(matched.unwrap_or(0)))
            // A new leader does not know the match index of a member that is down.
            .filter(|_| matched.is_some() || reachable == Some(true));
        match (reachable, lag_entries) {
            (Some(false), _) => self.problems.push(format!("{address} is unreachable")),
            (None, _) => self.problems.push(format!("{address}: state unknown")),
            (_, Some(lag)) if lag > lag_max => {
                self.problems
                    .push(format!("{address} lags by {lag} entries"));
            }
            _ => {}
        }
        if let Some(error) = error {
            self.notes.push(format!("cannot ask {}", error.message()));
        }
        let faults = status
            .map_or(Vec::new(), self_reported_problems)
            .into_iter();
        self.problems
            .extend(faults.map(|fault| format!("{address}: {fault}")));
        // Without a leader, the view's roles are out of date.
        let role = match status {
            Some(status) if !has_leader => status.info.text("raft_role"),
            _ => line.get("role"),
        };
        self.members.push(Member {
            id: id.into(),
            address: address.into(),
            role: role.into(),
            zone: non_empty(line.get("zone")),
            reachable,
            lag_entries,
            applied_index: status.and_then(|status| status.info_number("raft_applied_index")),
            version: status.and_then(|status| non_empty(status.info.text("quorate_version"))),
            commit: status.and_then(|status| non_empty(status.info.text("quorate_commit"))),
        });
    }
}

fn non_empty(field: &str) -> Option<String> {
    (!field.is_empty()).then(|| field.into())
}

/// The problems that a node reports about itself in `INFO`.
fn self_reported_problems(status: &ProbedNode) -> Vec<String> {
    let mut faults = Vec::new();
    for (what, field) in [
        ("log failure", "log_failure"),
        ("replica divergence detected", "raft_digest_mismatch"),
        ("backup failed", "backup_trouble"),
        ("archiving failed", "archive_error"),
    ] {
        faults.extend(non_empty(status.info.text(field)).map(|reason| format!("{what}: {reason}")));
    }
    if status.info.text("rdb_last_bgsave_status") == "err" {
        faults.push("checkpoint failed".into());
    }
    let skew_ms: i64 = status.info.text("raft_clock_skew_ms").parse().unwrap_or(0);
    if skew_ms.unsigned_abs() >= CLOCK_SKEW_WARN_MS {
        faults.push(format!("clock skew: {}", clock::describe_skew(skew_ms)));
    }
    if status.info.text("raft_vote_withheld") == "1" {
        faults.push(match status.info.text("raft_has_quorum") {
            "1" => "does not vote until it has caught up after a machine crash".into(),
            _ => format!("does not vote: {WITHHELD_VOTE_MESSAGE}"),
        });
    }
    faults
}

fn newest_backup(responders: &[&ProbedNode]) -> Option<Backup> {
    let time_s = |status: &ProbedNode| status.info_number("backup_last_time");
    let newest = responders.iter().max_by_key(|status| time_s(status))?;
    let time_s = Some(time_s(newest)?).filter(|time_s| *time_s > 0);
    // Use that node's clock, which also dated the backup.
    let now_s = newest
        .info_number("server_time_usec")
        .map(|us| us / 1_000_000);
    let is_failing = |status: &&ProbedNode| status.info.text("backup_last_status") == "err";
    Some(Backup {
        time_s,
        age_s: now_s
            .zip(time_s)
            .map(|(now, then)| now.saturating_sub(then)),
        bytes: time_s.and(newest.info_number("backup_last_bytes")),
        is_failing: responders.iter().any(is_failing),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::resp_client::Info;

    /// The `INFO` of node `id` in a cluster whose leader, node 1, has 100 log entries, of which node 2 has 90. Fields
    /// in `overrides` replace these defaults.
    fn probed_node(id: u64, overrides: &str) -> ProbedNode {
        let role = if id == 1 { "leader" } else { "follower" };
        let info = Info(format!(
            "{overrides}\nraft_node_id:{id}\nraft_role:{role}\nraft_term:3\nraft_has_quorum:1\n\
             raft_leader_address:a:1\nraft_last_index:100\nserver_time_usec:900000000\n\
             raft_member0:id=1,address=a:1@7,role=leader,reachable=1,matched_index=100,zone=\n\
             raft_member1:id=2,address=b:1,role=follower,reachable=1,matched_index=90,zone=\n\
             raft_member2:id=3,address=c:1,role=witness,reachable=1,matched_index=100,zone="
        ));
        ProbedNode::from_info(info)
    }

    /// Builds the report for these responding nodes. The first is the one named on the command line.
    fn build_report(nodes: Vec<ProbedNode>, lag_max: u64) -> Report {
        let seed_id = nodes[0].id().into();
        let silent = ["1", "2", "3"].map(|id| (id.into(), Err(ProbeError::Unreachable(id.into()))));
        let nodes = nodes
            .into_iter()
            .map(|member| (member.id().into(), Ok(member)));
        let nodes = silent.into_iter().chain(nodes).collect();
        Report::from_probes(&ProbeResults { seed_id, nodes }, lag_max)
    }

    #[test]
    fn the_member_table_shows_the_git_commit_if_a_member_reports_one() {
        let new = probed_node(1, "quorate_version:0.2.0\nquorate_commit:1a2b3c4d");
        let report = build_report(vec![new, probed_node(2, "quorate_version:0.1.0")], 10);
        let text = crate::tools::status::render::to_text(&report);
        assert!(
            text.contains(" 0.2.0 (1a2b3c4d) ") && text.contains(" 0.1.0  "),
            "{text}"
        );
    }

    #[test]
    fn lag_above_the_limit_degrades_the_reported_health() {
        assert_eq!(
            build_report(vec![probed_node(1, "")], 10).health,
            Health::Healthy
        );
        let report = build_report(vec![probed_node(2, ""), probed_node(1, "")], 9);
        assert_eq!(report.health, Health::Degraded);
        assert_eq!(report.problems, ["b:1 lags by 10 entries"]);
    }

    #[test]
    fn a_followers_view_is_used_when_the_leader_is_unreachable() {
        let through = |down: Option<&[&str]>| {
            let mut follower = probed_node(2, "");
            follower.unreachable_ids =
                down.map(|ids| ids.iter().map(ToString::to_string).collect());
            build_report(vec![follower], 0)
        };
        let healthy = through(Some(&[]));
        assert_eq!((healthy.health, healthy.notes.len()), (Health::Healthy, 2));
        assert_eq!(healthy.members[1].lag_entries, None);
        assert_eq!(through(Some(&["3"])).problems, ["c:1 is unreachable"]);
        assert_eq!(through(None).problems, ["c:1: state unknown"]);
    }

    #[test]
    fn the_leader_with_the_highest_term_is_reported() {
        let new = probed_node(2, "raft_role:leader\nraft_term:4\nraft_leader_address:b:1");
        let report = build_report(vec![probed_node(1, ""), new], 10);
        assert_eq!(report.leader.as_deref(), Some("b:1"));
    }

    #[test]
    fn self_reported_node_problems_lower_the_reported_health() {
        for (id, field, health) in [
            (1, "log_failure:disk full", Health::Unavailable),
            (2, "log_failure:disk full", Health::Degraded),
            (2, "raft_digest_mismatch:at 5", Health::Degraded),
            (2, "rdb_last_bgsave_status:err", Health::Degraded),
            (2, "backup_trouble:denied", Health::Degraded),
            (2, "raft_vote_withheld:1", Health::Degraded),
            (2, "raft_clock_skew_ms:-1000", Health::Degraded),
        ] {
            let report = build_report(vec![probed_node(id, field), probed_node(3 - id, "")], 10);
            assert_eq!((report.health, report.problems.len()), (health, 1));
        }
    }

    #[test]
    fn the_newest_backup_of_any_node_is_reported() {
        let nodes = vec![
            probed_node(1, "backup_last_time:0"),
            probed_node(2, "backup_last_time:800\nbackup_last_bytes:7"),
            probed_node(3, ""),
        ];
        let backup = build_report(nodes, 10).backup.unwrap();
        let found = (backup.time_s, backup.age_s, backup.bytes);
        assert_eq!(found, (Some(800), Some(100), Some(7)));
    }
}
