//! Eviction settings: `maxmemory-policy` and its parameters.

/// How keys are chosen for eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Eviction {
    /// `None` is `noeviction`: writes that need memory are rejected.
    pub policy: Option<Policy>,
    /// The number of keys sampled to choose one key to evict.
    pub samples: u32,
    /// The higher this is, the more accesses it takes to increment a key's LFU counter.
    pub lfu_log_factor: u32,
    /// Minutes per decrement of an LFU counter. 0 disables decay.
    pub lfu_decay_minutes: u32,
}

/// An eviction policy, as set by `maxmemory-policy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Whether only keys with an expiry may be evicted, as in the `volatile-*` policies.
    pub volatile: bool,
    pub order: EvictionOrder,
}

/// Which keys are evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvictionOrder {
    LeastRecentlyUsed,
    LeastFrequentlyUsed,
    Random,
    /// The keys that expire soonest.
    SoonestToExpire,
}

const fn policy(volatile: bool, order: EvictionOrder) -> Option<Policy> {
    Some(Policy { volatile, order })
}

/// The policies by their names.
const POLICIES_BY_NAME: [(&str, Option<Policy>); 8] = [
    (
        "volatile-lru",
        policy(true, EvictionOrder::LeastRecentlyUsed),
    ),
    (
        "volatile-lfu",
        policy(true, EvictionOrder::LeastFrequentlyUsed),
    ),
    ("volatile-random", policy(true, EvictionOrder::Random)),
    ("volatile-ttl", policy(true, EvictionOrder::SoonestToExpire)),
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

/// The policy names, in Redis' order.
pub(super) const POLICY_NAMES: &[&str] = &{
    let mut names = [""; POLICIES_BY_NAME.len()];
    let mut index = 0;
    while index < names.len() {
        names[index] = POLICIES_BY_NAME[index].0;
        index += 1;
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
    /// The name of the policy, as `maxmemory-policy` spells it.
    pub fn name(&self) -> &'static str {
        let found = POLICIES_BY_NAME
            .iter()
            .find(|(_, policy)| *policy == self.policy);
        found.map_or("noeviction", |(name, _)| name)
    }

    /// Sets the policy by name. Returns false if the name is unknown.
    pub fn set_policy(&mut self, name: &str) -> bool {
        let found = POLICIES_BY_NAME.iter().find(|(known, _)| *known == name);
        found.inspect(|(_, policy)| self.policy = *policy).is_some()
    }
}
