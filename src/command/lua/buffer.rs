//! A growable byte buffer in Lua's heap, so that it counts towards the memory limit and does not leak on a Lua error.

use super::budget;
use super::ffi::Lua;

/// A byte buffer stored in a userdata, which occupies one Lua stack slot. The caller may use the stack above that slot.
pub struct Buffer {
    lua: Lua,
    stack_index: i32,
    start: *mut u8,
    length: usize,
    capacity: usize,
}

impl Buffer {
    /// Pushes an empty buffer onto the stack.
    pub fn new(lua: Lua) -> Buffer {
        let capacity = 128;
        let start = lua.new_userdata(capacity);
        Buffer {
            lua,
            stack_index: lua.top(),
            start,
            length: 0,
            capacity,
        }
    }

    pub fn len(&self) -> usize {
        self.length
    }

    pub fn bytes(&self) -> &[u8] {
        // SAFETY: `length` bytes are initialized, and the block lives as long as it is on the stack.
        unsafe { std::slice::from_raw_parts(self.start, self.length) }
    }

    /// Appends bytes. Raises a Lua error if out of memory.
    pub fn put(&mut self, bytes: &[u8]) {
        budget::spend_bytes(bytes.len());
        self.reserve(bytes.len());
        // SAFETY: the capacity was reserved, and nothing else writes to the block.
        unsafe {
            let end = self.start.add(self.length);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), end, bytes.len());
        }
        self.length += bytes.len();
    }

    pub fn clear(&mut self) {
        self.length = 0;
    }

    pub fn put_byte(&mut self, byte: u8) {
        self.put(&[byte]);
    }

    pub fn put_zeros(&mut self, count: usize) {
        for _ in 0..count {
            self.put_byte(0);
        }
    }

    /// Repeats the last `period` bytes until the buffer has `length` bytes.
    pub fn repeat_tail(&mut self, period: usize, length: usize) {
        self.reserve(length.saturating_sub(self.length));
        budget::spend_bytes(length - self.length);
        let mut available = period.min(self.length);
        while self.length < length && available > 0 {
            let more = available.min(length - self.length);
            // SAFETY: the capacity was reserved, and the destination lies after the source.
            unsafe {
                let end = self.start.add(self.length);
                std::ptr::copy_nonoverlapping(end.sub(available), end, more);
            }
            self.length += more;
            available += more;
        }
    }

    fn reserve(&mut self, more: usize) {
        if self.capacity - self.length >= more {
            return;
        }
        let capacity = self.length.saturating_add(more).max(self.capacity * 2);
        let start = self.lua.new_userdata(capacity);
        // SAFETY: the new block is larger than the old one and does not overlap it.
        unsafe { std::ptr::copy_nonoverlapping(self.start, start, self.length) };
        self.lua.replace(self.stack_index);
        (self.start, self.capacity) = (start, capacity);
    }

    /// Pushes the buffer's contents onto the Lua stack as a string.
    pub fn push_string(&self) {
        self.lua.push_bytes(self.bytes());
    }
}
