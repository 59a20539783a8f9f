//! Output that a core collects for other cores during an iteration of its event loop.

use crate::base::slot::ShardSet;

/// One `T` for each core. Sending them takes time only for the cores that have got something.
#[derive(Debug)]
pub struct PerCore<T> {
    items: Box<[T]>,
    pending: ShardSet,
}

impl<T: Default> PerCore<T> {
    pub fn new(cores: usize) -> Self {
        PerCore {
            items: (0..cores).map(|_| T::default()).collect(),
            pending: ShardSet::default(),
        }
    }

    pub fn core_count(&self) -> usize {
        self.items.len()
    }

    /// The item of `core`, which is then pending. `None` if there is no such core.
    #[inline]
    pub fn try_add_to(&mut self, core: usize) -> Option<&mut T> {
        (core < self.items.len()).then(|| self.add_to(core))
    }

    /// The item of `core`, which is then pending.
    #[inline]
    pub fn add_to(&mut self, core: usize) -> &mut T {
        self.pending.insert(core);
        &mut self.items[core]
    }

    #[inline]
    pub fn pending_cores(&self) -> ShardSet {
        self.pending
    }

    /// Takes the item of `core`, if it is pending.
    #[inline]
    pub fn take(&mut self, core: usize) -> Option<T> {
        let is_pending = self.pending.contains(core);
        self.pending.remove(core);
        is_pending.then(|| std::mem::take(&mut self.items[core]))
    }

    /// Takes the pending items, each with its core.
    #[inline]
    pub fn drain(&mut self) -> impl Iterator<Item = (usize, T)> {
        let cores = self.pending.iter();
        cores.filter_map(|core| Some((core, self.take(core)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cores_that_have_got_something_are_drained() {
        let mut output = PerCore::<Vec<u8>>::new(128);
        for (core, byte) in [(127, 1), (0, 2), (127, 3), (64, 4)] {
            output.add_to(core).push(byte);
        }
        assert_eq!(output.try_add_to(128), None);
        assert_eq!((output.take(64), output.take(64)), (Some(vec![4]), None));
        assert_eq!(
            Vec::from_iter(output.drain()),
            [(0, vec![2]), (127, vec![1, 3])]
        );
        assert!(output.pending_cores().is_empty());
    }
}
