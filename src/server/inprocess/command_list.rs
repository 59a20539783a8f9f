//! The commands of one call, in one buffer.

use crate::base::limits::{BULK_BYTES_MAX, REQUEST_BYTES_MAX};
use crate::net::resp::{Args, Span};

use super::error::Error;

/// Commands with their arguments. The words of all of them must total less than 4 GiB.
#[derive(Debug, Clone, Default)]
pub(crate) struct CommandList {
    buffer: Vec<u8>,
    spans: Vec<Span>,
    /// The index in `spans` of each name but the first, so that a single command allocates nothing here.
    later_starts: Vec<u32>,
}

impl CommandList {
    /// An empty list with room for about `bytes` of short words.
    pub fn with_capacity(bytes: usize) -> CommandList {
        CommandList {
            buffer: Vec::with_capacity(bytes),
            spans: Vec::with_capacity((bytes / 8).min(4096)),
            later_starts: Vec::new(),
        }
    }

    /// Replaces the list with one command.
    ///
    /// # Errors
    /// There are no words, or they exceed the server's size limits.
    pub fn set(&mut self, words: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<(), Error> {
        let refused = |reason: &str| Err(Error::Command(format!("ERR {reason}")));
        self.buffer.clear();
        // Most commands then allocate once.
        self.buffer.reserve(64);
        self.spans.clear();
        self.later_starts.clear();
        for word in words {
            let word = word.as_ref();
            // In the Raft log, each argument has a 4-byte length prefix.
            let logged_bytes = self.buffer.len() + word.len() + 4 * self.spans.len();
            if word.len() > BULK_BYTES_MAX || logged_bytes > REQUEST_BYTES_MAX {
                return refused("an argument, or all of them together, are too large");
            }
            self.push_word(word);
        }
        match self.is_empty() {
            true => refused("a command has a name at least"),
            false => Ok(()),
        }
    }

    /// Appends a command, without checking its size.
    pub fn push(&mut self, words: impl IntoIterator<Item: AsRef<[u8]>>) {
        self.start_command();
        (words.into_iter()).for_each(|word| self.push_word(word.as_ref()));
    }

    /// The next word is the name of another command.
    #[inline]
    pub fn start_command(&mut self) {
        if !self.is_empty() {
            self.later_starts.push(self.spans.len() as u32);
        }
    }

    #[inline]
    pub fn push_word(&mut self, word: &[u8]) {
        let start = self.buffer.len() as u32;
        self.buffer.extend_from_slice(word);
        let end = self.buffer.len() as u32;
        self.spans.push(Span { start, end });
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The number of commands.
    #[inline]
    pub fn len(&self) -> usize {
        self.later_starts.len() + usize::from(!self.is_empty())
    }

    /// The size of all words.
    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }

    #[inline]
    pub fn get(&self, index: usize) -> Args<'_> {
        let start = index.checked_sub(1).map_or(0, |at| self.later_starts[at]);
        let end = (self.later_starts.get(index)).map_or(self.spans.len(), |end| *end as usize);
        Args::new(&self.buffer, &self.spans[start as usize..end])
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = Args<'_>> + Clone {
        (0..self.len()).map(|index| self.get(index))
    }
}
