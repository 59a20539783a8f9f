//! One core's subscriptions.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use indexmap::IndexSet;

use crate::command::census::Tally;
use crate::glob::{self, Refused};
use crate::slot::slot_of;

use super::audience::{Audience, Listened, Query, Which};
use super::gap::Gap;
use super::patterns::Patterns;
use super::subscriber_filter::{OwnFilter, SubscriberFilter};

/// Connections by the numbers that [`Clients`](crate::client::Clients) knows them by, the first to listen
/// first.
pub(super) type Ids = IndexSet<u64>;

/// What can be listened to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `SUBSCRIBE`
    Channel,
    /// `PSUBSCRIBE`
    Pattern,
    /// `SSUBSCRIBE`
    Shard,
}

/// What one connection listens to, by [`Kind`].
type Names = [IndexSet<Arc<[u8]>>; 3];

pub(super) struct Listeners {
    channels: HashMap<Arc<[u8]>, Ids>,
    shards: HashMap<Arc<[u8]>, Ids>,
    patterns: Patterns,
    names: HashMap<u64, Names>,
    /// When each of these began to listen.
    since: HashMap<u64, Instant>,
    /// The names of connections that are gone and still stand above.
    gone: Vec<(u64, Names)>,
    filter: OwnFilter,
    /// The subscriptions that may receive keyspace notifications.
    pub notified: usize,
}

/// Whether a subscription may match a channel of the keyspace notifications.
fn may_be_notified(kind: Kind, name: &[u8]) -> bool {
    let wildcard = name.iter().position(|byte| b"*?[\\".contains(byte));
    let wildcard = wildcard.filter(|_| kind == Kind::Pattern);
    let matches = |prefix: &[u8]| {
        name.starts_with(prefix) || wildcard.is_some_and(|at| prefix.starts_with(&name[..at]))
    };
    kind != Kind::Shard && (matches(b"__keyspace@") || matches(b"__keyevent@"))
}

impl Listeners {
    /// Nobody on `core` listens.
    pub fn new(core: usize, filter: SubscriberFilter) -> Listeners {
        Listeners {
            channels: HashMap::new(),
            shards: HashMap::new(),
            patterns: Patterns::default(),
            names: HashMap::new(),
            since: HashMap::new(),
            gone: Vec::new(),
            filter: filter.own(core),
            notified: 0,
        }
    }

    pub fn filter(&self) -> &SubscriberFilter {
        self.filter.all()
    }

    fn exact(&mut self, kind: Kind) -> &mut HashMap<Arc<[u8]>, Ids> {
        match kind {
            Kind::Shard => &mut self.shards,
            _ => &mut self.channels,
        }
    }

    /// Connection `id` listens from now on. Answers whether it did not before.
    ///
    /// # Errors
    /// A pattern that cannot be compared.
    pub fn listen(&mut self, id: u64, kind: Kind, name: &[u8]) -> Result<bool, Refused> {
        let own = self.names.get(&id);
        if own.is_some_and(|own| own[kind as usize].contains(name)) {
            return Ok(false);
        }
        let name: Arc<[u8]> = name.into();
        if kind == Kind::Pattern {
            self.patterns.listen(&name, id)?;
            self.filter.hear_patterns(true);
        } else {
            let by = self.exact(kind).entry(name.clone()).or_default();
            by.insert(id);
            if by.len() == 1 {
                self.filter.open(slot_of(&name));
            }
        }
        self.notified += usize::from(may_be_notified(kind, &name));
        self.names.entry(id).or_default()[kind as usize].insert(name);
        self.since.entry(id).or_insert_with(Instant::now);
        Ok(true)
    }

    /// Connection `id` does not listen any more. Answers whether it did.
    pub fn leave(&mut self, id: u64, kind: Kind, name: &[u8]) -> bool {
        let Some(own) = self.names.get_mut(&id) else {
            return false;
        };
        let did = own[kind as usize].swap_remove(name);
        if own.iter().all(IndexSet::is_empty) {
            self.names.remove(&id);
            self.since.remove(&id);
        }
        if did {
            self.unlist(id, kind, name);
        }
        did
    }

