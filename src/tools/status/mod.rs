//! `quorate status`: the members, leader, lag and last backup of a cluster, and its health as the exit status.
//!
//! Queries the given node (the seed), then all other members in parallel (`probe.rs`): only the leader knows the lag,
//! and only the node that made a backup may know of it. `report.rs` evaluates the responses, and `render.rs` prints the
//! result. `groups.rs` does the same for the other Raft groups, if the cluster has several.

mod archive;
mod groups;
mod probe;
mod render;
mod report;

use std::time::Duration;

use super::arguments::Arguments;
use super::options::{SERVER_ADDRESS_HELP, connection_args, flag, option, positional};
use super::outcome::Failure;
use super::output::{errln, outln};
use super::{EntryPoint, Tool};

use report::{Health, Report};

pub const TOOL: Tool = Tool {
    name: "status",
    summary: "Show a cluster's members, leader, lag and last backup",
    details: "\
Shows a cluster's members, leader, replication lag and last scheduled backup. It asks SERVER, then the other
members with the same credentials. The user needs +info +raft|peers, and in a partitioned cluster
+raft|groups: there it shows every group.",
    define_arguments: |command| {
        let timeout = "How long to wait for SERVER, and then for the others [default: 3]";
        let lag = "A member that lags by more log entries is a problem [default: 10000]";
        command
            .arg(positional("SERVER", "Any member of the cluster"))
            .arg(flag("--json", "Print one JSON object"))
            .arg(option("--timeout", "SECONDS", timeout))
            .arg(option("--max-lag", "ENTRIES", lag))
            .args(connection_args())
            .after_help(format!("{SERVER_ADDRESS_HELP}\n\n{EXIT_STATUS_HELP}"))
    },
    run: EntryPoint::Parsed(run),
};

const EXIT_STATUS_HELP: &str = "\
Exit status:
  0  healthy
  1  error: wrong arguments or credentials, or not a quorate server
  2  unreachable: SERVER does not answer
  3  degraded: the cluster takes writes, but has a problem
  4  unavailable: the cluster, or one of its groups, takes no writes";

const TIMEOUT_DEFAULT_S: f64 = 3.0;
const TIMEOUT_MAX_S: f64 = 3600.0;

/// The default of `--max-lag`, in log entries. Under load even a healthy follower lags by the few entries that are in
/// flight.
const DEFAULT_MAX_LAG_ENTRIES: u64 = 10_000;

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let timeout = parse_timeout(arguments)?;
    let lag_max = arguments
        .number("--max-lag")?
        .unwrap_or(DEFAULT_MAX_LAG_ENTRIES);
    let server = arguments.endpoint(&arguments.positional[0])?;
    let report = match probe::probe_cluster(&server, timeout) {
        Ok(probes) => groups::cluster_report(&server, &probes, timeout, lag_max),
        Err(error) => Report::from_error(error),
    };
    if arguments.has("--json") {
        outln!("{:#}", render::to_json(&report));
    } else if matches!(report.health, Health::Error | Health::Unreachable) {
        errln!("quorate status: {}", report.problems.join("\n"));
    } else {
        outln!("{}", render::to_text(&report).trim_end());
    }
    match report.health {
        Health::Healthy => Ok(()),
        health => Err(Failure::AlreadyReported(health as u8)),
    }
}

fn parse_timeout(arguments: &Arguments) -> Result<Duration, String> {
    let seconds = arguments.value("--timeout").map(str::parse);
    match seconds.unwrap_or(Ok(TIMEOUT_DEFAULT_S)) {
        Ok(seconds @ 0.001..=TIMEOUT_MAX_S) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err(format!(
            "--timeout: expected seconds, from 0.001 to {TIMEOUT_MAX_S}"
        )),
    }
}
