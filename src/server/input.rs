//! What came of a connection and was not taken yet.

use std::collections::VecDeque;

use crate::resp::Decoder;

/// Bytes of one block of requests that wait: small enough to be copied in no time, large enough
/// that a gigabyte of them makes a short list.
const BLOCK_BYTES: usize = 1024 * 1024;

/// Bytes of requests, in order. The request at the front lies in one piece; what piles up behind it
/// while a connection waits lies in blocks, so that no amount of it is ever moved as a whole.
#[derive(Default)]
pub struct Input {
    front: Vec<u8>,
    /// Bytes of `front` that are done with.
    used: usize,
    overflow: VecDeque<Vec<u8>>,
    overflow_bytes: usize,
}

impl Input {
    /// Bytes that were not taken.
    #[inline]
    pub fn len(&self) -> usize {
        self.front.len() - self.used + self.overflow_bytes
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of memory.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.front.capacity() + self.overflow.len() * BLOCK_BYTES
    }

    /// Adds what came. Where the connection `waits`, nobody looks at it before it goes on; else it
    /// belongs to the request at the front. O(bytes).
    pub fn push(&mut self, bytes: &[u8], waits: bool) {
        if self.overflow.is_empty() && (!waits || self.front.len() + bytes.len() <= BLOCK_BYTES) {
            return self.front.extend_from_slice(bytes);
        }
        self.overflow_bytes += bytes.len();
        match self.overflow.back_mut() {
            Some(block) if block.len() + bytes.len() <= BLOCK_BYTES => {
                block.extend_from_slice(bytes);
            }
            _ => {
                let mut block = Vec::with_capacity(BLOCK_BYTES.max(bytes.len()));
                block.extend_from_slice(bytes);
                self.overflow.push_back(block);
            }
        }
    }

    /// Makes room at once for the rest of the argument that `decoder` is in the midst of: a large
    /// one would be copied again and again as it grows.
    pub fn reserve_for(&mut self, decoder: &Decoder) {
        let wanted = decoder.missing_bytes(self.front.len() - self.used);
        if wanted > self.front.capacity() - self.front.len() {
            self.front.reserve_exact(wanted);
        }
    }

    /// Has `process` look at the bytes in one piece, from the request at the front on, until it wants
    /// no more of them or asks for what is not there. It answers how many it is done with, and
    /// whether it goes on.
    pub fn take(&mut self, mut process: impl FnMut(&[u8]) -> (usize, bool)) {
        loop {
            let (used, wants_more) = process(&self.front[self.used..]);
            self.used += used;
            if self.used == self.front.len() {
                self.front.clear();
                self.used = 0;
            }
            if !wants_more || !self.pull() {
                break;
            }
        }
        // What is done with goes before it is more than what is left.
        if self.used > self.front.len() / 2 {
            self.front.drain(..self.used);
            self.used = 0;
        }
    }

    /// Brings the next block to the front. False where there is none.
    fn pull(&mut self) -> bool {
        let Some(block) = self.overflow.pop_front() else {
            return false;
        };
        self.overflow_bytes -= block.len();
        if self.front.is_empty() {
            self.front = block;
        } else {
            self.front.drain(..self.used);
            self.used = 0;
            self.front.extend_from_slice(&block);
        }
        true
    }

    /// Gives back what an empty buffer holds beyond `bytes`.
    #[inline]
    pub fn shrink_to(&mut self, bytes: usize) {
        if self.front.is_empty() && self.front.capacity() > bytes {
            self.front.shrink_to(bytes);
        }
    }

    /// Forgets everything.
    pub fn clear(&mut self) {
        *self = Input::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whatever comes while the connection waits or not, and however much is taken at a time, the
    /// bytes are seen once and in order, the rest of the last look before what is new.
    #[test]
    fn bytes_are_seen_in_order() {
        let bytes: Vec<u8> = (0..5 * BLOCK_BYTES)
            .map(|at| (at / 7 % 251) as u8)
            .collect();
        for step in [1 << 14, 300_000, BLOCK_BYTES + 1] {
            let (mut input, mut seen, mut received) = (Input::default(), 0, 0);
            let mut round = 0;
            while seen < bytes.len() {
                let next = (received + step).min(bytes.len());
                input.push(&bytes[received..next], round % 5 != 0);
                received = next;
                assert_eq!(input.len(), received - seen);
                if round % 3 == 2 || received == bytes.len() {
                    input.take(|front| {
                        assert!(front == &bytes[seen..seen + front.len()]);
                        // A request that has not come whole is left.
                        let used = front.len() - front.len() % 1000;
                        let used = if received == bytes.len() {
                            front.len()
                        } else {
                            used
                        };
                        seen += used;
                        (used, round % 2 == 0 || received == bytes.len())
                    });
                }
                round += 1;
            }
            assert!(input.is_empty() && received == bytes.len());
            input.shrink_to(0);
            assert_eq!(input.capacity(), 0);
        }
    }
}
