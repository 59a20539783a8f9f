//! Builds the replies to the `RAFT` subcommands, and the fields of `INFO raft` and `INFO replication`. All are pure
//! functions of a [`ClusterView`].

use crate::base::metrics::Fields;
use crate::net::resp::Reply;
use crate::node::raft_status::NodeStatus;
use crate::raft::{CheckpointProgress, Role};

use super::reply::{bulk_string, format_node_id, map_reply, replication_offset};
use super::view::{ClusterView, MemberView};

/// `RAFT LEADER`
pub fn leader(view: &ClusterView) -> Reply<'static> {
    let leader = view.leader();
    leader.map_or(Reply::Null, |leader| bulk_string(leader.address.client()))
}

/// `RAFT STATS`: the fields of `INFO raft` without their prefix.
pub fn stats(view: &ClusterView, status: &NodeStatus) -> Reply<'static> {
    let fields = raft_fields(view, status)
        .into_iter()
        .flat_map(|(name, value)| {
            let name = name.strip_prefix("raft_").unwrap_or(&name).to_string();
            [bulk_string(name), bulk_string(value)]
        });
    Reply::Map(fields.collect())
}

/// `RAFT PEERS`: a map for each member, this node included.
pub fn peers(view: &ClusterView) -> Reply<'static> {
    let number = |value: Option<u64>| value.map_or(Reply::Null, |value| Reply::Int(value as i64));
    let members = view.members.iter().map(|member| {
        map_reply([
            ("id", Reply::Int(member.id as i64)),
            ("address", bulk_string(member.address.to_string())),
            ("role", bulk_string(role_of(view, member))),
            ("reachable", Reply::int_from_bool(member.reachable)),
            ("last_contact_ms", number(member.last_contact_ms)),
            ("matched_index", number(member.matched_index)),
            ("zone", bulk_string(&member.zone)),
        ])
    });
    Reply::Array(members.collect())
}

/// `RAFT DIGEST`: whether the members' data checksums agreed when they were last compared.
pub fn digest(view: &ClusterView) -> Reply<'static> {
    let (agreed, mismatch) = (view.digest.agreed_index, &view.digest.mismatch);
    let state = match (agreed, mismatch) {
        (_, Some(_)) => "alarm",
        (Some(_), None) => "ok",
        (None, None) => "unknown",
    };
    map_reply([
        ("state", bulk_string(state)),
        (
            "agreed_index",
            agreed.map_or(Reply::Null, |index| Reply::Int(index as i64)),
        ),
        (
            "mismatch",
            mismatch.as_ref().map_or(Reply::Null, bulk_string),
        ),
    ])
}

/// The name of this node's role in replies: its Raft role, or `witness` for a follower that stores no keys.
pub fn local_role(view: &ClusterView) -> String {
    let is_witness = view.own().is_some_and(|own| own.is_witness);
    match view.role {
        Role::Follower if is_witness => "witness".to_string(),
        role => role.to_string(),
    }
}

/// A member's role, as far as this node knows.
fn role_of(view: &ClusterView, member: &MemberView) -> String {
    match member {
        _ if member.id == view.node_id => local_role(view),
        _ if Some(member.id) == view.leader_id => Role::Leader.to_string(),
        _ if member.voter && member.is_witness => "witness".to_string(),
        _ if member.voter => Role::Follower.to_string(),
        _ => Role::Learner.to_string(),
    }
}

/// The fields of `INFO raft`.
pub fn raft_fields(view: &ClusterView, status: &NodeStatus) -> Fields {
    let ids = |voters: bool| {
        let members = view.members.iter().filter(|member| member.voter == voters);
        let ids: Vec<String> = members.map(|member| member.id.to_string()).collect();
        ids.join(",")
    };
    let number = |value: Option<u64>| value.map_or("-1".to_string(), |value| value.to_string());
    let leader = view.leader().map(|leader| leader.address.client());
    let (indexes, counters, digest) = (&view.indexes, &view.counters, &view.digest);
    let flag = |yes: bool| u8::from(yes).to_string();
    let mut fields: Fields = [
        ("node_id", view.node_id.to_string()),
        ("cluster_id", format_node_id(view.cluster_id)),
        ("role", local_role(view)),
        (
            "zone",
            view.own().map_or_else(String::new, |own| own.zone.clone()),
        ),
        ("term", view.term.to_string()),
        ("cluster_version", view.version.to_string()),
        ("spoken_version", view.version_spoken.to_string()),
        ("leader_id", number(view.leader_id)),
        ("leader_address", leader.unwrap_or_default()),
        ("has_quorum", flag(view.has_quorum)),
        ("voters", ids(true)),
        ("learners", ids(false)),
        ("last_index", indexes.last.to_string()),
        ("synced_index", indexes.synced.to_string()),
        ("committed_index", indexes.committed.to_string()),
        ("applied_index", indexes.applied.to_string()),
        ("checkpoint_index", indexes.checkpoint.to_string()),
        ("purged_index", indexes.purged.to_string()),
        ("elections", counters.elections.to_string()),
        ("leader_changes", counters.leader_changes.to_string()),
        ("proposals_failed", counters.proposals_failed.to_string()),
        ("batches_forwarded", counters.batches_forwarded.to_string()),
        ("strangers_dropped", counters.strangers_dropped.to_string()),
        ("snapshots_sent", counters.snapshots_sent.to_string()),
        ("snapshots_taken", counters.snapshots_taken.to_string()),
        ("digest_agreed_index", number(digest.agreed_index)),
        ("digest_alarm", flag(digest.mismatch.is_some())),
        (
            "digest_mismatch",
            digest.mismatch.clone().unwrap_or_default(),
        ),
        ("quarantined", flag(status.degraded.is_quarantined)),
        ("clock_skew_ms", status.degraded.clock_skew_ms.to_string()),
        ("vote_withheld", flag(status.degraded.withholds_vote)),
        ("failure", view.failure.clone().unwrap_or_default()),
    ]
    .map(|(name, value)| (format!("raft_{name}"), value))
    .into();
    for (index, member) in view.members.iter().enumerate() {
        let line = format!(
            "id={},address={},role={},reachable={},last_contact_ms={},matched_index={},zone={}",
            member.id,
            member.address,
            role_of(view, member),
            u8::from(member.reachable),
            number(member.last_contact_ms),
            number(member.matched_index),
            member.zone,
        );
        fields.push((format!("raft_member{index}"), line));
    }
    fields
}

