//! `quorate cutover`: switches from a Redis master (the *source*) to the quorate cluster that replicates it (the
//! *target*), without losing a write.
//!
//! 1. Check both servers (`checks.rs`). Nothing has changed yet.
//! 2. Pause the source's writes, and wait until the target has reached the source's offset.
//! 3. Repeat the checks, and verify that the source is still paused. If a check fails, lift the pause.
//! 4. Promote the target by sending it `REPLICAOF NO ONE`.
//! 5. Verify that the source accepted no writes, and the target began no new sync, between steps 3 and 4.
//!
//! The source cannot be a quorate cluster: the offsets in its `INFO` are log indexes.

mod checks;

use std::time::{Duration, Instant};

use clap::Command;

use crate::base::duration::SECOND;
use crate::net::resp_client::{Endpoint, Reply};

use super::arguments::Arguments;
use super::groups::is_partitioned;
use super::link::{Link, other_masters};
use super::options::{option, positional, with_two_server_options};
use super::outcome::{ALLOW_PARTIAL, Failure};
use super::output::{errln, outln};
use super::{EntryPoint, Tool};

use checks::{
    Refusal, check_replication_link, check_replication_source, describe_dropped_writes,
    describe_maxmemory_excess, sent_only_pings,
};

pub const TOOL: Tool = Tool {
    name: "cutover",
    summary: "Switch from a Redis master to the cluster that replicates it",
    details: "\
Pauses the writes of SOURCE until TARGET has all of them and takes writes itself. Then move your clients,
before the pause ends.

It refuses, with status 1 and SOURCE not paused, if TARGET replicates another server, the link is down, or
SOURCE is a replica. Without --allow-partial it also refuses if TARGET has dropped writes or is over its
maxmemory, or if SOURCE is one of several masters of a Redis Cluster.",
    define_arguments,
    run: EntryPoint::Parsed(run),
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the target may take to reconnect, and to receive the last writes. Each timeout is capped at half of the
/// pause duration (`--hold`).
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Error codes that guarantee that the command was not executed.
const NOT_EXECUTED_ERROR_CODES: [&str; 4] = ["ERR", "NOPERM", "NOAUTH", "MOVED"];

struct Cutover {
    source: Link,
    target: Link,
    /// Cleared if the target's leader cannot be reached from here. A follower knows the replication id and the offset,
    /// which prove that the target has caught up, but not the state of the replication link.
    can_reach_leader: bool,
    pause_duration: Duration,
    allows_partial: bool,
}

/// The source's replication position when the preconditions were checked, and what the target lacks.
struct CheckResult {
    replication_id: String,
    source_offset: u64,
    /// Descriptions of the data that the target lacks or may evict. `--allow-partial` accepts these.
    omissions: Vec<String>,
}

fn define_arguments(command: Command) -> Command {
    let hold = "How long writes are paused at SOURCE [default: 30]";
    with_two_server_options(command.args([
        positional("SOURCE", "The Redis or Valkey master"),
        positional(
            "TARGET",
            "A node of the cluster that replicates it (REPLICAOF)",
        ),
        option("--hold", "SECONDS", hold),
    ]))
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let pause_duration = arguments
        .duration("--hold", SECOND)?
        .unwrap_or(30 * SECOND)
        .max(SECOND);
    let source = arguments.source_endpoint(&arguments.positional[0])?;
    let target = arguments.endpoint(&arguments.positional[1])?;
    let mut cutover = Cutover {
        source: Link::connect(source.clone(), REQUEST_TIMEOUT)?,
        target: Link::connect(target.clone(), REQUEST_TIMEOUT)?,
        can_reach_leader: true,
        pause_duration,
        allows_partial: arguments.has(ALLOW_PARTIAL),
    };
    let prepared = cutover.check_before_pause();
    prepared.map_err(|reason| format!("{reason}\nNothing was changed."))?;

    let paused_at = Instant::now();
    let pause = [
        "CLIENT",
        "PAUSE",
        &pause_duration.as_millis().to_string(),
        "WRITE",
    ];
    let reply = cutover.source.call(&pause);
    if let Reply::Error(error) = reply.map_err(|reason| cutover.abort_and_unpause(&reason))? {
        return Err(format!("{source}: CLIENT PAUSE: {error}\nNothing was changed.").into());
    }
    let checked = cutover.wait_for_catch_up(paused_at);
    let checked = checked.map_err(|reason| cutover.abort_and_unpause(&reason))?;
    cutover.promote_target(paused_at)?;
    cutover.verify_no_writes_lost(&checked, paused_at).map_err(|reason| {
        format!("{target} takes writes now, but may lack some of {source}: {reason}\nKeep {source} and compare the two.")
    })?;

    for omission in &checked.omissions {
        errln!("left out: {omission}");
    }
    let offset = checked.source_offset;
    match checked.omissions.is_empty() {
        true => outln!("{target} has all up to offset {offset} and takes writes."),
        false => outln!("{target} is at offset {offset}, with omissions, and takes writes."),
    }
    let remaining = pause_duration.saturating_sub(paused_at.elapsed()).as_secs();
    outln!("Move your clients there now: {source} stays paused for {remaining} more seconds.");
    Ok(())
}

impl Cutover {
    /// Runs the checks before the pause, and retries them while the target reconnects.
    fn check_before_pause(&mut self) -> Result<(), String> {
        if !self
            .source
            .info("server")?
            .text("quorate_version")
            .is_empty()
        {
            return Err("the source is a quorate node, which reports no replication offset to wait for: stop its \
                        clients, run quorate compare, then REPLICAOF NO ONE at the target"
                .into());
        }
        if is_partitioned(&self.target.info("cluster")?) {
            return Err("the target is partitioned, and so cannot replicate a source: stop the source's writers, and \
                        use quorate import"
                .into());
        }
        let started = Instant::now();
        loop {
            self.connect_to_leader()?;
            match self.check_preconditions() {
                Err(Refusal::Transient(_))
                    if started.elapsed() < RECONNECT_TIMEOUT.min(self.pause_duration / 2) =>
                {
                    std::thread::sleep(10 * POLL_INTERVAL);
                }
                checked => return checked.map(drop).map_err(Refusal::into_message),
            }
        }
    }

    /// If the target node is a Raft follower, reconnects to its leader.
    fn connect_to_leader(&mut self) -> Result<(), String> {
        let raft = self.target.info("raft")?;
        let address = raft.text("raft_leader_address");
        if !self.can_reach_leader || address.is_empty() || raft.text("raft_role") == "leader" {
            return Ok(());
        }
        let leader = Endpoint::parse(address).and_then(|Endpoint { host, port, .. }| {
            let endpoint = self.target.endpoint.clone();
            let mut leader = Link::connect(
                Endpoint {
                    host,
                    port,
                    ..endpoint
                },
                REQUEST_TIMEOUT,
            )?;
            // Behind NAT, the leader's advertised address may belong to an unrelated server.
            match leader.info("raft")?.text("raft_cluster_id") == raft.text("raft_cluster_id") {
                true => Ok(leader),
                false => Err(format!("{address} is not in the same cluster")),
            }
        });
        match leader {
            Ok(leader) => self.target = leader,
            Err(reason) => {
                errln!(
                    "cannot reach the target's leader ({reason}); continuing through the follower"
                );
                self.can_reach_leader = false;
            }
        }
        Ok(())
    }

    fn check_preconditions(&mut self) -> Result<CheckResult, Refusal> {
        let target = self
            .target
            .info("replication")
            .map_err(Refusal::Permanent)?;
        let source = self
            .source
            .info("replication")
            .map_err(Refusal::Permanent)?;
        check_replication_source(&source, &target)?;
        check_replication_link(&source, self.can_reach_leader.then_some(&target))?;
        let mut omissions = describe_dropped_writes(&target);
        omissions.extend(self.describe_other_masters().map_err(Refusal::Permanent)?);
        let memory = self.target.info("memory").map_err(Refusal::Permanent)?;
        omissions.extend(describe_maxmemory_excess(&memory));
        if !omissions.is_empty() && !self.allows_partial {
            return Err(Refusal::Permanent(format!(
                "the target lacks data:\n  {}\n{ALLOW_PARTIAL} accepts that",
                omissions.join("\n  ")
            )));
        }
        Ok(CheckResult {
            replication_id: source.text("master_replid").into(),
            source_offset: source
                .number("master_repl_offset")
                .map_err(Refusal::Permanent)?,
            omissions,
        })
    }

    /// Describes the keys that the source lacks if it is one of several masters of a Redis Cluster.
    fn describe_other_masters(&mut self) -> Result<Option<String>, String> {
        if self.source.info("cluster")?.is_cluster() != Some(true) {
            return Ok(None);
        }
        let others = match self.source.call(&["CLUSTER", "NODES"])?.into_result() {
            Ok(nodes) => other_masters(&nodes.text()).join(", "),
            Err(error) => format!("CLUSTER NODES: {error}"),
        };
        let text =
            format!("the keys of the other masters of the source's Redis Cluster ({others})");
        Ok((!others.is_empty()).then_some(text))
    }

    /// Waits until the target has received the last writes of the paused source, then checks the preconditions again.
    fn wait_for_catch_up(&mut self, paused_at: Instant) -> Result<CheckResult, String> {
        let source = self.source.info("replication")?;
        let end = source.number("master_repl_offset")?;
        loop {
            let target = self.target.info("replication")?;
            check_replication_source(&source, &target).map_err(Refusal::into_message)?;
            let offset = target.number("quorate_source_offset")?;
            if offset >= end {
                break;
            }
            if paused_at.elapsed() > CATCH_UP_TIMEOUT.min(self.pause_duration / 2) {
                return Err(format!(
                    "the target has not caught up: it is at offset {offset} of {end}"
                ));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let checked = self.check_preconditions().map_err(Refusal::into_message)?;
        // The last quarter of the pause is reserved for the switch.
        if paused_at.elapsed() > self.pause_duration - self.pause_duration / 4 {
            return Err("the pause ends before the switch: give a longer --hold".into());
        }
        if checked.replication_id != source.text("master_replid")
            || !sent_only_pings(end, checked.source_offset, paused_at.elapsed())
        {
            return Err("the source has taken writes during the pause".into());
        }
        Ok(CheckResult {
            source_offset: end,
            ..checked
        })
    }

    /// Aborts the cutover by sending `CLIENT UNPAUSE` to the source. Returns the error message: `reason`, followed by
    /// whether the source is unpaused.
    fn abort_and_unpause(&self, reason: &str) -> String {
        let source = &self.source.endpoint;
        // Use a new connection, because the first one may be broken or have a reply outstanding.
        let connected = Link::connect(source.clone(), REQUEST_TIMEOUT);
        match connected.and_then(|mut server| server.call_text(&["CLIENT", "UNPAUSE"])) {
            Ok(_) => format!("{reason}\nNothing was switched: {source} takes writes as before."),
            Err(error) => format!(
                "{reason}\nNothing was switched, but {source} may stay paused for {} seconds: {error}",
                self.pause_duration.as_secs()
            ),
        }
    }

    fn promote_target(&mut self, paused_at: Instant) -> Result<(), String> {
        let remaining = self.pause_duration.saturating_sub(paused_at.elapsed());
        let timeout = self
            .target
            .client
            .set_timeout(Some(remaining.max(POLL_INTERVAL)));
        timeout.map_err(|error| self.abort_and_unpause(&error.to_string()))?;
        let reason = match self.target.call(&["REPLICAOF", "NO", "ONE"]) {
            Ok(Reply::Error(error))
                if NOT_EXECUTED_ERROR_CODES
                    .iter()
                    .any(|code| error.starts_with(code)) =>
            {
                return Err(self
                    .abort_and_unpause(&format!("{}: REPLICAOF: {error}", self.target.endpoint)));
            }
            Ok(Reply::Error(reason)) | Err(reason) => reason,
            Ok(_) => return Ok(()),
        };
        // The switch may have happened, so keep the pause: new writes at the source would be lost.
        let (source, target) = (&self.source.endpoint, &self.target.endpoint);
        Err(format!(
            "{reason}\nIt is unknown whether {target} takes writes. Repeat REPLICAOF NO ONE there until it answers, \
             before the pause at {source} ends, {} seconds after it began. If {target} is still a replica, CLIENT \
             UNPAUSE at {source} cancels the cutover.",
            self.pause_duration.as_secs()
        ))
    }

    fn verify_no_writes_lost(
        &mut self,
        checked: &CheckResult,
        paused_at: Instant,
    ) -> Result<(), String> {
        let source = self.source.info("replication")?;
        let offset = source.number("master_repl_offset")?;
        if source.text("master_replid") != checked.replication_id
            || !sent_only_pings(checked.source_offset, offset, paused_at.elapsed())
        {
            return Err("the source has taken writes during the switch".into());
        }
        if paused_at.elapsed() >= self.pause_duration {
            return Err("the pause has ended during the switch".into());
        }
        let started = Instant::now();
        // The core that answers INFO may apply the switch a moment later.
        let target = loop {
            let target = self.target.info("replication")?;
            if target.text("quorate_source_phase") == "left" || started.elapsed() > REQUEST_TIMEOUT
            {
                break target;
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        let is_unchanged = target.text("quorate_source_phase") == "left"
            && target.text("quorate_source_replid") == checked.replication_id
            && target.number("quorate_source_offset")? >= checked.source_offset;
        match is_unchanged {
            true => Ok(()),
            false => Err("the target has begun another sync during the switch".into()),
        }
    }
}
