//! Prints what an archive can restore.

use serde_json::json;

use crate::base::clock::format_rfc3339;
use crate::storage::archive::{Inventory, RestorableRange};
use crate::tools::output::outln;

pub fn print_json(group: &Inventory) {
    for range in group.ranges() {
        let line = json!({
            "archive": group.folder.cluster_path(),
            "group": group.folder.group,
            "timeline": range.timeline,
            "from": format_rfc3339(range.from_ms),
            "until": format_rfc3339(range.until_ms),
            "from_ms": range.from_ms,
            "until_ms": range.until_ms,
            "first_index": range.indexes.start,
            "next_index": range.indexes.end,
            "bases": range.bases.len(),
            "bytes": range.stored_bytes(),
            "gap": range.gap_reason,
        });
        outln!("{line}");
    }
}

pub fn print_text(group: &Inventory) {
    let slots = match group.heads.values().last() {
        Some(head) if head.slots.is_empty() => ", without slots at its end".into(),
        Some(head) if !head.slots.is_all() => format!(", with slots {} at its end", head.slots),
        _ => String::new(),
    };
    outln!("group {}{slots}", group.folder.group);
    let ranges = group.ranges();
    for range in &ranges {
        outln!("  {}", format_range(range));
        if let Some(reason) = &range.gap_reason {
            outln!("  gap: {reason}");
        }
    }
    if ranges
        .last()
        .is_none_or(|range| range.timeline < group.newest_timeline())
    {
        outln!(
            "  timeline {}: not restorable until it has a base",
            group.newest_timeline()
        );
    }
}

fn format_range(range: &RestorableRange) -> String {
    let times = match range.from_ms <= range.until_ms {
        true => format!(
            "--until {} to {}, ",
            format_rfc3339(range.from_ms),
            format_rfc3339(range.until_ms)
        ),
        false => String::new(),
    };
    let (indexes, megabytes) = (&range.indexes, range.stored_bytes() as f64 / 1e6);
    format!(
        "timeline {}: {times}--before-index {} to {}, {megabytes:.1} MB",
        range.timeline, indexes.start, indexes.end
    )
}