    fn unlist(&mut self, id: u64, kind: Kind, name: &[u8]) {
        self.notified -= usize::from(may_be_notified(kind, name));
        if kind == Kind::Pattern {
            self.patterns.leave(name, id);
            self.filter.hear_patterns(!self.patterns.is_empty());
            return;
        }
        let exact = self.exact(kind);
        if let Some(by) = exact.get_mut(name) {
            by.swap_remove(&id);
            if by.is_empty() {
                exact.remove(name);
                self.filter.close(slot_of(name));
            }
        }
    }

    /// Connection `id` is gone. What it listened to goes with [`Listeners::clear_up`].
    pub fn forget(&mut self, id: u64) {
        self.since.remove(&id);
        self.gone
            .extend(self.names.remove(&id).map(|names| (id, names)));
    }

    /// Takes out what gone connections listened to, `names_max` names at most. Answers whether there are
    /// more.
    pub fn clear_up(&mut self, names_max: usize) -> bool {
        let kinds = [Kind::Channel, Kind::Pattern, Kind::Shard];
        for _ in 0..names_max {
            let Some((id, names)) = self.gone.last_mut() else {
                return false;
            };
            let id = *id;
            let mut left = kinds.into_iter().zip(names);
            match left.find_map(|(kind, names)| Some((kind, names.pop()?))) {
                Some((kind, name)) => self.unlist(id, kind, &name),
                None => drop(self.gone.pop()),
            }
        }
        !self.gone.is_empty()
    }

    pub fn is_listening(&self, id: u64) -> bool {
        self.names.contains_key(&id)
    }

    /// Whether there is something to clear up.
    pub fn has_gone(&self) -> bool {
        !self.gone.is_empty()
    }

    /// What connection `id` listens to.
    pub fn names(&self, id: u64, kind: Kind) -> Vec<Arc<[u8]>> {
        let names = self.names.get(&id).map(|names| &names[kind as usize]);
        names.into_iter().flatten().cloned().collect()
    }

    /// Calls `found` for those who listen to a channel, and then for each pattern that matches it.
    #[inline]
    pub fn each(&self, is_shard: bool, channel: &[u8], mut found: impl FnMut(Option<&[u8]>, &Ids)) {
        let exact = if is_shard {
            &self.shards
        } else {
            &self.channels
        };
        if let Some(ids) = exact.get(channel) {
            found(None, ids);
        }
        if !is_shard && !self.patterns.is_empty() {
            for (pattern, ids) in self.patterns.matching(channel) {
                found(Some(pattern), ids);
            }
        }
    }

    /// The connections that have missed a message of `gap`.
    pub fn affected_by(&self, gap: &Gap) -> Ids {
        let mut found = Ids::new();
        match gap.channels() {
            None => found.extend(self.since.keys()),
            Some(channels) => {
                for (is_shard, channel) in channels {
                    self.each(*is_shard, channel, |_, ids| found.extend(ids));
                }
            }
        }
        found.retain(|id| self.since.get(id).is_some_and(|since| *since <= gap.last));
        found
    }

    /// The subscribers of `channels`, which are distinct, and whether there are others.
    fn census(&self, channels: &[Vec<u8>]) -> Audience {
        let mut audience = Audience::default();
        let mut add = |tally: Tally, channel: &[u8], count: usize| {
            if count > 0 {
                audience.add(&tally.key(channel), count as u64);
            }
        };
        for (exact, tally, others) in [
            (&self.channels, Tally::Channel, Tally::OtherChannels),
            (&self.shards, Tally::Shard, Tally::OtherShards),
        ] {
            let mut uncounted = exact.len();
            for (channel, ids) in channels
                .iter()
                .filter_map(|one| exact.get_key_value(&one[..]))
            {
                add(tally, channel, ids.len());
                uncounted = uncounted.saturating_sub(1);
            }
            add(others, b"", uncounted);
        }
        if !self.patterns.is_empty() {
            add(Tally::OtherPatterns, b"", 1);
            for channel in channels {
                for (_, ids) in self.patterns.matching(channel) {
                    add(Tally::Pattern, channel, ids.len());
                }
            }
        }
        audience
    }

