//! The groups of a partitioned cluster: each is asked and judged as a cluster of one group is.

use std::time::Duration;

use crate::address::NodeAddress;
use crate::backup_store::parse_slots;
use crate::resp_client::Endpoint;
use crate::slot::SlotRange;

use super::probe::{self, Answer, Answers, MemberLine, Silence};
use super::report::{Health, Report};

/// This bounds the threads, whatever a server claims.
const GROUPS_AT_ONCE: usize = 32;

pub struct Group {
    /// The first slot is its id.
    pub slots: [u64; 2],
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
    pub report: Report,
}

/// What a group says of itself. Unlike a node's map, that can contradict the other groups.
pub struct Claim {
    /// `None` while it waits for them.
    slots: Option<SlotRange>,
    is_split_undecided: bool,
    catalog_digest: String,
}

impl Claim {
    pub fn of(answer: &Answer) -> Option<Claim> {
        let info = &answer.info;
        Some(Claim {
            slots: parse_slots(info.field("cluster_owned_slots")?.as_bytes()).ok(),
            is_split_undecided: info.text("cluster_split_undecided") == "1",
            catalog_digest: info.text("cluster_catalog_digest").into(),
        })
    }
}

/// What is needed to ask a group.
struct Survey<'s> {
    server: &'s Endpoint,
    answers: &'s Answers,
    asked: &'s Answer,
    timeout: Duration,
    lag_max: u64,
}

/// The report on the whole cluster, given the answers of the named node's group.
pub fn report(server: &Endpoint, answers: &Answers, timeout: Duration, lag_max: u64) -> Report {
    let mut report = Report::of(answers, lag_max);
    let Some(Ok(asked)) = answers.nodes.get(&answers.asked) else {
        return report;
    };
    if !asked.is_partitioned() {
        return report;
    }
    let survey = &Survey {
        server,
        answers,
        asked,
        timeout,
        lag_max,
    };
    let lines: Vec<MemberLine<'_>> = asked.groups().collect();
    for lines in lines.chunks(GROUPS_AT_ONCE) {
        std::thread::scope(|scope| {
            let start =
                |&line| std::thread::Builder::new().spawn_scoped(scope, move || survey.group(line));
            let threads: Vec<_> = lines.iter().map(start).collect();
            for (thread, line) in threads.into_iter().zip(lines) {
                let group = thread.ok().and_then(|thread| thread.join().ok());
                report
                    .groups
                    .push(group.unwrap_or_else(|| survey.group(*line)));
            }
        });
    }
    summarize(&mut report, asked.info.text("cluster_forming") == "1");
    report
}

/// Gives the report the worst health of its groups, and the messages of all.
fn summarize(report: &mut Report, is_forming: bool) {
    (report.health, report.problems, report.notes) = Default::default();
    for group in &report.groups {
        let named = |text: &String| format!("group {}: {text}", group.slots[0]);
        report
            .problems
            .extend(group.report.problems.iter().map(named));
        report.notes.extend(group.report.notes.iter().map(named));
        report.health = report.health.max(group.report.health);
    }
    let coverage = match is_forming {
        true => vec!["the cluster is still forming its groups".into()],
        false => coverage(&report.groups),
    };
    for (health, problems) in [
        (Health::Unavailable, coverage),
        (Health::Degraded, catalogs(&report.groups)),
    ] {
        if !problems.is_empty() {
            report.health = report.health.max(health);
        }
        report.problems.extend(problems);
    }
}

impl Group {
    /// What its leader says. Any other node may be outdated.
    fn claim(&self) -> Option<&Claim> {
        self.report.leader.as_ref().and(self.report.claim.as_ref())
    }

    /// The slots that it serves: by its own word, or else by the named node's map.
    fn served(&self) -> Option<SlotRange> {
        let [first, last] = self.slots;
        let mapped = || parse_slots(format!("{first}-{last}").as_bytes()).ok();
        self.claim().map_or_else(mapped, |claim| claim.slots)
    }
}

/// The slots that have two owners, or none.
fn coverage(groups: &[Group]) -> Vec<String> {
    let mut served: Vec<SlotRange> = groups.iter().filter_map(Group::served).collect();
    served.sort_by_key(|slots| slots.start);
    let none = SlotRange { start: 0, end: 0 };
    let last = SlotRange {
        start: SlotRange::ALL.end,
        ..SlotRange::ALL
    };
    let (mut problems, mut reach) = (Vec::new(), none);
    for slots in served.into_iter().chain([last]) {
        let (start, end) = (
            slots.start.min(reach.end),
            slots.start.max(reach.end.min(slots.end)),
        );
        let between = SlotRange { start, end };
        if slots.start < reach.end {
            problems.push(format!(
                "groups {} and {} both serve slots {between}",
                reach.start, slots.start
            ));
        } else if slots.start > reach.end {
            problems.push(format!("no group is known to serve slots {between}"));
        }
        if slots.end > reach.end {
            reach = slots;
        }
    }
    let undecided = groups
        .iter()
        .find(|group| group.claim().is_some_and(|claim| claim.is_split_undecided));
    problems.extend(undecided.map(|group| {
        format!(
            "group {}: a split waits for the new group; RAFT SPLIT ABORT ends it",
            group.slots[0]
        )
    }));
    problems
}

