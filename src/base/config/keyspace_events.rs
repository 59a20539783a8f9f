//! The `notify-keyspace-events` setting: the enabled classes of keyspace notifications, each written as one letter as
//! in Redis.

use std::fmt;
use std::str::FromStr;

/// A class of keyspace notifications. Each variant's comment gives its letter in the setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum EventClass {
    /// `g`: commands on keys of any type.
    Generic = 1,
    /// `$`
    String = 1 << 1,
    /// `l`
    List = 1 << 2,
    /// `s`
    Set = 1 << 3,
    /// `h`
    Hash = 1 << 4,
    /// `z`
    SortedSet = 1 << 5,
    /// `x`
    Expired = 1 << 6,
    /// `e`
    Evicted = 1 << 7,
    /// `t`
    Stream = 1 << 8,
    /// `d`: JSON and Bloom filter commands, which are modules in Redis.
    Module = 1 << 9,
    /// `n`: a key was created.
    New = 1 << 10,
    /// `K`: publish on the `__keyspace@` channels.
    Keyspace = 1 << 11,
    /// `E`: publish on the `__keyevent@` channels.
    Keyevent = 1 << 12,
    /// `m`: a key miss.
    Miss = 1 << 13,
    /// `o`: a key's whole value was replaced.
    Overwritten = 1 << 14,
    /// `c`: the new value has another type.
    TypeChanged = 1 << 15,
    /// `S`: publish changed hash fields on the `__subkeyspace@` channels.
    Subkeyspace = 1 << 16,
    /// `T`: on the `__subkeyevent@` channels.
    Subkeyevent = 1 << 17,
    /// `I`: on the `__subkeyspaceitem@` channels.
    SubkeyspaceItem = 1 << 18,
    /// `V`: on the `__subkeyspaceevent@` channels.
    SubkeyspaceEvent = 1 << 19,
}

/// Each class with its letter, in the order in which Redis prints them.
const CLASS_LETTERS: [(char, EventClass); 20] = [
    ('g', EventClass::Generic),
    ('$', EventClass::String),
    ('l', EventClass::List),
    ('s', EventClass::Set),
    ('h', EventClass::Hash),
    ('z', EventClass::SortedSet),
    ('x', EventClass::Expired),
    ('e', EventClass::Evicted),
    ('t', EventClass::Stream),
    ('d', EventClass::Module),
    ('n', EventClass::New),
    ('o', EventClass::Overwritten),
    ('c', EventClass::TypeChanged),
    ('K', EventClass::Keyspace),
    ('E', EventClass::Keyevent),
    ('m', EventClass::Miss),
    ('S', EventClass::Subkeyspace),
    ('T', EventClass::Subkeyevent),
    ('I', EventClass::SubkeyspaceItem),
    ('V', EventClass::SubkeyspaceEvent),
];

impl EventClass {
    pub fn letter(self) -> char {
        let found = CLASS_LETTERS.iter().find(|(_, class)| *class == self);
        found.map_or('?', |(letter, _)| *letter)
    }
}

/// The classes that the letter `A` stands for: the first ten, from `Generic` to `Module`.
const ALIAS_A_CLASSES: u32 = EventClass::New as u32 - 1;

/// A bit set of [`EventClass`]es.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyspaceEvents(u32);

impl KeyspaceEvents {
    /// The sum of the classes' discriminants, which nodes send each other.
    pub fn bits(self) -> u32 {
        self.0
    }

    pub fn from_bits(bits: u32) -> KeyspaceEvents {
        KeyspaceEvents(bits)
    }

    #[inline]
    pub fn union(self, other: KeyspaceEvents) -> KeyspaceEvents {
        KeyspaceEvents(self.0 | other.0)
    }

    pub fn without(self, class: EventClass) -> KeyspaceEvents {
        KeyspaceEvents(self.0 & !(class as u32))
    }

    #[inline]
    pub fn has(self, class: EventClass) -> bool {
        self.0 & class as u32 != 0
    }
}

impl FromStr for KeyspaceEvents {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut bits = 0;
        for letter in text.chars() {
            bits |= match CLASS_LETTERS.iter().find(|(known, _)| *known == letter) {
                Some((_, class)) => *class as u32,
                None if letter == 'A' => ALIAS_A_CLASSES,
                // Redis' array events are accepted and ignored: that data type does not exist here.
                None if letter == 'a' => 0,
                None => {
                    return Err(
                        "Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.".into(),
                    );
                }
            };
        }
        Ok(KeyspaceEvents(bits))
    }
}

impl fmt::Display for KeyspaceEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_all = self.0 & ALIAS_A_CLASSES == ALIAS_A_CLASSES;
        if is_all {
            f.write_str("A")?;
        }
        let letters = CLASS_LETTERS.iter().filter(|(_, class)| {
            self.has(*class) && !(is_all && *class as u32 & ALIAS_A_CLASSES != 0)
        });
        letters
            .into_iter()
            .try_for_each(|(letter, _)| write!(f, "{letter}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_classes_are_formatted_as_in_redis_and_round_trip() {
        for (text, expected) in [
            ("", ""),
            ("KEA", "AKE"),
            ("AKEmn", "AnKEm"),
            ("VITSconKg", "gnocKSTIV"),
            ("Kx$gl", "g$lxK"),
            ("g$lshzxetdE", "AE"),
        ] {
            let events: KeyspaceEvents = text.parse().unwrap();
            assert_eq!(events.to_string(), expected);
            assert_eq!(expected.parse(), Ok(events));
        }
        assert!("KQ".parse::<KeyspaceEvents>().is_err());
    }
}
