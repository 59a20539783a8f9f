//! What goes when memory is full: `maxmemory-policy` and what belongs to it.

/// How keys are chosen that make room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Eviction {
    /// `None`: no key goes, and what needs room is refused.
    pub policy: Option<Policy>,
    /// How many keys are looked at for each that goes.
    pub samples: u32,
    /// The higher, the more accesses it takes to raise the counter of a key (LFU).
    pub lfu_log_factor: u32,
    /// Minutes after which such a counter falls by one; 0: it never does.
    pub lfu_decay_minutes: u32,
}

/// One of Redis' policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Only keys with an expiry go.
    pub volatile: bool,
    pub order: EvictionOrder,
}

/// Which keys go first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvictionOrder {
    LeastRecentlyUsed,
    LeastFrequentlyUsed,
    Random,
    /// Those that expire soonest.
    ShortestLived,
}

const fn policy(volatile: bool, order: EvictionOrder) -> Option<Policy> {
    Some(Policy { volatile, order })
}

/// The policies by their names.
const NAMED: [(&str, Option<Policy>); 8] = [
    (
        "volatile-lru",
        policy(true, EvictionOrder::LeastRecentlyUsed),
    ),
    (
        "volatile-lfu",
        policy(true, EvictionOrder::LeastFrequentlyUsed),
    ),
    ("volatile-random", policy(true, EvictionOrder::Random)),
    ("volatile-ttl", policy(true, EvictionOrder::ShortestLived)),
    (
        "allkeys-lru",
        policy(false, EvictionOrder::LeastRecentlyUsed),
    ),
    (
        "allkeys-lfu",
        policy(false, EvictionOrder::LeastFrequentlyUsed),
    ),
    ("allkeys-random", policy(false, EvictionOrder::Random)),
    ("noeviction", None),
];

/// Their names, as Redis lists them.
pub(super) const POLICIES: &[&str] = &{
    let mut names = [""; NAMED.len()];
    let mut at = 0;
    while at < names.len() {
        names[at] = NAMED[at].0;
        at += 1;
    }
    names
};

impl Default for Eviction {
    fn default() -> Self {
        Eviction {
            policy: None,
            samples: 5,
            lfu_log_factor: 10,
            lfu_decay_minutes: 1,
        }
    }
}

impl Eviction {
    /// The policy's name.
    pub fn name(&self) -> &'static str {
        let found = NAMED.iter().find(|(_, policy)| *policy == self.policy);
        found.map_or("noeviction", |(name, _)| name)
    }

    /// Takes the policy of this name. False where there is none.
    pub fn set_policy(&mut self, name: &str) -> bool {
        let found = NAMED.iter().find(|(known, _)| *known == name);
        found.inspect(|(_, policy)| self.policy = *policy).is_some()
    }
}
