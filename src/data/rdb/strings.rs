//! A list of strings in one buffer. A string can take as little as two bytes of an RDB payload, so allocating each one
//! separately would multiply the memory use.

#[derive(Debug, Default)]
pub struct Strings {
    bytes: Vec<u8>,
    /// The end offset of each string in `bytes`.
    ends: Vec<usize>,
}

impl Strings {
    pub fn push(&mut self, string: &[u8]) {
        self.bytes.extend_from_slice(string);
        self.ends.push(self.bytes.len());
    }

    pub fn push_number(&mut self, number: i64) {
        self.push(itoa::Buffer::new().format(number).as_bytes());
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut start = 0;
        self.ends.iter().map(move |end| {
            let string = &self.bytes[start..*end];
            start = *end;
            string
        })
    }

    /// The strings in consecutive pairs, or `None` if their count is odd.
    pub fn pairs(&self) -> Option<impl Iterator<Item = (&[u8], &[u8])>> {
        let mut strings = self.iter();
        let pairs = std::iter::from_fn(move || strings.next().zip(strings.next()));
        self.ends.len().is_multiple_of(2).then_some(pairs)
    }
}
