//! The state of the link to the source, as `INFO replication` and `ROLE` report it.
//!
//! While the cluster follows a source, its leader presents itself as a replica of that source. The other nodes stay
//! replicas of the leader, as in a chain of Redis servers.

use crate::catalog::{Phase, Source};
use crate::config::redact;
use crate::metrics::Fields;
use crate::resp::Reply;

/// What the node knows that asks it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FollowReport {
    pub is_connected: bool,
    /// Bytes of its history that have come; some may not be written here yet.
    pub offset_received: u64,
    /// When something came last, Unix ms; 0: never.
    pub heard_ms: u64,
    /// Bytes of its data that came, while that loads.
    pub loaded_bytes: u64,
    /// The source runs in cluster mode, so it may have only part of the keys.
    pub is_cluster_node: bool,
    /// Why it is not followed now; empty: it is.
    pub trouble: String,
}

fn is_link_up(source: &Source, report: Option<&FollowReport>) -> bool {
    source.reached.phase == Phase::Following && report.is_some_and(|report| report.is_connected)
}

fn link_status(source: &Source, report: Option<&FollowReport>) -> String {
    if is_link_up(source, report) {
        "up"
    } else {
        "down"
    }
    .into()
}

/// The lines of a source. Without a `report` this node does not ask it: the leader does.
pub fn source_fields(source: &Source, report: Option<&FollowReport>, now_ms: u64) -> Fields {
    let (mut fields, reached) = (Fields::new(), &source.reached);
    let mut add = |name: &str, value: String| fields.push((format!("quorate_source{name}"), value));
    add("", format!("{}:{}", redact(&source.host), source.port));
    add("_phase", reached.phase.name().into());
    if matches!(reached.phase, Phase::Following | Phase::Left) {
        add("_replid", reached.id.clone());
    }
    add("_offset", reached.offset.to_string());
    let count = match &source.dropped {
        Some(dropped) => dropped.count().to_string(),
        None if reached.phase == Phase::Connecting => "0".into(),
        None => "-1".into(),
    };
    add("_left_out", count);
    let reasons = source.dropped.iter().flat_map(|dropped| dropped.reasons());
    for (at, (reason, count)) in reasons.enumerate() {
        // Clients split such a value at commas and equals signs.
        let reason = reason.replace([',', '='], " ");
        add(
            &format!("_left_out_{at}"),
            format!("count={count},reason={reason}"),
        );
    }
    if let Some(report) = report.filter(|_| source.is_followed()) {
        let lag_bytes = report.offset_received.saturating_sub(reached.offset);
        let silent_ms = now_ms.saturating_sub(report.heard_ms);
        add("_link", link_status(source, Some(report)));
        add("_lag_bytes", lag_bytes.to_string());
        add("_lag_seconds", (silent_ms / 1000).to_string());
        add("_loaded_bytes", report.loaded_bytes.to_string());
        add(
            "_cluster_enabled",
            u8::from(report.is_cluster_node).to_string(),
        );
        if !report.trouble.is_empty() {
            add("_trouble", report.trouble.replace(['\r', '\n'], " "));
        }
    }
    fields
}

/// What a leader that follows a source reports in place of `role:master`.
pub fn replica_fields(source: &Source, report: Option<&FollowReport>, now_ms: u64) -> Fields {
    let reached = &source.reached;
    let up = report.filter(|_| is_link_up(source, report));
    let silent_s = up.map(|report| (now_ms.saturating_sub(report.heard_ms) / 1000).to_string());
    let received = up.map_or(0, |report| report.offset_received);
    let is_loading = reached.phase == Phase::Loading;
    let fields = [
        ("role", "slave".into()),
        ("master_host", redact(&source.host).into_owned()),
        ("master_port", source.port.to_string()),
        ("master_link_status", link_status(source, report)),
        (
            "master_last_io_seconds_ago",
            silent_s.unwrap_or("-1".into()),
        ),
        ("master_sync_in_progress", u8::from(is_loading).to_string()),
        (
            "slave_read_repl_offset",
            received.max(reached.offset).to_string(),
        ),
        ("slave_repl_offset", reached.offset.to_string()),
        // A Sentinel must not promote it.
        ("slave_priority", "0".into()),
        ("slave_read_only", "1".into()),
    ];
    fields.map(|(name, value)| (name.into(), value)).into()
}

/// `ROLE` on a leader that follows a source.
pub fn replica_role(source: &Source, report: Option<&FollowReport>) -> Reply<'static> {
    let (state, offset) = match source.reached.phase {
        _ if is_link_up(source, report) => ("connected", source.reached.offset as i64),
        Phase::Loading => ("sync", -1),
        _ => ("connect", -1),
    };
    Reply::Array(vec![
        Reply::bulk_owned("slave"),
        Reply::bulk_owned(&*redact(&source.host)),
        Reply::Int(source.port.into()),
        Reply::bulk_owned(state),
        Reply::Int(offset),
    ])
}
