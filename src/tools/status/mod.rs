//! `quorate status`: the members, leader, lag and last backup of a cluster, and its health as the exit status.
//!
//! `probe.rs` surveys the nodes, `node::health` evaluates the survey, and `render.rs` prints the result.

mod probe;
mod render;

use std::time::Duration;

use crate::base::duration::SECOND;
use crate::base::limits::HEALTHY_LAG_ENTRIES_MAX;
use crate::node::health::{Health, Report};

use super::arguments::Arguments;
use super::options::{
    LOCAL_SERVER, SERVER_ADDRESS_HELP, connection_args, flag, option, positional,
};
use super::outcome::Failure;
use super::output::{errln, outln};
use super::{EntryPoint, Tool};

pub use probe::{member_endpoint, survey_cluster};

pub const TOOL: Tool = Tool {
    name: "status",
    summary: "Show a cluster's health, members, leader, lag and last backup",
    details: "\
Shows a cluster's health with the next step for each problem, and the members of all its groups. It asks SERVER,
and with the same credentials any member that SERVER cannot report on. The user needs +info +raft|peers, and in
a partitioned cluster +raft|groups.",
    define_arguments: |command| {
        let timeout = "How long to wait for SERVER, and then for the others [default: 3]";
        let lag = "A member that lags by more log entries is a problem [default: 10000]";
        command
            .arg(positional("SERVER", "Any member of the cluster").required(false).default_value(LOCAL_SERVER))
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

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let timeout = parse_timeout(arguments)?;
    let lag_max = arguments
        .number("--max-lag")?
        .unwrap_or(HEALTHY_LAG_ENTRIES_MAX);
    let named = arguments.positional.first();
    let server = arguments.endpoint(named.map_or(LOCAL_SERVER, String::as_str))?;
    let report = match survey_cluster(&server, timeout) {
        Ok(survey) => Report::new(&survey, lag_max),
        Err(error) => Report::from_error(&error),
    };
    if arguments.has("--json") {
        outln!("{:#}", report.to_json());
    } else if matches!(report.health(), Health::Error | Health::Unreachable) {
        errln!("quorate status: {}", report.problems[0].message);
        if named.is_none() && report.health() == Health::Unreachable {
            errln!("For a node at another address: quorate status HOST:PORT");
        }
    } else {
        outln!("{}", render::to_text(&report).trim_end());
    }
    match report.health() {
        Health::Healthy => Ok(()),
        health => Err(Failure::AlreadyReported(health as u8)),
    }
}

fn parse_timeout(arguments: &Arguments) -> Result<Duration, String> {
    let timeout = arguments.duration("--timeout", SECOND);
    match timeout.map(|timeout| timeout.map_or(TIMEOUT_DEFAULT_S, |given| given.as_secs_f64())) {
        Ok(seconds @ 0.001..=TIMEOUT_MAX_S) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err(format!(
            "--timeout: expected seconds, from 0.001 to {TIMEOUT_MAX_S}"
        )),
    }
}
