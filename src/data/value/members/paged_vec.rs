//! A paged vector: growing or shrinking copies at most one page.

use std::ops::{Index, IndexMut};

use crate::data::value::Relocator;
use crate::rt::memory::round_up_to_size_class;

const PAGE_ITEMS: usize = 1024;

/// A vector stored in pages. All pages but the last are full, and one spare empty page may follow.
#[derive(Debug, Clone)]
pub struct PagedVec<T> {
    pages: Vec<Vec<T>>,
    len: usize,
}

impl<T> Default for PagedVec<T> {
    fn default() -> Self {
        PagedVec::new()
    }
}

impl<T> PagedVec<T> {
    pub const fn new() -> Self {
        PagedVec {
            pages: Vec::new(),
            len: 0,
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn get(&self, index: usize) -> Option<&T> {
        self.pages.get(index / PAGE_ITEMS)?.get(index % PAGE_ITEMS)
    }

    #[inline]
    pub fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        self.pages
            .get_mut(index / PAGE_ITEMS)?
            .get_mut(index % PAGE_ITEMS)
    }

    pub fn push(&mut self, item: T) {
        let page_index = self.len / PAGE_ITEMS;
        if page_index == self.pages.len() {
            if page_index == 0 {
                self.pages.reserve_exact(1);
            }
            // The first page grows on demand; later pages are allocated at full size.
            self.pages.push(Vec::with_capacity(if page_index == 0 {
                4
            } else {
                PAGE_ITEMS
            }));
        }
        self.pages[page_index].push(item);
        self.len += 1;
    }

    /// Removes the item at `index`; the last item moves into the gap.
    pub fn swap_remove(&mut self, index: usize) -> Option<T> {
        let last = self.len.checked_sub(1)?;
        if index > last {
            return None;
        }
        let item = self.pages[last / PAGE_ITEMS].pop()?;
        self.len = last;
        self.shrink();
        match self.get_mut(index) {
            Some(slot) => Some(std::mem::replace(slot, item)),
            None => Some(item),
        }
    }

    fn shrink(&mut self) {
        let full_pages = self.len / PAGE_ITEMS;
        // Keep the spare page until the page before it is half empty, to avoid repeated allocation.
        if self.pages.len() > full_pages + 1 && self.len % PAGE_ITEMS < PAGE_ITEMS / 2 {
            self.pages.truncate(full_pages + 1);
        }
        if let [only] = &mut self.pages[..]
            && only.capacity() > 16
            && only.len() < only.capacity() / 4
        {
            // Copy instead of shrinking in place, since `realloc` may keep the larger allocation.
            let mut smaller = Vec::with_capacity(only.capacity() / 2);
            smaller.append(only);
            *only = smaller;
        }
    }

    /// Defragments the page whose first item is at `index`, if there is one. The page table goes with the first page.
    pub fn defrag_page_starting_at(&mut self, index: usize, relocator: &mut Relocator<'_>) {
        if index == 0 {
            relocator.relocate_vec(&mut self.pages);
        }
        if index.is_multiple_of(PAGE_ITEMS) {
            relocator.relocate_vec(&mut self.pages[index / PAGE_ITEMS]);
        }
    }

    /// The bytes allocated for the pages and the page table.
    pub fn heap_bytes(&self) -> usize {
        let bytes = |page: &Vec<T>| match page.capacity() {
            0 => 0,
            capacity => round_up_to_size_class(capacity * size_of::<T>()),
        };
        let pages = match self.pages.capacity() {
            0 => 0,
            capacity => round_up_to_size_class(capacity * size_of::<Vec<T>>()),
        };
        let first = self.pages.first().map_or(0, bytes);
        let others = self.pages.len().saturating_sub(1);
        pages + first + others * round_up_to_size_class(PAGE_ITEMS * size_of::<T>())
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &T> + Clone {
        (0..self.len).map(|index| &self[index])
    }
}

impl<T> Index<usize> for PagedVec<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: usize) -> &T {
        &self.pages[index / PAGE_ITEMS][index % PAGE_ITEMS]
    }
}

impl<T> IndexMut<usize> for PagedVec<T> {
    #[inline]
    fn index_mut(&mut self, index: usize) -> &mut T {
        &mut self.pages[index / PAGE_ITEMS][index % PAGE_ITEMS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paged_vec_matches_a_vector_model() {
        let (mut sequence, mut model) = (PagedVec::new(), Vec::new());
        let mut rng_state = 4u64;
        let mut peak_len = 0;
        for step in 0..40_000usize {
            rng_state = rng_state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let random = (rng_state >> 33) as usize;
            if random % 8 < if step % 20_000 < 10_000 { 6 } else { 1 } {
                sequence.push(step);
                model.push(step);
            } else if !model.is_empty() {
                let index = random / 8 % model.len();
                assert_eq!(sequence.swap_remove(index), Some(model.swap_remove(index)));
            }
            peak_len = peak_len.max(model.len());
            if step % 500 == 0 {
                assert!(sequence.iter().eq(&model));
                assert_eq!(sequence.get(model.len()), None);
                let allocated = sequence.pages.iter().map(|page| page.capacity() * 8);
                let allocated: usize = allocated.map(round_up_to_size_class).sum();
                let table_bytes = round_up_to_size_class(sequence.pages.capacity() * 24);
                assert_eq!(sequence.heap_bytes(), allocated + table_bytes);
                assert!(allocated <= 2 * PAGE_ITEMS * 8 + 4 * 8 * model.len().max(16));
            }
        }
        assert!(peak_len > 3 * PAGE_ITEMS);
    }
}
