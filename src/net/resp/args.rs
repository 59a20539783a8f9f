//! A request's arguments as slices of one buffer.

use crate::base::limits::ARGS_MAX_VERSION_1;

/// Start and end of one argument in its buffer, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub start: u32,
    pub end: u32,
}

impl Span {
    /// The span moved forward by `bytes`.
    #[inline]
    pub fn shifted(self, bytes: u32) -> Span {
        Span {
            start: self.start + bytes,
            end: self.end + bytes,
        }
    }

    /// Clears a list of spans for reuse, and frees its memory if a huge request made it grow.
    #[inline]
    pub fn recycle(spans: &mut Vec<Span>) {
        spans.clear();
        if spans.capacity() > ARGS_MAX_VERSION_1 {
            *spans = Vec::new();
        }
    }
}

/// The arguments of one command, its name first. Cheap to copy: two slices.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    buffer: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    /// Where the arguments are in [`Args::buffer`].
    #[inline]
    pub fn spans(&self) -> &'a [Span] {
        self.spans
    }

    /// Creates a view of the arguments at `spans` in `buffer`. Every span must lie within `buffer`.
    pub fn new(buffer: &'a [u8], spans: &'a [Span]) -> Self {
        Args { buffer, spans }
    }

    /// The buffer that the spans refer to.
    pub fn buffer(&self) -> &'a [u8] {
        self.buffer
    }

    /// The number of arguments, including the command name.
    #[inline]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Argument `index`.
    ///
    /// # Panics
    /// If `index >= len()`. Arity is checked before a handler runs, so a handler needs to check `len` only for optional
    /// arguments.
    #[inline]
    pub fn get(&self, index: usize) -> &'a [u8] {
        let span = self.spans[index];
        &self.buffer[span.start as usize..span.end as usize]
    }

    /// Argument `index`, if there is one.
    #[inline]
    pub fn try_get(&self, index: usize) -> Option<&'a [u8]> {
        (index < self.spans.len()).then(|| self.get(index))
    }

    /// Whether argument `index` equals `word`, ignoring ASCII case. False if there is no such argument.
    pub fn is(&self, index: usize, word: &str) -> bool {
        self.try_get(index)
            .is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Iterates over the arguments from `start` on. `start` may be past the end.
    pub fn iter_from(&self, start: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let (buffer, spans) = (self.buffer, self.spans);
        spans[start.min(spans.len())..]
            .iter()
            .map(move |span| &buffer[span.start as usize..span.end as usize])
    }

    /// The same arguments without the first `count`.
    pub fn skip(&self, count: usize) -> Args<'a> {
        Args {
            buffer: self.buffer,
            spans: &self.spans[count.min(self.spans.len())..],
        }
    }

    /// The number of bytes from the start of the first argument to the end of the last, including the RESP framing
    /// between them. O(1).
    #[inline]
    pub fn wire_len(&self) -> usize {
        match self.spans {
            [first, .., last] => (last.end - first.start) as usize,
            _ => self.total_len(),
        }
    }

    /// The sum of the arguments' lengths, in bytes.
    pub fn total_len(&self) -> usize {
        self.spans
            .iter()
            .map(|span| (span.end - span.start) as usize)
            .sum()
    }
}

/// Arguments that own their buffer, for commands that did not arrive on a connection.
#[derive(Default)]
pub struct OwnedArgs {
    buffer: Vec<u8>,
    spans: Vec<Span>,
}

impl OwnedArgs {
    /// Builds arguments from `words`, which start with the command name.
    pub fn new(words: impl IntoIterator<Item: AsRef<[u8]>>) -> OwnedArgs {
        OwnedArgs::default().with_words(words)
    }

    /// Builds arguments from an empty command name followed by `words`. Used where the command is identified by its
    /// numeric id instead of its name.
    pub fn with_empty_name(words: impl IntoIterator<Item: AsRef<[u8]>>) -> OwnedArgs {
        OwnedArgs::new([""]).with_words(words)
    }

    fn with_words(mut self, words: impl IntoIterator<Item: AsRef<[u8]>>) -> OwnedArgs {
        words.into_iter().for_each(|word| self.push(word.as_ref()));
        self
    }

    #[inline]
    pub fn push(&mut self, word: &[u8]) {
        let start = self.buffer.len() as u32;
        self.buffer.extend_from_slice(word);
        let end = self.buffer.len() as u32;
        self.spans.push(Span { start, end });
    }

    #[inline]
    pub fn args(&self) -> Args<'_> {
        Args::new(&self.buffer, &self.spans)
    }
}

impl std::fmt::Debug for Args<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list()
            .entries(self.iter_from(0).map(|arg| arg.escape_ascii().to_string()))
            .finish()
    }
}
