//! One member's state and problems.

use crate::base::clock;
use crate::base::error::WITHHELD_VOTE_MESSAGE;
use crate::base::limits::CLOCK_SKEW_WARN_MS;
use crate::base::metrics::format_human_bytes;
use crate::raft::CheckpointProgress;

use super::problem::{Kind, Problem};
use super::survey::{NodeInfo, ProbeError};

#[derive(Clone, Default)]
pub struct Member {
    /// `None`, like the role, if no member of the group has responded.
    pub id: Option<String>,
    pub role: Option<String>,
    pub address: String,
    pub is_voter: bool,
    pub zone: Option<String>,
    /// Whether the leader can reach the member or, if there is no leader, whether the survey could.
    pub reachable: Option<bool>,
    /// How many entries of the leader's log the member lacks.
    pub lag_entries: Option<u64>,
    /// The member is reachable, has caught up, can vote and write its log, and is not stopping.
    pub is_ready: bool,
    /// All `None` or false if the member has not responded.
    pub own: SelfReport,
}

/// What a member reports about itself.
#[derive(Clone, Default)]
pub struct SelfReport {
    pub applied_index: Option<u64>,
    pub version: Option<String>,
    /// The Git commit of the member's build.
    pub commit: Option<String>,
    pub memory_bytes: Option<u64>,
    pub memory_limit_bytes: Option<u64>,
    pub disk_available_bytes: Option<u64>,
    pub disk_size_bytes: Option<u64>,
    pub console_url: Option<String>,
    pub incoming_checkpoint: Option<CheckpointProgress>,
    /// While it copies the eventual databases from another node: how many percent it has.
    pub eventual_loading_percent: Option<u64>,
    /// No other node takes the changes of its eventual databases.
    pub is_eventual_cut_off: bool,
    pub has_disk_fault: bool,
    pub is_witness: bool,
    /// Its writes have durability `all` by default.
    pub needs_all_voters: bool,
}

impl SelfReport {
    pub(super) fn new(node: &NodeInfo) -> SelfReport {
        SelfReport {
            applied_index: node.number("raft_applied_index"),
            version: node.non_empty("quorate_version"),
            commit: node.non_empty("quorate_commit"),
            memory_bytes: node.number("used_memory"),
            memory_limit_bytes: node.number("maxmemory").filter(|limit| *limit > 0),
            disk_available_bytes: node.number("node_disk_available_bytes"),
            disk_size_bytes: node.number("node_disk_size_bytes"),
            console_url: node.non_empty("node_console_url"),
            incoming_checkpoint: node
                .field("quorate_sync_phase")
                .map(|phase| CheckpointProgress {
                    bytes: node.number("master_sync_read_bytes").unwrap_or(0),
                    total_bytes: node.number("master_sync_total_bytes"),
                    remaining_ms: node.number("quorate_sync_remaining_ms"),
                    is_installing: phase == "installing",
                }),
            eventual_loading_percent: node
                .number("node_eventual_loaded_percent")
                .filter(|percent| *percent < 100),
            is_eventual_cut_off: node.is_set("node_eventual_cut_off"),
            is_witness: node.is_set("node_witness"),
            needs_all_voters: node.text("durability") == "all" && !node.is_set("node_witness"),
            has_disk_fault: !node.text("log_failure").is_empty()
                || node.is_set("node_disk_stalled"),
        }
    }
}

impl Member {
    pub fn has_role(&self, role: &str) -> bool {
        self.role.as_deref() == Some(role)
    }

    /// Also true for a witness that is a learner.
    pub fn is_witness(&self) -> bool {
        self.own.is_witness || self.has_role("witness")
    }

    /// Whether the member may be acknowledging log entries.
    pub(super) fn can_acknowledge(&self) -> bool {
        self.reachable != Some(false)
            && !self.own.has_disk_fault
            && self.own.incoming_checkpoint.is_none()
    }

    pub(super) fn check_ready(
        &self,
        node: Option<&NodeInfo>,
        error: Option<&ProbeError>,
        lag_max: u64,
    ) -> bool {
        // An earlier release lacks `node_ready`, and its witness may reject the credentials.
        let is_running_witness = self.is_witness() && matches!(error, Some(ProbeError::Refused(_)));
        let reports_ready = node.map_or(is_running_witness, |node| {
            node.text("node_ready") != "0"
                && node.is_set("raft_has_quorum")
                && !node.is_set("loading")
                && !node.is_set("raft_vote_withheld")
        });
        let is_current =
            self.lag_entries <= Some(lag_max) && self.own.incoming_checkpoint.is_none();
        reports_ready && is_current && self.reachable == Some(true) && !self.own.has_disk_fault
    }

