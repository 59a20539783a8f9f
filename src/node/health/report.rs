//! Evaluates one Raft group. The result is based on one node's *view*: the leader's if it has responded, or else
//! preferably that of a follower that has a leader.

use std::cmp::Reverse;

use crate::base::limits::{EVENT_MERGE_MS, REPORT_EVENTS_MAX};
use crate::base::metrics::HealthInfo;

use super::archive::Archive;
use super::backup::Backup;
use super::groups::{self, GroupClaim, GroupStatus};
use super::member::{Member, SelfReport};
use super::outages;
use super::problem::{Health, Kind, Problem};
use super::survey::{InfoRecord, NOT_JOINED_MESSAGE, NodeInfo, ProbeError, Survey, client_address};

#[derive(Default)]
pub struct Report {
    /// Why the cluster is not healthy, worst first.
    pub problems: Vec<Problem>,
    /// Remarks that do not affect the health, such as which nodes could not be asked.
    pub notes: Vec<String>,
    /// Newest first.
    pub events: Vec<Event>,
    /// The id of the node that the survey started from.
    pub seed_id: Option<String>,
    /// `None` if the view is that of an older release.
    pub claim: Option<GroupClaim>,
    pub cluster_id: Option<String>,
    pub cluster_version: Option<u64>,
    pub term: Option<u64>,
    pub committed_index: Option<u64>,
    /// The address of a leader that has a quorum.
    pub leader: Option<String>,
    /// The leader's writes have durability `all` by default.
    pub needs_all_voters: bool,
    pub members: Vec<Member>,
    /// `None` if no node that answered has `backup-dir`.
    pub backup: Option<Backup>,
    pub archive: Option<Archive>,
    /// Empty unless the cluster has several Raft groups. If it does, the first three fields cover all groups, and the
    /// others describe the seed's.
    pub groups: Vec<GroupStatus>,
}

/// A cluster event that a member has logged.
pub struct Event {
    /// Unix time, by that member's clock.
    pub time_ms: u64,
    pub member: String,
    pub level: String,
    pub message: String,
}

impl Report {
    /// A member that lacks more than `lag_max` log entries is a problem.
    pub fn new(survey: &Survey, lag_max: u64) -> Report {
        let mut report =
            Report::of_group(survey, survey.seed.group_id(), lag_max).unwrap_or_default();
        if survey.seed.is_partitioned() {
            groups::add_groups(&mut report, survey, lag_max);
        }
        report.seed_id = Some(survey.seed.id().into());
        report
            .problems
            .sort_by_key(|problem| Reverse(problem.kind.health));
        report.events = newest_distinct_events(report.events);
        report
    }

    pub fn from_error(error: &ProbeError) -> Report {
        let kind = match error {
            ProbeError::Unreachable(_) => Kind::NO_ANSWER,
            ProbeError::NotJoined(_) => Kind::NOT_JOINED,
            ProbeError::Refused(_) => Kind::REFUSED,
        };
        Report {
            problems: vec![Problem::new(kind, error.message())],
            ..Report::default()
        }
    }

    pub fn health(&self) -> Health {
        self.problems
            .iter()
            .map(|problem| problem.kind.health)
            .max()
            .unwrap_or_default()
    }

    /// The id and report of each group, also if there is only one.
    pub fn each_group(&self) -> impl Iterator<Item = (u16, &Report)> {
        let groups = self.groups.iter().map(|group| (group.id, &group.report));
        groups.chain(self.groups.is_empty().then_some((0, self)))
    }

    pub fn to_metrics(&self) -> HealthInfo {
        let mut info = HealthInfo {
            verdict: self.health().name(),
            ..HealthInfo::default()
        };
        for Problem {
            kind,
            group,
            member,
            ..
        } in &self.problems
        {
            let labels = vec![
                ("kind", kind.name.into()),
                ("health", kind.health.name().into()),
                ("group", group.map_or(String::new(), |id| id.to_string())),
                ("member", member.clone().unwrap_or_default()),
                ("next_step", kind.next_step.into()),
            ];
            *info.problem_counts.entry(labels).or_default() += 1;
        }
        info
    }

