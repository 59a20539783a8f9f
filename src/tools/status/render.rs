//! Renders a health report as text.

use crate::base::build_info;
use crate::base::metrics::format_human_bytes;
use crate::node::health::{Backup, InfoRecord, Member, Report};

const COLUMN_HEADINGS: [&str; 10] = [
    "ADDRESS",
    "ROLE",
    "STATE",
    "LAG",
    "APPLIED",
    "ZONE",
    "VERSION",
    "ID",
    "MEMORY",
    "DISK-FREE",
];

pub fn to_text(report: &Report) -> String {
    let mut out = format!("health:  {}\n", report.health().name());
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
        let (id, health) = (group.id, group.report.health().name());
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
        out += &format!(
            "problem: {}\nnext:    {}\n",
            problem.message, problem.kind.next_step
        );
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
    let version = number_or_dash(report.cluster_version);
    let (backup, table) = (
        format_backup(report.backup.as_ref()),
        format_table(&report.members),
    );
    let archive = report.archive.as_ref().map_or(String::new(), |archive| {
        format!("archive: {}\n", archive.to_text())
    });
    format!(
        "leader:  {leader} (term {term}, committed index {committed}, cluster version {version})\nbackup:  {backup}\n{archive}\n{table}\n"
    )
}

fn number_or_dash(value: Option<u64>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

fn format_backup(backup: Option<&Backup>) -> String {
    let Some(backup) = backup else {
        return "none scheduled on the nodes that answered".into();
    };
    let age = match backup.last.and_then(|file| file.age_s) {
        None if backup.is_unusable() => return "none that restore would take".into(),
        None => return "none yet".into(),
        Some(seconds @ ..120) => format!("{seconds} s"),
        Some(seconds @ ..7200) => format!("{} min", seconds / 60),
        Some(seconds) => format!("{} h", seconds / 3600),
    };
    format!(
        "{age} ago, {} bytes",
        number_or_dash(backup.last.and_then(|file| file.bytes))
    )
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
            member.role.clone().unwrap_or("-".into()),
            state.into(),
            number_or_dash(member.lag_entries),
            number_or_dash(member.own.applied_index),
            member.zone.clone().unwrap_or("-".into()),
            build_info::version_label(
                member.own.version.as_deref().unwrap_or("-"),
                member.own.commit.as_deref().unwrap_or_default(),
            ),
            member.id.clone().unwrap_or("-".into()),
            member
                .own
                .memory_bytes
                .map_or("-".into(), format_human_bytes),
            member
                .own
                .disk_available_bytes
                .map_or("-".into(), format_human_bytes),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_table_shows_the_git_commit_if_a_member_reports_one() {
        let mut members = [Member::default(), Member::default()];
        (members[0].own.version, members[0].own.commit) =
            (Some("0.2.0".into()), Some("1a2b3c4d".into()));
        members[1].own.version = Some("0.1.0".into());
        let text = format_table(&members);
        assert!(
            text.contains(" 0.2.0 (1a2b3c4d) ") && text.contains(" 0.1.0  "),
            "{text}"
        );
    }
}
