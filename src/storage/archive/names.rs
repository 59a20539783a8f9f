//! The names of bases and segments. They hold all that is needed to choose objects, so one listing is the index.

use std::fmt;

use crate::storage::backup_store::BASE_SUFFIX;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BaseName {
    pub timeline: u64,
    /// The first entry that the base does not include.
    pub next_index: u64,
    pub time_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct SegmentName {
    pub timeline: u64,
    pub start: u64,
    /// Exclusive.
    pub end: u64,
    pub time_ms_min: u64,
    pub time_ms_max: u64,
}

fn parse_numbers<const N: usize>(name: &str, suffix: &str) -> Option<[u64; N]> {
    let numbers = name
        .strip_suffix(suffix)?
        .split('-')
        .map(|text| text.parse().ok());
    numbers.collect::<Option<Vec<u64>>>()?.try_into().ok()
}

pub(super) fn end_name(timeline: u64) -> String {
    format!("{timeline:06}.end")
}

pub(super) fn parse_end_name(name: &str) -> Option<u64> {
    parse_numbers(name, ".end").map(|[timeline]| timeline)
}

impl BaseName {
    pub(super) fn parse(name: &str) -> Option<BaseName> {
        let [timeline, next_index, time_ms] = parse_numbers(name, BASE_SUFFIX)?;
        Some(BaseName {
            timeline,
            next_index,
            time_ms,
        })
    }
}

impl SegmentName {
    pub(super) fn parse(name: &str) -> Option<SegmentName> {
        let [timeline, start, end, time_ms_min, time_ms_max] = parse_numbers(name, ".log")?;
        Some(SegmentName {
            timeline,
            start,
            end,
            time_ms_min,
            time_ms_max,
        })
    }

    pub fn has_times(&self) -> bool {
        self.time_ms_max > 0
    }
}

impl fmt::Display for BaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:06}-{:013}-{}{BASE_SUFFIX}",
            self.timeline, self.next_index, self.time_ms
        )
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:06}-{:013}-{:013}",
            self.timeline, self.start, self.end
        )?;
        write!(f, "-{}-{}.log", self.time_ms_min, self.time_ms_max)
    }
}
