//! The state of the link to the source (the Redis server named in `REPLICAOF`), as `INFO replication` and `ROLE` report
//! it.
//!
//! While the cluster replicates from a source, its leader presents itself as a replica of that source. The other nodes
//! stay replicas of the leader, as in a chain of Redis servers.

use crate::base::config::redact;
use crate::base::metrics::Fields;
use crate::catalog::{Source, SourcePhase};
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

fn is_link_up(source: &Source, status: Option<&SourceLinkStatus>) -> bool {
    source.position.phase == SourcePhase::Streaming
        && status.is_some_and(|status| status.is_connected)
}

fn link_status(source: &Source, status: Option<&SourceLinkStatus>) -> String {
    if is_link_up(source, status) {
        "up"
    } else {
        "down"
    }
    .into()
}

/// The `quorate_source*` fields of `INFO`. Only the leader has a `status`.
pub fn source_info_fields(
    source: &Source,
    status: Option<&SourceLinkStatus>,
    now_ms: u64,
) -> Fields {
    let (mut fields, position) = (Fields::new(), &source.position);
    let mut add = |name: &str, value: String| fields.push((format!("quorate_source{name}"), value));
    add("", format!("{}:{}", redact(&source.host), source.port));
    add("_phase", position.phase.name().into());
    if matches!(
        position.phase,
        SourcePhase::Streaming | SourcePhase::Detached
    ) {
        add("_replid", position.replication_id.clone());
    }
    add("_offset", position.offset.to_string());
    let count = match &source.dropped_writes {
        Some(dropped) => dropped.count().to_string(),
        None if position.phase == SourcePhase::Connecting => "0".into(),
        None => "-1".into(),
    };
    add("_left_out", count);
    let reasons = source
        .dropped_writes
        .iter()
        .flat_map(|dropped| dropped.reasons());
    for (index, (reason, count)) in reasons.enumerate() {
        // Client libraries split `INFO` values at commas and equals signs.
        let reason = reason.replace([',', '='], " ");
        add(
            &format!("_left_out_{index}"),
            format!("count={count},reason={reason}"),
        );
    }
    if let Some(status) = status.filter(|_| source.is_active()) {
        let lag_bytes = status.offset_received.saturating_sub(position.offset);
        let idle_s = match status.last_io_ms {
            0 => -1,
            at_ms => (now_ms.saturating_sub(at_ms) / 1000) as i64,
        };
        add("_link", link_status(source, Some(status)));
        add("_lag_bytes", lag_bytes.to_string());
        add("_lag_seconds", idle_s.to_string());
        add("_loaded_bytes", status.loaded_bytes.to_string());
        add(
            "_cluster_enabled",
            u8::from(status.is_cluster_node).to_string(),
        );
        if !status.error.is_empty() {
            add("_trouble", status.error.replace(['\r', '\n'], " "));
        }
    }
    fields
}

/// The fields that replace `role:master` on a leader that replicates from a source.
pub fn replica_info_fields(
    source: &Source,
    status: Option<&SourceLinkStatus>,
    now_ms: u64,
) -> Fields {
    let position = &source.position;
    let up = status.filter(|_| is_link_up(source, status));
    let idle_s = up.map(|status| (now_ms.saturating_sub(status.last_io_ms) / 1000).to_string());
    let received = up.map_or(0, |status| status.offset_received);
    let is_loading = position.phase == SourcePhase::Loading;
    let fields = [
        ("role", "slave".into()),
        ("master_host", redact(&source.host).into_owned()),
        ("master_port", source.port.to_string()),
        ("master_link_status", link_status(source, status)),
        ("master_last_io_seconds_ago", idle_s.unwrap_or("-1".into())),
        ("master_sync_in_progress", u8::from(is_loading).to_string()),
        (
            "slave_read_repl_offset",
            received.max(position.offset).to_string(),
        ),
        ("slave_repl_offset", position.offset.to_string()),
        // Priority 0 keeps a Sentinel from promoting this node.
        ("slave_priority", "0".into()),
        ("slave_read_only", "1".into()),
    ];
    fields.map(|(name, value)| (name.into(), value)).into()
}

/// The reply to `ROLE` on a leader that replicates from a source.
pub fn replica_role_reply(source: &Source, status: Option<&SourceLinkStatus>) -> Reply<'static> {
    let (state, offset) = match source.position.phase {
        _ if is_link_up(source, status) => ("connected", source.position.offset as i64),
        SourcePhase::Loading => ("sync", -1),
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
