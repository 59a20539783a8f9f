//! A connection's query buffer: bytes received but not yet dispatched.

use std::collections::VecDeque;

use crate::net::resp::Decoder;

/// Size of an overflow block: small enough to copy quickly, large enough that a gigabyte of input needs only about a
/// thousand blocks.
const BLOCK_BYTES: usize = 1024 * 1024;

/// Request bytes, in order. The first request is contiguous. Bytes that pile up after it while the connection waits are
/// stored in blocks, so that a large backlog is never moved all at once.
#[derive(Default)]
pub struct QueryBuffer {
    /// The oldest bytes, which the decoder reads. Later bytes may be in `overflow`.
    front: Vec<u8>,
    /// Bytes of `front` already consumed.
    consumed_bytes: usize,
    overflow: VecDeque<Vec<u8>>,
    overflow_bytes: usize,
}

impl QueryBuffer {
    /// Bytes not yet consumed.
    #[inline]
    pub fn len(&self) -> usize {
        self.front.len() - self.consumed_bytes + self.overflow_bytes
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The allocated memory, in bytes.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.front.capacity() + self.overflow.len() * BLOCK_BYTES
    }

    /// Appends received bytes to `front`. They go to an overflow block instead if one exists, or if dispatch is paused
    /// and `front` would exceed a block. O(bytes).
    pub fn push(&mut self, bytes: &[u8], is_paused: bool) {
        if self.overflow.is_empty() && (!is_paused || self.front.len() + bytes.len() <= BLOCK_BYTES)
        {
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

    /// Reserves capacity for the rest of the argument that `decoder` is reading, so that a large one is not copied
    /// repeatedly as it grows.
    pub fn reserve_for_partial_request(&mut self, decoder: &Decoder) {
        let wanted = decoder.missing_bytes(self.front.len() - self.consumed_bytes);
        if wanted > self.front.capacity() - self.front.len() {
            self.front.reserve_exact(wanted);
        }
    }

    /// Passes contiguous input to `process`, from the first request on, until it stops or the input runs out. `process`
    /// returns the bytes consumed and whether it wants more.
    pub fn consume_with(&mut self, mut process: impl FnMut(&[u8]) -> (usize, bool)) {
        loop {
            let (used, wants_more) = process(&self.front[self.consumed_bytes..]);
            self.consumed_bytes += used;
            if self.consumed_bytes == self.front.len() {
                self.front.clear();
                self.consumed_bytes = 0;
            }
            if !wants_more || !self.pull_overflow_block() {
                break;
            }
        }
        // Compact once more than half of the buffer is consumed.
        if self.consumed_bytes > self.front.len() / 2 {
            self.front.drain(..self.consumed_bytes);
            self.consumed_bytes = 0;
        }
    }

    /// Moves the next overflow block into `front`. Returns false if there is none.
    fn pull_overflow_block(&mut self) -> bool {
        let Some(block) = self.overflow.pop_front() else {
            return false;
        };
        self.overflow_bytes -= block.len();
        if self.front.is_empty() {
            self.front = block;
        } else {
            self.front.drain(..self.consumed_bytes);
            self.consumed_bytes = 0;
            self.front.extend_from_slice(&block);
        }
        true
    }

    /// Shrinks an empty buffer to a capacity of `bytes`.
    #[inline]
    pub fn shrink_to(&mut self, bytes: usize) {
        if self.front.is_empty() && self.front.capacity() > bytes {
            self.front.shrink_to(bytes);
        }
    }

    pub fn clear(&mut self) {
        *self = QueryBuffer::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes are consumed once and in order, for any mix of push sizes, paused dispatch and partial consumption.
    #[test]
    fn query_buffer_yields_all_pushed_bytes_in_order() {
        let bytes: Vec<u8> = (0..5 * BLOCK_BYTES)
            .map(|at| (at / 7 % 251) as u8)
            .collect();
        for step in [1 << 14, 300_000, BLOCK_BYTES + 1] {
            let (mut input, mut seen, mut received) = (QueryBuffer::default(), 0, 0);
            let mut round = 0;
            while seen < bytes.len() {
                let next = (received + step).min(bytes.len());
                input.push(&bytes[received..next], round % 5 != 0);
                received = next;
                assert_eq!(input.len(), received - seen);
                if round % 3 == 2 || received == bytes.len() {
                    input.consume_with(|front| {
                        assert!(front == &bytes[seen..seen + front.len()]);
                        // Leave an incomplete request unconsumed.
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
