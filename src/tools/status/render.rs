//! Renders a status report as a human-readable table, or as JSON. `docs/command-line.md` specifies the JSON: add
//! fields, never change one.

use serde_json::{Value, json};

use super::groups::GroupStatus;
use super::probe::InfoRecord;
use crate::base::build_info;

use super::report::{Backup, Health, Member, Report};

const COLUMN_HEADINGS: [&str; 8] = [
    "ADDRESS", "ROLE", "STATE", "LAG", "APPLIED", "ZONE", "VERSION", "ID",
];

fn health_label(health: Health) -> &'static str {
    match health {
        Health::Healthy => "healthy",
        Health::Error => "error",
        Health::Unreachable => "unreachable",
        Health::Degraded => "degraded",
        Health::Unavailable => "unavailable",
    }
}

pub fn to_json(report: &Report) -> Value {
    let member = |member: &Member| {
        json!({
            "id": member.id,
            "address": member.address,
            "role": member.role,
            "zone": member.zone,
            "reachable": member.reachable,
            "lag_entries": member.lag_entries,
            "applied_index": member.applied_index,
            "version": member.version,
            "commit": member.commit,
        })
    };
    let backup = |backup: &Backup| {
        json!({
            "last_time": backup.time_s,
            "last_age_seconds": backup.age_s,
            "last_bytes": backup.bytes,
            "failing": backup.is_failing,
        })
    };
    let mut object = json!({
        "health": health_label(report.health),
        "problems": report.problems,
        "notes": report.notes,
        "cluster_id": report.cluster_id,
        "term": report.term,
        "committed_index": report.committed_index,
        "leader": report.leader,
        "members": report.members.iter().map(member).collect::<Vec<_>>(),
        "backup": report.backup.as_ref().map(backup),
    });
    if let Some(archive) = &report.archive {
        object["archive"] = archive.to_json();
    }
    if !report.groups.is_empty() {
        object["groups"] = report.groups.iter().map(group_json).collect();
    }
    object
}

fn group_json(group: &GroupStatus) -> Value {
    let mut object = to_json(&group.report);
    let ranges = Vec::from_iter(
        group
            .slots
            .ranges()
            .map(|range| [range.start, range.last()]),
    );
    object["id"] = group.id.into();
    object["slots"] = json!(ranges.concat());
    if let Some(line) = group.outgoing_move.as_deref().map(InfoRecord) {
        let number = |name| line.get(name).parse::<u64>().ok();
        object["move"] = json!({"id": number("id"), "target": number("target"), "slots": line.get("slots").replace(';', ","), "phase": line.get("phase"), "bytes": number("bytes"), "percent": number("percent"), "remaining_ms": number("remaining_ms")});
    }
    object["keys"] = group.keys.into();
    object["bytes"] = group.bytes.into();
    object
}

pub fn to_text(report: &Report) -> String {
    let mut out = format!("health:  {}\n", health_label(report.health));
    match report.groups.len() {
        0 => out += &format_members(report),
        count => out += &format!("groups:  {count}\n\n"),
    }
    for group in &report.groups {
        let slots = if group.slots.is_empty() {
            "none".into()
        } else {
            group.slots.to_string()
        };
        let (id, health) = (group.id, health_label(group.report.health));
        let (keys, bytes) = (number_or_dash(group.keys), number_or_dash(group.bytes));
        out += &format!("group:   {id} ({health})\n");
        out += &format!("slots:   {slots}, {keys} keys, {bytes} bytes\n");
        if let Some(line) = group.outgoing_move.as_deref().map(InfoRecord) {
            let [id, slots, target, phase, percent] = ["id", "slots", "target", "phase", "percent"]
                .map(|name| line.get(name).replace(';', ","));
            out +=
                &format!("move:    {id}, slots {slots} to group {target}: {phase}, {percent} %\n");
        }
        out += &format_members(&group.report);
        if group.report.members.is_empty() {
            out += "\n";
        }
    }
    for problem in &report.problems {
        out += &format!("problem: {problem}\n");
    }
    for note in &report.notes {
        out += &format!("note:    {note}\n");
    }
    out
}

fn format_members(report: &Report) -> String {
    if report.members.is_empty() {
        return String::new();
    }
    let leader = report.leader.as_deref().unwrap_or("none");
    let (term, committed) = (
        number_or_dash(report.term),
        number_or_dash(report.committed_index),
    );
    let (backup, table) = (
        format_backup(report.backup.as_ref()),
        format_table(&report.members),
    );
    let archive = report.archive.as_ref().map_or(String::new(), |archive| {
        format!("archive: {}\n", archive.to_text())
    });
    format!(
        "leader:  {leader} (term {term}, committed index {committed})\nbackup:  {backup}\n{archive}\n{table}\n"
    )
}

fn number_or_dash(value: Option<u64>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

fn format_backup(backup: Option<&Backup>) -> String {
    let Some(backup) = backup else {
        return "none scheduled on the nodes that answered".into();
    };
    let age = match backup.age_s {
        None => return "none yet".into(),
        Some(seconds @ ..120) => format!("{seconds} s"),
        Some(seconds @ ..7200) => format!("{} min", seconds / 60),
        Some(seconds) => format!("{} h", seconds / 3600),
    };
    format!("{age} ago, {} bytes", number_or_dash(backup.bytes))
}

fn format_table(members: &[Member]) -> String {
    let mut rows = vec![COLUMN_HEADINGS.map(String::from)];
    for member in members {
        let state = match member.reachable {
            Some(true) => "up",
            Some(false) => "down",
            None => "unknown",
        };
        rows.push([
            member.address.clone(),
            member.role.clone(),
            state.into(),
            number_or_dash(member.lag_entries),
            number_or_dash(member.applied_index),
            member.zone.clone().unwrap_or("-".into()),
            build_info::version_label(
                member.version.as_deref().unwrap_or("-"),
                member.commit.as_deref().unwrap_or_default(),
            ),
            member.id.clone(),
        ]);
    }
    let mut out = String::new();
    for row in &rows {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let width = rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
            line += &format!("{cell:width$}  ");
        }
        out += line.trim_end();
        out += "\n";
    }
    out
}
