//! Rate-limits the logging of conditions such as "a member is unreachable". A condition is logged once when it starts
//! and once when it ends. If it recurs soon afterwards, the recurrence is counted instead of logged, unless it lasts
//! for several seconds.

use std::collections::BTreeMap;

/// For this long after a condition was logged, recurrences are only counted.
const QUIET_PERIOD_MS: u64 = 60_000;

/// A suppressed recurrence is logged once it has lasted this long.
const LOG_RECURRENCE_AFTER_MS: u64 = 5000;

/// A change in a condition's state that the caller should log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transition {
    /// The condition started, after `suppressed` occurrences that were not logged.
    Started { suppressed: u32 },
    /// A condition whose start was logged has ended, after lasting `after_ms`.
    Ended { after_ms: u64 },
    /// The condition recurred `times` times within a minute without being logged.
    Repeated { times: u32 },
}

/// Formats a repeat count for a log line.
pub fn format_repeats(times: u32) -> String {
    match times {
        1 => "1 more time".to_string(),
        times => format!("{times} more times"),
    }
}

#[derive(Debug, Default)]
struct ConditionState {
    /// When the condition started, if it is active.
    since_ms: Option<u64>,
    is_start_logged: bool,
    /// When the condition was last logged.
    last_logged_ms: Option<u64>,
    suppressed_count: u32,
}

/// The state of each condition, by key.
#[derive(Debug)]
pub struct ConditionLogLimiter<K>(BTreeMap<K, ConditionState>);

impl<K> Default for ConditionLogLimiter<K> {
    fn default() -> Self {
        ConditionLogLimiter(BTreeMap::new())
    }
}

impl<K: Ord> ConditionLogLimiter<K> {
    /// Records whether the condition `key` holds now, and returns the transition to log, if any. Call it periodically,
    /// also while the condition does not hold.
    pub fn update(&mut self, key: K, is_active: bool, now_ms: u64) -> Option<Transition> {
        if !is_active && !self.0.contains_key(&key) {
            return None;
        }
        let state = self.0.entry(key).or_default();
        let logged_recently =
            { state.last_logged_ms }.is_some_and(|at| now_ms.saturating_sub(at) < QUIET_PERIOD_MS);
        if !is_active {
            if let Some(since_ms) = state.since_ms.take() {
                let after_ms = now_ms.saturating_sub(since_ms);
                if std::mem::take(&mut state.is_start_logged) {
                    return Some(Transition::Ended { after_ms });
                }
                state.suppressed_count += 1;
            }
            let times = if logged_recently {
                0
            } else {
                std::mem::take(&mut state.suppressed_count)
            };
            return (times > 0).then_some(Transition::Repeated { times });
        }
        let since_ms = *state.since_ms.get_or_insert(now_ms);
        let is_persistent = now_ms.saturating_sub(since_ms) >= LOG_RECURRENCE_AFTER_MS;
        if state.is_start_logged || (logged_recently && !is_persistent) {
            return None;
        }
        state.is_start_logged = true;
        state.last_logged_ms = Some(now_ms);
        let suppressed = std::mem::take(&mut state.suppressed_count);
        Some(Transition::Started { suppressed })
    }

    /// When the condition started, if it is active.
    pub fn since_ms(&self, key: &K) -> Option<u64> {
        self.0.get(key)?.since_ms
    }

    /// The conditions that have ever held, and are not forgotten.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    /// Forgets the conditions for which `is_known` returns false, such as those of a removed member.
    pub fn retain(&mut self, is_known: impl Fn(&K) -> bool) {
        self.0.retain(|key, _| is_known(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quick_recurrences_are_counted_instead_of_logged() {
        let mut conditions = ConditionLogLimiter::default();
        let mut update = |is_active, now_ms| conditions.update("gone", is_active, now_ms);
        assert_eq!(update(false, 0), None);
        assert_eq!(
            update(true, 1000),
            Some(Transition::Started { suppressed: 0 })
        );
        assert_eq!(update(true, 1100), None);
        assert_eq!(
            update(false, 3000),
            Some(Transition::Ended { after_ms: 2000 })
        );
        for second in 4..10 {
            assert_eq!(update(true, second * 1000), None);
            assert_eq!(update(false, second * 1000 + 500), None);
        }
        // A persistent condition is logged even within the quiet period.
        assert_eq!(update(true, 20_000), None);
        assert_eq!(update(true, 24_999), None);
        assert_eq!(
            update(true, 25_000),
            Some(Transition::Started { suppressed: 6 })
        );
        assert_eq!(
            update(false, 30_000),
            Some(Transition::Ended { after_ms: 10_000 })
        );
        assert_eq!(update(true, 31_000), None);
        assert_eq!(update(false, 32_000), None);
        assert_eq!(update(false, 84_999), None);
        assert_eq!(
            update(false, 85_000),
            Some(Transition::Repeated { times: 1 })
        );
        assert_eq!(update(false, 86_000), None);
        assert_eq!(
            update(true, 90_000),
            Some(Transition::Started { suppressed: 0 })
        );
    }
}
