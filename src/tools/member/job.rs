//! Repeats a step against the cluster's current state until it succeeds, and prints its progress.

use std::time::{Duration, Instant};

use crate::base::limits::{HEALTHY_LAG_ENTRIES_MAX, LEARNER_CATCH_UP_MS_MAX};
use crate::net::resp_client::{Endpoint, Reply};
use crate::node::health::{ProbeError, Report};
use crate::tools::link::Link;
use crate::tools::outcome::Failure;
use crate::tools::output::errln;
use crate::tools::status::{member_endpoint, survey_cluster};

const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);

/// A promotion is the slowest command.
const COMMAND_TIMEOUT: Duration = Duration::from_millis(2 * LEARNER_CATCH_UP_MS_MAX);

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PRINT_INTERVAL: Duration = Duration::from_secs(1);

/// The error replies after which a change is tried again.
const TRANSIENT_ERRORS: [&str; 7] = [
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "SHUTDOWN",
    "TRYAGAIN",
    "UNCERTAIN",
    "ERR no node is reachable",
];

pub struct Job {
    pub server: Endpoint,
    /// For how long a step may be blocked.
    pub timeout: Duration,
}

/// Why a step is not done.
pub enum Pending {
    /// The cluster is working on it, so the timeout starts again.
    Progress(String),
    Blocked(String),
    /// Like `Blocked`, because the server does not answer.
    NoReport(String),
    Failed(String),
}

impl From<Pending> for Failure {
    fn from(pending: Pending) -> Failure {
        Failure::Error(match pending {
            Pending::Progress(reason) | Pending::Blocked(reason) => format!("timed out: {reason}"),
            Pending::NoReport(reason) | Pending::Failed(reason) => reason,
        })
    }
}

impl Job {
    pub fn report(&self) -> Result<Report, String> {
        self.try_report().map_err(|error| error.message().into())
    }

    fn try_report(&self) -> Result<Report, ProbeError> {
        Ok(Report::new(
            &survey_cluster(&self.server, SURVEY_TIMEOUT)?,
            HEALTHY_LAG_ENTRIES_MAX,
        ))
    }

    /// # Errors
    /// The step has failed, or was blocked until the timeout.
    pub fn repeat<T>(
        &self,
        mut step: impl FnMut(&Report) -> Result<T, Pending>,
    ) -> Result<T, Pending> {
        let (mut progress_at, mut printed_at, mut printed) =
            (Instant::now(), Instant::now(), String::new());
        loop {
            let result = match self.try_report() {
                Ok(report) => step(&report),
                Err(ProbeError::Refused(reason)) => Err(Pending::Failed(reason)),
                Err(error) => Err(Pending::NoReport(error.message().into())),
            };
            let line = match result {
                Err(Pending::Progress(state)) => {
                    progress_at = Instant::now();
                    state
                }
                Err(Pending::Blocked(reason) | Pending::NoReport(reason))
                    if progress_at.elapsed() < self.timeout =>
                {
                    format!("waiting: {reason}")
                }
                result => return result,
            };
            if line != printed && printed_at.elapsed() >= PRINT_INTERVAL {
                errln!("{line}");
                (printed, printed_at) = (line, Instant::now());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs a `RAFT` subcommand in `group`.
    pub fn change(&self, report: &Report, group: &Report, words: &[&str]) -> Result<(), Pending> {
        let Some(leader) = &group.leader else {
            return Err(Pending::Blocked(
                "the group has no leader with a quorum".into(),
            ));
        };
        // Prefer the server, which forwards the command: this machine may not reach the leader's address.
        let endpoint = match group
            .members
            .iter()
            .any(|member| member.id == report.seed_id && member.is_ready)
        {
            true => self.server.clone(),
            false => member_endpoint(&self.server, leader).map_err(Pending::Failed)?,
        };
        let mut link = Link::connect(endpoint, COMMAND_TIMEOUT).map_err(Pending::Blocked)?;
        match link
            .call(&[&["RAFT"], words].concat())
            .map_err(Pending::Blocked)?
        {
            Reply::Error(error)
                if TRANSIENT_ERRORS
                    .iter()
                    .any(|start| error.starts_with(start)) =>
            {
                Err(Pending::Blocked(error))
            }
            Reply::Error(error) => Err(Pending::Failed(format!("RAFT {}: {error}", words[0]))),
            _ => Ok(()),
        }
    }

    /// Sends `SHUTDOWN` to the node `id`, and to no other node that may have its address.
    pub fn shut_down(&self, address: &str, id: &str) -> Result<(), String> {
        let connect = |endpoint| {
            let mut link = Link::connect(endpoint, 2 * SURVEY_TIMEOUT)?;
            match link.info("raft")?.text("raft_node_id") == id {
                true => Ok(link),
                false => Err(format!("{address}: another node has this address")),
            }
        };
        let mut link = connect(self.server.clone())
            .or_else(|_| connect(member_endpoint(&self.server, address)?))?;
        // A node that stops closes the connection instead of replying.
        match link.client.call(&["SHUTDOWN"]) {
            Ok(reply) => Err(format!("{address}: {}", reply.text())),
            Err(error) if error.kind() == std::io::ErrorKind::TimedOut => {
                Err(format!("{address}: {error}"))
            }
            Err(_) => Ok(()),
        }
    }
}
