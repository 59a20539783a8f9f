//! Renders a report as JSON. `docs/command-line.md` specifies it: add fields, never change one.

use serde_json::{Value, json};

use super::backup::Backup;
use super::groups::GroupStatus;
use super::member::Member;
use super::problem::Problem;
use super::report::{Event, Report};
use super::survey::InfoRecord;

impl Report {
    pub fn to_json(&self) -> Value {
        let event = |event: &Event| json!({"time_ms": event.time_ms, "member": event.member, "level": event.level, "message": event.message});
        let mut object = common_fields(self);
        object["node_id"] = json!(self.seed_id);
        object["events"] = self.events.iter().map(event).collect();
        if !self.groups.is_empty() {
            object["groups"] = self.groups.iter().map(group_json).collect();
        }
        object
    }
}

/// The fields that both the cluster and each group have.
fn common_fields(report: &Report) -> Value {
    let reason = |problem: &Problem| {
        json!({
            "kind": problem.kind.name,
            "health": problem.kind.health.name(),
            "group": problem.group,
            "member": problem.member,
            "message": problem.message,
            "next_step": problem.kind.next_step,
        })
    };
    let backup = |backup: &Backup| {
        json!({
            "last_time": backup.last.map(|file| file.time_s),
            "last_age_seconds": backup.last.and_then(|file| file.age_s),
            "last_bytes": backup.last.and_then(|file| file.bytes),
            "failing": backup.is_failing,
        })
    };
    let mut object = json!({
        "health": report.health().name(),
        "problems": Vec::from_iter(report.problems.iter().map(|problem| &problem.message)),
        "notes": report.notes,
        "cluster_id": report.cluster_id,
        "cluster_version": report.cluster_version,
        "term": report.term,
        "committed_index": report.committed_index,
        "leader": report.leader,
        "backup": report.backup.as_ref().map(backup),
    });
    object["reasons"] = report.problems.iter().map(reason).collect();
    object["members"] = report.members.iter().map(member_json).collect();
    if let Some(archive) = &report.archive {
        object["archive"] = archive.to_json();
    }
    object
}

fn member_json(member: &Member) -> Value {
    let own = &member.own;
    let checkpoint = own.incoming_checkpoint.map(|progress| {
        json!({
            "phase": progress.phase(),
            "bytes": progress.bytes,
            "total_bytes": progress.total_bytes,
            "percent": progress.percent(),
            "remaining_ms": progress.remaining_ms,
        })
    });
    json!({
        "id": member.id,
        "address": member.address,
        "role": member.role,
        "zone": member.zone,
        "reachable": member.reachable,
        "ready": member.is_ready,
        "witness": member.is_witness(),
        "lag_entries": member.lag_entries,
        "applied_index": own.applied_index,
        "version": own.version,
        "commit": own.commit,
        "memory_bytes": own.memory_bytes,
        "memory_limit_bytes": own.memory_limit_bytes,
        "disk_available_bytes": own.disk_available_bytes,
        "disk_size_bytes": own.disk_size_bytes,
        "console_url": own.console_url,
        "incoming_checkpoint": checkpoint,
    })
}

fn group_json(group: &GroupStatus) -> Value {
    let mut object = common_fields(&group.report);
    object["id"] = group.id.into();
    object["slots"] = group
        .slots
        .ranges()
        .flat_map(|range| [range.start, range.last()])
        .collect();
    if let Some(line) = group.outgoing_move.as_deref().map(InfoRecord) {
        let number = |name| line.get(name).parse::<u64>().ok();
        object["move"] = json!({
            "id": number("id"),
            "target": number("target"),
            "slots": line.get("slots").replace(';', ","),
            "phase": line.get("phase"),
            "bytes": number("bytes"),
            "percent": number("percent"),
            "remaining_ms": number("remaining_ms"),
        });
    }
    object["keys"] = group.keys.into();
    object["bytes"] = group.bytes.into();
    object
}
