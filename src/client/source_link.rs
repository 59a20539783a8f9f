//! The state of the link to the source, as `INFO replication` and `ROLE` report it.
//!
//! While the cluster replicates from a source, its leader presents itself as a replica of that source. The other nodes
//! stay replicas of the leader, as in a chain of Redis servers.

use crate::base::config::redact;
use crate::base::metrics::Fields;
use crate::catalog::{Phase, Source};
use crate::net::resp::Reply;

/// The link's status, known only to the node that connects to the source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceLinkStatus {
    pub is_connected: bool,
    /// The replication offset received so far, which may be ahead of the applied one.
    pub offset_received: u64,
    /// When data last arrived, in Unix ms, or 0.
    pub last_io_ms: u64,
    /// Snapshot bytes received during a full sync.
    pub loaded_bytes: u64,
    /// The source runs in cluster mode, so it may have only part of the keys.
    pub is_cluster_node: bool,
    /// Why the link is down. Empty if there is no error.
    pub error: String,
}

fn is_link_up(source: &Source, report: Option<&SourceLinkStatus>) -> bool {
    source.position.phase == Phase::Streaming && report.is_some_and(|report| report.is_connected)
}

fn link_status(source: &Source, report: Option<&SourceLinkStatus>) -> String {
    if is_link_up(source, report) {
        "up"
    } else {
        "down"
    }
    .into()
}

/// The `quorate_source*` fields of `INFO`. Only the leader has a `report`.
pub fn source_fields(source: &Source, report: Option<&SourceLinkStatus>, now_ms: u64) -> Fields {
    let (mut fields, position) = (Fields::new(), &source.position);
    let mut add = |name: &str, value: String| fields.push((format!("quorate_source{name}"), value));
    add("", format!("{}:{}", redact(&source.host), source.port));
    add("_phase", position.phase.name().into());
    if matches!(position.phase, Phase::Streaming | Phase::Detached) {
        add("_replid", position.id.clone());
    }
    add("_offset", position.offset.to_string());
    let count = match &source.dropped {
        Some(dropped) => dropped.count().to_string(),
        None if position.phase == Phase::Connecting => "0".into(),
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
    if let Some(report) = report.filter(|_| source.is_active()) {
        let lag_bytes = report.offset_received.saturating_sub(position.offset);
        let idle_ms = now_ms.saturating_sub(report.last_io_ms);
        add("_link", link_status(source, Some(report)));
        add("_lag_bytes", lag_bytes.to_string());
        add("_lag_seconds", (idle_ms / 1000).to_string());
        add("_loaded_bytes", report.loaded_bytes.to_string());
        add(
            "_cluster_enabled",
            u8::from(report.is_cluster_node).to_string(),
        );
        if !report.error.is_empty() {
            add("_trouble", report.error.replace(['\r', '\n'], " "));
        }
    }
    fields
}

/// The fields that replace `role:master` on a leader that replicates from a source.
pub fn replica_fields(source: &Source, report: Option<&SourceLinkStatus>, now_ms: u64) -> Fields {
    let position = &source.position;
    let up = report.filter(|_| is_link_up(source, report));
    let idle_s = up.map(|report| (now_ms.saturating_sub(report.last_io_ms) / 1000).to_string());
    let received = up.map_or(0, |report| report.offset_received);
    let is_loading = position.phase == Phase::Loading;
    let fields = [
        ("role", "slave".into()),
        ("master_host", redact(&source.host).into_owned()),
        ("master_port", source.port.to_string()),
        ("master_link_status", link_status(source, report)),
        ("master_last_io_seconds_ago", idle_s.unwrap_or("-1".into())),
        ("master_sync_in_progress", u8::from(is_loading).to_string()),
        (
            "slave_read_repl_offset",
            received.max(position.offset).to_string(),
        ),
        ("slave_repl_offset", position.offset.to_string()),
        // A Sentinel must not promote it.
        ("slave_priority", "0".into()),
        ("slave_read_only", "1".into()),
    ];
    fields.map(|(name, value)| (name.into(), value)).into()
}

/// `ROLE` on a leader that replicates from a source.
pub fn replica_role(source: &Source, report: Option<&SourceLinkStatus>) -> Reply<'static> {
    let (state, offset) = match source.position.phase {
        _ if is_link_up(source, report) => ("connected", source.position.offset as i64),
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