/// The groups whose shared catalog is not the first group's.
fn catalogs(groups: &[Group]) -> Vec<String> {
    let first = groups
        .iter()
        .find(|group| group.slots[0] == 0)
        .and_then(Group::claim);
    let differs = |group: &&Group| {
        first
            .zip(group.claim())
            .is_some_and(|(first, own)| own.catalog_digest != first.catalog_digest)
    };
    let problem = |group: &Group| {
        format!(
            "group {}: its users, functions, scripts or settings differ from group 0's",
            group.slots[0]
        )
    };
    groups.iter().filter(differs).map(problem).collect()
}

impl Survey<'_> {
    fn group(&self, line: MemberLine<'_>) -> Group {
        let (first, last) = line.get("slots").split_once('-').unwrap_or_default();
        let report = match line.get("id") == self.asked.info.text("cluster_group") {
            true => Report::of(self.answers, self.lag_max),
            false => match self.ask(line) {
                Ok(answers) => Report::of(&answers, self.lag_max),
                Err(silences) => hearsay(line, &silences),
            },
        };
        Group {
            slots: [first, last].map(|slot| slot.parse().unwrap_or(0)),
            keys: line.get("keys").parse().ok(),
            bytes: line.get("bytes").parse().ok(),
            report,
        }
    }

    /// Finds a member of another group that answers, and asks the members that it names.
    fn ask(&self, line: MemberLine<'_>) -> Result<Answers, Vec<Silence>> {
        let id = line.get("id");
        let members = self.asked.group_members.get(id).into_iter().flatten();
        let leader = line.get("leader");
        let others = members.map(String::as_str).filter(|one| *one != leader);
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
        let answers = probe::ask_all(&endpoints, self.timeout, true);
        let mut silences = Vec::new();
        for (answer, endpoint) in answers.into_iter().zip(&endpoints) {
            match answer {
                Ok(answer) if self.is_member(&answer, id) => {
                    return Ok(probe::ask_members(self.server, answer, self.timeout));
                }
                Ok(_) => silences.push(Silence::Unreachable(format!(
                    "{endpoint}: it is not in this group"
                ))),
                Err(silence) => silences.push(silence),
            }
        }
        Err(silences)
    }

    fn is_member(&self, answer: &Answer, group: &str) -> bool {
        answer.info.text("cluster_group") == group
            && answer.info.text("raft_cluster_id") == self.asked.info.text("raft_cluster_id")
    }
}

/// The named node's word on a group of which no member could be asked.
fn hearsay(line: MemberLine<'_>, silences: &[Silence]) -> Report {
    let note = |silence: &Silence| format!("cannot ask {}", silence.message());
    let mut report = Report {
        notes: silences.iter().map(note).collect(),
        ..Report::default()
    };
    if line.get("state") == "ok" {
        report.leader = Some(line.get("leader").into());
    } else {
        report.health = Health::Unavailable;
        let why = "no member answers, and no leader is known: its slots are not served";
        report.problems.push(why.into());
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A led group that claims `slots`, whatever the map says.
    fn group(slots: &str, catalog_digest: &str) -> Group {
        let slots = parse_slots(slots.as_bytes()).unwrap();
        let claim = Claim {
            slots: Some(slots),
            is_split_undecided: false,
            catalog_digest: catalog_digest.into(),
        };
        Group {
            slots: [slots.start.into(); 2],
            keys: None,
            bytes: None,
            report: Report {
                leader: Some("a:1".into()),
                claim: Some(claim),
                ..Report::default()
            },
        }
    }

    fn summary(groups: Vec<Group>) -> (Health, Vec<String>) {
        let mut report = Report {
            groups,
            ..Report::default()
        };
        summarize(&mut report, false);
        (report.health, report.problems)
    }

    #[test]
    fn overlaps_and_gaps_are_named() {
        let ranges = ["5-8191", "100-199", "4096-8999", "10000-16382"];
        let (health, problems) = summary(ranges.map(|slots| group(slots, "")).into());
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
    fn a_catalog_that_differs_is_a_problem() {
        let with = |digest| summary(vec![group("0-99", "a"), group("100-16383", digest)]);
        assert_eq!(with("a"), (Health::Healthy, Vec::new()));
        let (health, problems) = with("b");
        assert!(health == Health::Degraded && problems[0].starts_with("group 100: its users"));
    }
}