    /// Why this group would stop serving, or lose data, without `member`; `None` if it may be stopped.
    pub fn objection_to_stopping(&self, member: &Member) -> Option<String> {
        if self.leader.is_none() || member.id.is_none() {
            return Some("no leader of its group is known to have a quorum".into());
        }
        if self.claim.as_ref().is_some_and(|claim| claim.is_splitting) {
            return Some("its group is being split".into());
        }
        let mut copies =
            (self.members.iter()).filter(|other| other.id != member.id && !other.is_witness());
        if !copies.clone().any(|other| other.is_ready)
            && let Some(loading) = copies.find(|other| other.own.eventual_loading_percent.is_some())
        {
            return Some(format!(
                "{} is still copying the eventual databases",
                loading.address
            ));
        }
        if member.own.is_eventual_cut_off {
            return Some("no other node has taken the changes of its eventual databases".into());
        }
        if !member.is_voter {
            return None;
        }
        if self
            .members
            .iter()
            .any(|other| other.id != member.id && other.own.needs_all_voters)
        {
            return Some("writes have durability all, which needs every voter".into());
        }
        let others = self.voters().filter(|other| other.id != member.id);
        let (ready, unready): (Vec<&Member>, Vec<&Member>) =
            others.partition(|other| other.is_ready);
        let (remaining, voters) = (ready.len(), self.voters().count());
        let unready = String::from_iter(
            unready
                .iter()
                .map(|other| format!("; {} is not ready", other.address)),
        );
        (remaining <= voters / 2).then(|| {
            format!("{remaining} of {voters} voters would remain, which is no majority{unready}")
        })
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_voter)
    }

    /// `None` if no member of the group has responded.
    pub(super) fn of_group(survey: &Survey, group: u16, lag_max: u64) -> Option<Report> {
        let responders = survey.responders(group);
        let rank = |node: &&&NodeInfo| {
            let is_seed = node.id() == survey.seed.id();
            (
                has_quorum(node, &responders),
                node.number("raft_term"),
                node.is_leader(),
                is_seed,
            )
        };
        let view = *responders.iter().max_by_key(rank)?;
        let mut report = Report {
            cluster_id: view.non_empty("raft_cluster_id"),
            cluster_version: responders
                .iter()
                .filter_map(|node| node.number("raft_cluster_version"))
                .max(),
            term: view.number("raft_term"),
            committed_index: view.number("raft_committed_index"),
            leader: view
                .non_empty("raft_leader_address")
                .filter(|_| has_quorum(view, &responders)),
            needs_all_voters: view.text("durability") == "all",
            backup: Backup::from_nodes(&responders),
            archive: Archive::from_nodes(&responders),
            claim: GroupClaim::from_node(view),
            ..Report::default()
        };
        let is_seed_listed = view
            .members()
            .any(|member| member.get("id") == survey.seed.id());
        if view.members().next().is_none() {
            report
                .problems
                .push(Problem::new(Kind::NOT_JOINED, NOT_JOINED_MESSAGE));
        } else if report.leader.is_none() {
            report.problems.push(Problem::new(
                Kind::NO_QUORUM,
                "no leader with a quorum: writes are blocked",
            ));
        } else if view.is_set("node_bootstrapping")
            || view.is_set("cluster_forming") && !survey.seed.is_partitioned()
        {
            report
                .problems
                .push(Problem::new(Kind::FORMING, "the cluster is still starting"));
        } else if view.is_set("node_restoring") {
            report.problems.push(Problem::new(
                Kind::RESTORE_UNFINISHED,
                "a restore is running or was interrupted: no keys are served",
            ));
        } else if group == survey.seed.group_id() && !is_seed_listed {
            report.problems.push(Problem::new(
                Kind::NOT_A_MEMBER,
                "the node that was asked is not a member of the cluster",
            ));
        }
        let mut lines: Vec<InfoRecord<'_>> = view.members().collect();
        lines.sort_by_key(|line| line.get("address"));
        let mut stalls = Vec::new();
        for line in lines {
            stalls.extend(report.add_member(line, view, survey, lag_max));
        }
        report
            .problems
            .extend(report.archive.iter().flat_map(Archive::problems));
        report
            .problems
            .extend(report.backup.iter().flat_map(Backup::problem));
        if report.health() != Health::Unavailable {
            let problem = report.check_acknowledgements();
            report.leader.take_if(|_| {
                problem
                    .as_ref()
                    .is_some_and(|one| one.kind == Kind::NO_QUORUM)
            });
            report.problems.extend(problem);
        }
        // Stalls are consequences of the problems above, if those make the group unavailable.
        if report.health() != Health::Unavailable {
            report.problems.append(&mut stalls);
        }
        Some(report)
    }

    /// A leader keeps its quorum while the followers answer heartbeats, even if they cannot write.
    fn check_acknowledgements(&self) -> Option<Problem> {
        let (able, voters) = (
            self.voters()
                .filter(|voter| voter.can_acknowledge())
                .count(),
            self.voters().count(),
        );
        let (kind, consequence) = match able {
            _ if able == voters => return None,
            _ if able <= voters / 2 => (Kind::NO_QUORUM, "writes are blocked"),
            _ if self.needs_all_voters => (
                Kind::ALL_VOTERS_NEEDED,
                "writes at durability all are refused",
            ),
            _ => return None,
        };
        Some(Problem::new(
            kind,
            format!("only {able} of {voters} voters can write the log: {consequence}"),
        ))
    }

    /// Returns the member's stalled step, if it has one.
    fn add_member(
        &mut self,
        line: InfoRecord<'_>,
        view: &NodeInfo,
        survey: &Survey,
        lag_max: u64,
    ) -> Option<Problem> {
        let (id, address) = (line.get("id"), client_address(line.get("address")));
        let probed = survey.result(address, Some(id));
        let node = probed
            .as_ref()
            .and_then(|probed| probed.as_ref().ok().copied());
        let error = probed.as_ref().and_then(|probed| probed.as_ref().err());
        let has_leader = self.leader.is_some();
        let reachable = match &view.unreachable_ids {
            _ if !has_leader => probed
                .is_some()
                .then_some(!matches!(error, Some(ProbeError::Unreachable(_)))),
            _ if node.is_some_and(|node| node.field("quorate_sync_phase").is_some()) => Some(true),
            // The view may be from before the member fell silent.
            _ if node.is_none() && survey.is_silent(address) => Some(false),
            // A follower is in constant contact only with its leader.
            _ if view.is_leader() || line.get("role") == "leader" => {
                Some(line.get("reachable") == "1")
            }
            Some(down) => Some(!down.iter().any(|down| down == id)),
            None => node.map(|node| node.is_set("raft_has_quorum")),
        };
        let matched = line.get("matched_index").parse::<u64>().ok();
        let lag_entries = view
            .number("raft_last_index")
            .filter(|_| has_leader && view.is_leader())
            .map(|last| last.saturating_sub(matched.unwrap_or(0)))
            // A new leader does not know the match index of a member that is down.
            .filter(|_| matched.is_some() || reachable == Some(true));
        // Without a leader, the view's roles are out of date.
        let role = match (node, line.get("role")) {
            (Some(node), _) if !has_leader => node.text("raft_role"),
            (None, "leader") if !has_leader => "follower",
            (_, role) => role,
        };
        let mut member = Member {
            id: Some(id.into()),
            role: Some(role.into()),
            address: address.into(),
            is_voter: view.text("raft_voters").split(',').any(|voter| voter == id),
            zone: Some(line.get("zone"))
                .filter(|zone| !zone.is_empty())
                .map(String::from),
            reachable,
            lag_entries,
            is_ready: false,
            own: node.map(SelfReport::new).unwrap_or_default(),
        };
        member.is_ready = member.check_ready(node, error, lag_max);
        let mut handshake_errors = view.list("node_handshake_error");
        let handshake_error =
            handshake_errors.find_map(|error| error.strip_prefix(id)?.strip_prefix(' '));
        self.problems
            .extend(member.problems(node, handshake_error, has_leader, lag_max));
        self.notes
            .extend(error.map(|error| format!("cannot ask {}", error.message())));
        if let Some(node) = node {
            self.problems.extend(outages::broken_links(node, address));
            self.events.extend(
                node.list("node_event")
                    .filter_map(|event| parse_event(event, address)),
            );
            if let Some(limit) = node.number("node_cluster_version_max")
                && Some(limit) < node.number("raft_spoken_version")
            {
                self.notes.push(match Some(limit) >= self.cluster_version {
                    true => format!(
                        "{address} holds the cluster version at {limit} with cluster-version-max"
                    ),
                    false => format!(
                        "{address}: the cluster version is already above its cluster-version-max"
                    ),
                });
            }
        }
        self.members.push(member);
        outages::stalled_step(node?, address)
    }
}

