//! The state of a group's archive.

use serde_json::{Value, json};

use crate::base::clock::format_utc;
use crate::base::limits::{ARCHIVE_LAG_INTERVALS_MAX, ARCHIVE_LAG_S_MIN};

use super::problem::{Kind, Problem};
use super::survey::NodeInfo;

/// A gap is a problem for this long, as in the packaged alerts.
const RECENT_GAP_S: u64 = 3600;

pub struct Archive {
    lag_s: u64,
    lag_s_max: u64,
    last_index: u64,
    has_base: bool,
    gap_count: u64,
    last_gap_s: u64,
    now_s: u64,
}

impl Archive {
    /// The report of the node that knows of the most progress; `None` if none has `archive-dir`.
    pub fn from_nodes(nodes: &[&NodeInfo]) -> Option<Archive> {
        let node = nodes
            .iter()
            .max_by_key(|node| node.number("archive_last_time"))?;
        Some(Archive {
            lag_s: node.number("archive_lag_seconds")?,
            lag_s_max: ARCHIVE_LAG_S_MIN
                + ARCHIVE_LAG_INTERVALS_MAX * node.number("archive_interval_seconds")?,
            last_index: node.number("archive_last_index")?,
            has_base: node.number("archive_last_base_time")? > 0,
            gap_count: node.number("archive_gaps")?,
            last_gap_s: node.number("archive_last_gap_time")?,
            now_s: node.number("server_time_usec")? / 1_000_000,
        })
    }

    pub fn problems(&self) -> Vec<Problem> {
        let lag = (self.lag_s > self.lag_s_max).then(|| {
            Problem::new(
                Kind::ARCHIVE_LAGS,
                format!("the archive is {} s behind", self.lag_s),
            )
        });
        let gap = (self.now_s.abs_diff(self.last_gap_s) < RECENT_GAP_S).then(|| {
            let time = format_utc(self.last_gap_s * 1000);
            Problem::new(
                Kind::ARCHIVE_GAP,
                format!("the archive resumed after a gap at {time}"),
            )
        });
        lag.into_iter().chain(gap).collect()
    }

    pub fn to_text(&self) -> String {
        let base = if self.has_base { "" } else { ", no base yet" };
        format!(
            "{} s behind, at index {}{base}, gaps: {}",
            self.lag_s, self.last_index, self.gap_count
        )
    }

    pub fn to_json(&self) -> Value {
        json!({
            "lag_seconds": self.lag_s,
            "last_index": self.last_index,
            "has_base": self.has_base,
            "gaps": self.gap_count,
            "last_gap_time": (self.last_gap_s > 0).then_some(self.last_gap_s),
        })
    }
}
