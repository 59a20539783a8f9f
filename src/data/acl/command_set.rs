//! The set of commands that an ACL rule names or a selector allows.

/// The exclusive upper bound of command ids.
pub const COMMAND_IDS_MAX: usize = 1152;

/// A bitset of command ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandSet([u64; COMMAND_IDS_MAX / 64]);

impl CommandSet {
    pub const NONE: CommandSet = CommandSet([0; COMMAND_IDS_MAX / 64]);
    /// All commands, including any that a later release adds.
    pub const ALL: CommandSet = CommandSet([u64::MAX; COMMAND_IDS_MAX / 64]);

    #[inline]
    pub fn has(&self, id: u16) -> bool {
        let word = self.0.get(usize::from(id) / 64);
        word.is_some_and(|word| word >> (id % 64) & 1 == 1)
    }

    /// Adds the commands in `others` if `adds` is true, and otherwise removes them.
    pub fn add_or_remove(&mut self, others: &CommandSet, adds: bool) {
        for (own, other) in self.0.iter_mut().zip(others.0) {
            match adds {
                true => *own |= other,
                false => *own &= !other,
            }
        }
    }
}

impl FromIterator<u16> for CommandSet {
    fn from_iter<I: IntoIterator<Item = u16>>(ids: I) -> Self {
        let mut set = CommandSet::NONE;
        for id in ids {
            if let Some(word) = set.0.get_mut(usize::from(id) / 64) {
                *word |= 1 << (id % 64);
            }
        }
        set
    }
}