/// The fields of `INFO replication`, in Redis' names: the leader is the master, every other member is one of its
/// slaves, and replication offsets are Raft log indexes.
pub fn replication_fields(view: &ClusterView) -> Fields {
    let mut fields: Fields = Vec::new();
    let mut add = |name: &str, value: String| fields.push((name.to_string(), value));
    let own_offset = view.own().map_or(0, |own| replication_offset(view, own));
    if view.is_leader() {
        let others = view
            .members_with_data()
            .filter(|member| member.id != view.node_id);
        // As in Redis, a disconnected replica is not listed.
        let others: Vec<&MemberView> = others.filter(|member| member.reachable).collect();
        add("role", "master".into());
        add("connected_slaves", others.len().to_string());
        for (index, member) in others.into_iter().enumerate() {
            let line = format!(
                "ip={},port={},state=online,offset={},lag={}",
                member.address.host,
                member.address.port,
                replication_offset(view, member),
                member.last_contact_ms.unwrap_or(0) / 1000,
            );
            add(&format!("slave{index}"), line);
        }
    } else {
        let leader = view.leader_id.and_then(|id| view.member(id));
        let address = leader.map(|leader| &leader.address);
        let is_up = view.leader().is_some();
        let last_io_s = leader
            .and_then(|leader| leader.last_contact_ms)
            .map_or("-1".to_string(), |ms| (ms / 1000).to_string());
        add("role", "slave".into());
        add(
            "master_host",
            address.map_or(String::new(), |address| address.host.clone()),
        );
        add(
            "master_port",
            address.map_or(0, |address| address.port).to_string(),
        );
        add(
            "master_link_status",
            if is_up { "up" } else { "down" }.into(),
        );
        add("master_last_io_seconds_ago", last_io_s.clone());
        add("master_sync_in_progress", "0".into());
        add("slave_read_repl_offset", view.indexes.last.to_string());
        add("slave_repl_offset", own_offset.to_string());
        if !is_up {
            add("master_link_down_since_seconds", last_io_s);
        }
        add("slave_priority", "100".into());
        add("replica_announced", "1".into());
        add("connected_slaves", "0".into());
    }
    add("master_failover_state", "no-failover".into());
    add("master_replid", format_node_id(view.replication_id));
    add("master_replid2", format_node_id(0));
    add("master_repl_offset", own_offset.to_string());
    add("second_repl_offset", "-1".into());
    // The Raft log serves as Redis' replication backlog: a returning follower can be sent any entry that is not purged.
    add("repl_backlog_active", "1".into());
    let first = view.indexes.purged + 1;
    add("repl_backlog_first_byte_offset", first.to_string());
    add(
        "repl_backlog_histlen",
        (view.indexes.last + 1).saturating_sub(first).to_string(),
    );
    fields
}

/// Shows an incoming checkpoint in the fields of `INFO replication`, as Redis shows a full sync.
pub fn insert_sync_fields(fields: &mut Fields, progress: Option<CheckpointProgress>) {
    let position = fields
        .iter()
        .position(|(name, _)| name == "master_sync_in_progress");
    let Some((index, progress)) = position.zip(progress) else {
        return;
    };
    let number = |value: Option<u64>| value.map_or("-1".to_string(), |value| value.to_string());
    let added = [
        ("master_sync_in_progress", "1".into()),
        ("master_sync_total_bytes", number(progress.total_bytes)),
        ("master_sync_read_bytes", progress.bytes.to_string()),
        (
            "master_sync_left_bytes",
            number(progress.total_bytes.map(|total| total - progress.bytes)),
        ),
        (
            "master_sync_perc",
            format!("{}.00", progress.percent().unwrap_or(0)),
        ),
        ("quorate_sync_phase", progress.phase().into()),
        ("quorate_sync_remaining_ms", number(progress.remaining_ms)),
    ];
    fields.splice(
        index..=index,
        added.map(|(name, value)| (name.into(), value)),
    );
}
