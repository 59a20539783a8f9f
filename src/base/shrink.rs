//! Hash tables that give their memory back as they empty.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};

use indexmap::{IndexMap, IndexSet};

/// A table with at most this capacity stays as it is.
const KEPT_CAPACITY: usize = 256;

pub trait ShrinkIfSparse {
    /// Shrinks the table if it is less than an eighth full. Call it after each removal: amortized O(1).
    fn shrink_if_sparse(&mut self);
}

macro_rules! shrink_if_sparse {
    () => {
        #[inline]
        fn shrink_if_sparse(&mut self) {
            if self.capacity() > KEPT_CAPACITY.max(8 * self.len()) {
                self.shrink_to(2 * self.len());
            }
        }
    };
}

impl<K: Eq + Hash, V, S: BuildHasher> ShrinkIfSparse for HashMap<K, V, S> {
    shrink_if_sparse!();
}

impl<K, V, S> ShrinkIfSparse for IndexMap<K, V, S> {
    shrink_if_sparse!();
}

impl<T, S> ShrinkIfSparse for IndexSet<T, S> {
    shrink_if_sparse!();
}
