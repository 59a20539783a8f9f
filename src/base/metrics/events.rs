//! The latency monitor: records events that reach `latency-monitor-threshold`.

use std::collections::VecDeque;

use crate::base::limits::LATENCY_SAMPLES_MAX;

/// The event names for ordinary commands and for commands flagged as fast.
pub const COMMAND_EVENT: &str = "command";
pub const FAST_COMMAND_EVENT: &str = "fast-command";
/// The event name for log writes, including the fsync if one is awaited.
pub const LOG_WRITE_EVENT: &str = "aof-write";

/// The latency history of one event name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LatencyEvent {
    pub name: &'static str,
    /// Pairs of a Unix time in seconds and the highest latency in ms during that second, oldest first.
    pub samples: VecDeque<(u64, u64)>,
    /// The highest latency ever recorded for this event, in ms.
    pub max_latency_ms: u64,
}

/// The latency histories of all events, either of one core (event-loop thread) or merged from all cores. There are only
/// a few event names, all built in.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LatencyEvents(Vec<LatencyEvent>);

impl LatencyEvents {
    /// Records that an event took `ms` milliseconds at Unix time `time_s`.
    pub fn record(&mut self, name: &'static str, time_s: u64, ms: u64) {
        let at = self.0.iter().position(|event| event.name == name);
        let at = at.unwrap_or_else(|| {
            self.0.push(LatencyEvent {
                name,
                samples: VecDeque::new(),
                max_latency_ms: 0,
            });
            self.0.len() - 1
        });
        let event = &mut self.0[at];
        event.max_latency_ms = event.max_latency_ms.max(ms);
        let index = event
            .samples
            .partition_point(|(second, _)| *second < time_s);
        match event.samples.get_mut(index) {
            Some((second, longest)) if *second == time_s => *longest = ms.max(*longest),
            _ => event.samples.insert(index, (time_s, ms)),
        }
        if event.samples.len() > LATENCY_SAMPLES_MAX {
            event.samples.pop_front();
        }
    }

    /// Adds another core's samples.
    pub fn merge(&mut self, other: &LatencyEvents) {
        for event in &other.0 {
            for (time_s, ms) in &event.samples {
                self.record(event.name, *time_s, *ms);
            }
            if let Some(local) = self.0.iter_mut().find(|local| local.name == event.name) {
                local.max_latency_ms = local.max_latency_ms.max(event.max_latency_ms);
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &LatencyEvent> {
        self.0.iter()
    }

    /// Removes the selected events and returns their names.
    pub fn remove_if(&mut self, is_selected: impl Fn(&str) -> bool) -> Vec<&'static str> {
        let removed = self.0.extract_if(.., |event| is_selected(event.name));
        removed.map(|event| event.name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_history_keeps_the_maximum_per_second_and_is_bounded() {
        let mut events = LatencyEvents::default();
        for (second, ms) in [(5, 10), (5, 30), (5, 20), (7, 15)] {
            events.record(COMMAND_EVENT, second, ms);
        }
        let mut others = LatencyEvents::default();
        others.record(COMMAND_EVENT, 6, 99);
        others.record(COMMAND_EVENT, 7, 11);
        others.record(LOG_WRITE_EVENT, 7, 1);
        events.merge(&others);
        let command = events.iter().next().unwrap();
        assert_eq!(command.samples, [(5, 30), (6, 99), (7, 15)]);
        assert_eq!(command.max_latency_ms, 99);
        assert_eq!(
            events.remove_if(|name| name == COMMAND_EVENT),
            [COMMAND_EVENT]
        );
        for second in 0..1000 {
            events.record(LOG_WRITE_EVENT, second, 2);
        }
        let retained = events.iter().next().unwrap();
        assert_eq!(retained.samples.len(), LATENCY_SAMPLES_MAX);
        assert_eq!(retained.samples.back(), Some(&(999, 2)));
    }
}