    /// How much is listened to.
    pub fn listened(&self) -> Listened {
        let mut listened = Listened {
            clients: self.names.len(),
            ..Listened::default()
        };
        let patterns = self.patterns.iter().map(|(name, _)| name);
        patterns.for_each(|name| listened.add(Kind::Pattern, name));
        let channels = self.channels.keys();
        channels.for_each(|name| listened.add(Kind::Channel, name));
        let shards = self.shards.keys();
        shards.for_each(|name| listened.add(Kind::Shard, name));
        listened
    }

    /// Names that are listened to, each with by how many.
    pub fn audience(&self, query: &Query) -> Audience {
        let mut audience = Audience::default();
        let mut add = |name: &[u8], ids: &Ids| audience.set(name, ids.len() as u64);
        let exact = match query.kind {
            Kind::Pattern => {
                let all = self.patterns.iter();
                all.for_each(|(name, ids)| add(name, ids));
                return audience;
            }
            Kind::Shard => &self.shards,
            Kind::Channel => &self.channels,
        };
        match &query.which {
            Which::Census(channels) => return self.census(channels),
            Which::All => exact.iter().for_each(|(name, ids)| add(name, ids)),
            Which::Matching(pattern) => {
                let Ok(pattern) = glob::Pattern::new(pattern, false) else {
                    return audience;
                };
                let matching = exact
                    .iter()
                    .filter(|(name, _)| pattern.matches(name) == Ok(true));
                matching.for_each(|(name, ids)| add(name, ids));
            }
            Which::Named(names) => {
                for name in names {
                    if let Some(ids) = exact.get(&name[..]) {
                        add(name, ids);
                    }
                }
            }
        }
        audience
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heard(listeners: &Listeners, is_shard: bool, channel: &str) -> Vec<(String, Vec<u64>)> {
        let mut found = Vec::new();
        listeners.each(is_shard, channel.as_bytes(), |pattern, ids| {
            let pattern = pattern.map(|text| text.escape_ascii().to_string());
            found.push((pattern.unwrap_or_default(), ids.iter().copied().collect()));
        });
        found
    }

    #[test]
    fn a_channel_a_pattern_and_a_shard_channel_are_heard_apart() {
        let filter = SubscriberFilter::new(1);
        let mut listeners = Listeners::new(0, filter.clone());
        for (id, kind, name) in [
            (1, Kind::Channel, "a"),
            (2, Kind::Channel, "a"),
            (2, Kind::Pattern, "a*"),
            (3, Kind::Shard, "a"),
        ] {
            assert_eq!(listeners.listen(id, kind, name.as_bytes()), Ok(true));
            assert_eq!(listeners.listen(id, kind, name.as_bytes()), Ok(false));
        }
        let expected = [(String::new(), vec![1, 2]), ("a*".into(), vec![2])];
        assert_eq!(heard(&listeners, false, "a"), expected);
        assert_eq!(heard(&listeners, true, "a"), [(String::new(), vec![3])]);
        assert!(listeners.leave(1, Kind::Channel, b"a"));
        assert!(!listeners.leave(1, Kind::Channel, b"a"));
        assert!(!listeners.leave(9, Kind::Pattern, b"a*"));
        assert_eq!(listeners.listened().clients, 2);
        // One that is gone is taken out name by name.
        for name in 0..10u8 {
            listeners.listen(2, Kind::Channel, &[name]).unwrap();
        }
        listeners.forget(2);
        assert!(listeners.clear_up(5));
        assert!(!listeners.clear_up(20));
        assert_eq!(heard(&listeners, false, "a"), []);
        let slot = slot_of(b"a");
        assert!(filter.hears(0, slot, true), "the shard channel is left");
        assert!(listeners.leave(3, Kind::Shard, b"a"));
        assert!(!filter.hears(0, slot, false));
        assert!(listeners.names.is_empty() && listeners.channels.is_empty());
    }

    #[test]
    fn a_pattern_that_cannot_be_compared_leaves_nothing() {
        let mut listeners = Listeners::new(0, SubscriberFilter::new(1));
        let long = vec![b'a'; 2 << 20];
        assert!(listeners.listen(1, Kind::Pattern, &long).is_err());
        assert_eq!(listeners.listened().clients, 0);
    }
}