/// A follower reports a quorum for as long as it gets heartbeats, so its leader's own report takes precedence.
fn has_quorum(node: &NodeInfo, responders: &[&NodeInfo]) -> bool {
    let is_leader_without_quorum = |other: &&NodeInfo| {
        other.id() == node.text("raft_leader_id")
            && other.is_leader()
            && !other.is_set("raft_has_quorum")
    };
    node.is_set("raft_has_quorum") && !responders.iter().any(is_leader_without_quorum)
}

fn parse_event(text: &str, member: &str) -> Option<Event> {
    let mut words = text.splitn(3, ' ');
    Some(Event {
        time_ms: words.next()?.parse().ok()?,
        level: words.next()?.into(),
        message: without_peer_ports(words.next()?).replace("this node", member),
        member: member.into(),
    })
}

fn without_peer_ports(text: &str) -> String {
    let mut parts = text.split('@');
    let first = parts.next();
    first
        .into_iter()
        .chain(parts.map(|rest| rest.trim_start_matches(|c: char| c.is_ascii_digit())))
        .collect()
}

/// Keeps one copy of an event that several members have logged.
fn newest_distinct_events(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by_key(|event| event.time_ms);
    let mut distinct: Vec<Event> = Vec::new();
    while distinct.len() < REPORT_EVENTS_MAX
        && let Some(event) = events.pop()
    {
        let is_copy = |kept: &Event| {
            kept.time_ms - event.time_ms < EVENT_MERGE_MS && kept.message == event.message
        };
        if !distinct.iter().any(is_copy) {
            distinct.push(event);
        }
    }
    distinct
}
