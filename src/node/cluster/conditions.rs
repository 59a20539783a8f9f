//! Rate-limited reporting of conditions that begin and end. Each is logged once; a quick recurrence is only
//! counted, unless it then persists.

use std::collections::BTreeMap;

/// For so long after it was told, a condition that comes again is counted.
const QUIET_MS: u64 = 60_000;

/// One that was counted is told when it lasts so long.
const LASTS_MS: u64 = 5000;

/// A transition to log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transition {
    /// It has begun; so often it had before, untold.
    Begins { untold: u32 },
    /// It is over, and its beginning was told.
    Ends { after_ms: u64 },
    /// It came and went so often within a minute, untold.
    Repeated { times: u32 },
}

/// How often something came again, for people.
pub fn again(times: u32) -> String {
    match times {
        1 => "1 more time".to_string(),
        times => format!("{times} more times"),
    }
}

#[derive(Debug, Default)]
struct ConditionState {
    /// While it lasts.
    since_ms: Option<u64>,
    is_told: bool,
    /// When it was last told.
    told_ms: Option<u64>,
    untold: u32,
}

/// The state of each condition, by key.
#[derive(Debug)]
pub struct Conditions<K>(BTreeMap<K, ConditionState>);

impl<K> Default for Conditions<K> {
    fn default() -> Self {
        Conditions(BTreeMap::new())
    }
}

impl<K: Ord> Conditions<K> {
    /// To be called again and again, whether it is so or not.
    pub fn follow(&mut self, what: K, is_so: bool, now_ms: u64) -> Option<Transition> {
        if !is_so && !self.0.contains_key(&what) {
            return None;
        }
        let trouble = self.0.entry(what).or_default();
        let told_lately =
            { trouble.told_ms }.is_some_and(|at| now_ms.saturating_sub(at) < QUIET_MS);
        if !is_so {
            if let Some(since_ms) = trouble.since_ms.take() {
                let after_ms = now_ms.saturating_sub(since_ms);
                if std::mem::take(&mut trouble.is_told) {
                    return Some(Transition::Ends { after_ms });
                }
                trouble.untold += 1;
            }
            let times = if told_lately {
                0
            } else {
                std::mem::take(&mut trouble.untold)
            };
            return (times > 0).then_some(Transition::Repeated { times });
        }
        let since_ms = *trouble.since_ms.get_or_insert(now_ms);
        let lasts = now_ms.saturating_sub(since_ms) >= LASTS_MS;
        if trouble.is_told || (told_lately && !lasts) {
            return None;
        }
        trouble.is_told = true;
        trouble.told_ms = Some(now_ms);
        let untold = std::mem::take(&mut trouble.untold);
        Some(Transition::Begins { untold })
    }

    /// Since when it lasts.
    pub fn since_ms(&self, what: &K) -> Option<u64> {
        self.0.get(what)?.since_ms
    }

    /// Forgets those of which nobody can say any more whether they are so.
    pub fn retain(&mut self, is_known: impl Fn(&K) -> bool) {
        self.0.retain(|what, _| is_known(what));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_repeats_is_counted() {
        let mut troubles = Conditions::default();
        let mut follow = |is_so, now_ms| troubles.follow("gone", is_so, now_ms);
        assert_eq!(follow(false, 0), None);
        assert_eq!(follow(true, 1000), Some(Transition::Begins { untold: 0 }));
        assert_eq!(follow(true, 1100), None);
        assert_eq!(
            follow(false, 3000),
            Some(Transition::Ends { after_ms: 2000 })
        );
        for second in 4..10 {
            assert_eq!(follow(true, second * 1000), None);
            assert_eq!(follow(false, second * 1000 + 500), None);
        }
        // One that lasts is told, however soon it came.
        assert_eq!(follow(true, 20_000), None);
        assert_eq!(follow(true, 24_999), None);
        assert_eq!(follow(true, 25_000), Some(Transition::Begins { untold: 6 }));
        assert_eq!(
            follow(false, 30_000),
            Some(Transition::Ends { after_ms: 10_000 })
        );
        assert_eq!(follow(true, 31_000), None);
        assert_eq!(follow(false, 32_000), None);
        assert_eq!(follow(false, 84_999), None);
        assert_eq!(
            follow(false, 85_000),
            Some(Transition::Repeated { times: 1 })
        );
        assert_eq!(follow(false, 86_000), None);
        assert_eq!(follow(true, 90_000), Some(Transition::Begins { untold: 0 }));
    }
}