    /// `node` is the member's response. `handshake_error` is why the leader cannot connect to it.
    pub(super) fn problems(
        &self,
        node: Option<&NodeInfo>,
        handshake_error: Option<&str>,
        has_leader: bool,
        lag_max: u64,
    ) -> Vec<Problem> {
        let address = &self.address;
        // Replacing a member needs a quorum.
        let down = if has_leader {
            Kind::MEMBER_DOWN
        } else {
            Kind {
                next_step: "Start it, or repair its network.",
                ..Kind::MEMBER_DOWN
            }
        };
        let replication = match (
            &self.own.incoming_checkpoint,
            self.reachable,
            handshake_error,
        ) {
            (_, Some(false), Some(error)) => Some((
                Kind::HANDSHAKE_FAILED,
                format!("{address} is unreachable: {error}"),
            )),
            (Some(progress), ..) => Some((Kind::MEMBER_LAGS, format!("{address} is {progress}"))),
            // It reports the cause itself.
            (_, Some(false), None) if self.own.has_disk_fault => None,
            (_, Some(false), None) => Some((down, format!("{address} is unreachable"))),
            (_, None, _) => Some((Kind::MEMBER_UNKNOWN, format!("{address}: state unknown"))),
            (_, Some(true), _) => {
                let lag = self.lag_entries.filter(|lag| *lag > lag_max);
                lag.map(|lag| {
                    (
                        Kind::MEMBER_LAGS,
                        format!("{address} lags by {lag} entries"),
                    )
                })
            }
        };
        let faults = node.map_or(Vec::new(), self_reported_problems).into_iter();
        let all = replication
            .into_iter()
            .chain(faults.map(|(kind, fault)| (kind, format!("{address}: {fault}"))));
        all.map(|(kind, message)| Problem {
            member: Some(address.clone()),
            ..Problem::new(kind, message)
        })
        .collect()
    }
}

fn self_reported_problems(node: &NodeInfo) -> Vec<(Kind, String)> {
    let disk_kind = |kind| {
        if node.is_leader() {
            Kind::LEADER_CANNOT_WRITE
        } else {
            kind
        }
    };
    let mut faults = Vec::new();
    for (kind, what, field) in [
        (disk_kind(Kind::LOG_FAILURE), "log failure", "log_failure"),
        (
            Kind::DIVERGENCE,
            "replica divergence detected",
            "raft_digest_mismatch",
        ),
        (Kind::BACKUP_FAILED, "backup failed", "backup_trouble"),
        (Kind::ARCHIVE_FAILED, "archiving failed", "archive_error"),
        (Kind::CERTIFICATE_EXPIRES, "TLS", "node_certificate_warning"),
        (
            Kind::SLOTS_LOCKED,
            "slots stay locked by transactions of silent groups",
            "node_lock_holders",
        ),
    ] {
        faults.extend(
            node.non_empty(field)
                .map(|reason| (kind, format!("{what}: {reason}"))),
        );
    }
    let has_log_failure = !node.text("log_failure").is_empty();
    for (kind, what, is_present) in [
        (
            Kind::CHECKPOINT_FAILED,
            "checkpoint failed",
            node.text("rdb_last_bgsave_status") == "err",
        ),
        (
            disk_kind(Kind::DISK_STALLED),
            "disk stalled",
            node.is_set("node_disk_stalled") && !has_log_failure,
        ),
        (
            Kind::LEADER_DIVERGED,
            "the leader is quarantined",
            node.is_leader() && node.is_set("raft_quarantined"),
        ),
        (
            Kind::MEMORY_FULL,
            "maxmemory is reached: writes that need memory are refused",
            node.is_leader() && node.is_set("node_memory_full"),
        ),
    ] {
        faults.extend(is_present.then(|| (kind, what.into())));
    }
    if let Some(free) = node.number("node_disk_available_bytes")
        && Some(free) < node.number("node_checkpoint_bytes")
        && !has_log_failure
        && !node.is_set("rdb_bgsave_in_progress")
    {
        let free = format_human_bytes(free);
        faults.push((
            Kind::DISK_LOW,
            format!("{free} of disk space is free, less than its last checkpoint takes"),
        ));
    }
    let skew_ms: i64 = node.text("raft_clock_skew_ms").parse().unwrap_or(0);
    if skew_ms.unsigned_abs() >= CLOCK_SKEW_WARN_MS {
        faults.push((
            Kind::CLOCK_SKEW,
            format!("clock skew: {}", clock::describe_skew(skew_ms)),
        ));
    }
    if node.is_set("raft_vote_withheld") {
        let text = match node.is_set("raft_has_quorum") {
            true => "does not vote until it has caught up after a machine crash".into(),
            false => format!("does not vote: {WITHHELD_VOTE_MESSAGE}"),
        };
        faults.push((Kind::VOTE_WITHHELD, text));
    }
    faults
}
