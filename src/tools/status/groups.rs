//! The groups of a partitioned cluster: each is asked and judged as a cluster of one group is.

use std::time::Duration;

use crate::address::NodeAddress;
use crate::resp_client::Endpoint;
use crate::slot::SLOTS;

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
    let mut known = 0;
    for group in &report.groups {
        let [first, last] = group.slots;
        let named = |text: &String| format!("group {first}: {text}");
        report
            .problems
            .extend(group.report.problems.iter().map(named));
        report.notes.extend(group.report.notes.iter().map(named));
        report.health = report.health.max(group.report.health);
        known += last
            .saturating_add(1)
            .saturating_sub(first)
            .min(SLOTS as u64);
    }
    let missing = (SLOTS as u64).saturating_sub(known);
    let problem = match missing {
        _ if is_forming => "the cluster is still forming its groups".into(),
        0 => return,
        _ => format!("no group is known for {missing} slots"),
    };
    report.problems.push(problem);
    report.health = Health::Unavailable;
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
