//! What another server answers.

use crate::resp::{parse_int, reply_line};

/// Answers within answers.
const DEPTH_MAX: usize = 16;

/// An answer, owning all of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Nil,
    Int(i64),
    /// A status or a value.
    Text(Vec<u8>),
    Error(String),
    Many(Vec<Reply>),
}

impl Reply {
    /// The answer that `bytes` are, which are whole.
    pub(super) fn read(bytes: &[u8]) -> Option<Reply> {
        read(bytes, DEPTH_MAX).map(|(answer, _)| answer)
    }

    /// The bytes of a status or a value; none of anything else.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Reply::Text(bytes) => bytes,
            _ => &[],
        }
    }

    /// The same as text, with what is none of it replaced.
    pub fn text(&self) -> String {
        match self {
            Reply::Error(text) => text.clone(),
            _ => String::from_utf8_lossy(self.bytes()).into_owned(),
        }
    }

    pub fn int(&self) -> Option<i64> {
        match self {
            Reply::Int(number) => Some(*number),
            Reply::Text(text) => parse_int(text),
            _ => None,
        }
    }

    /// The elements of an array; none of anything else.
    pub fn items(&self) -> &[Reply] {
        match self {
            Reply::Many(items) => items,
            _ => &[],
        }
    }

    /// The value of a name in a map, or in an array of names and values.
    pub fn field(&self, name: &str) -> Option<&Reply> {
        let mut pairs = self.items().chunks_exact(2);
        pairs
            .find(|pair| pair[0].bytes() == name.as_bytes())
            .map(|pair| &pair[1])
    }

    /// # Errors
    /// The error that the server has answered.
    pub fn ok(self) -> Result<Reply, String> {
        match self {
            Reply::Error(text) => Err(text),
            answer => Ok(answer),
        }
    }
}

/// The first answer and its length. `depth`: how many answers it may lie in, and others in it.
fn read(bytes: &[u8], depth: usize) -> Option<(Reply, usize)> {
    let (kind, text, mut used) = reply_line(bytes)?;
    let number = || parse_int(text);
    let answer = match kind {
        b'+' | b',' | b'(' | b'#' => Reply::Text(text.to_vec()),
        b'-' => Reply::Error(String::from_utf8_lossy(text).into_owned()),
        b':' => Reply::Int(number()?),
        b'_' => Reply::Nil,
        b'$' | b'=' => match usize::try_from(number()?) {
            Err(_) => Reply::Nil,
            Ok(length) => {
                let content = bytes.get(used..used + length)?;
                used += length + 2;
                Reply::Text(content.to_vec())
            }
        },
        b'*' | b'~' | b'>' | b'%' => match usize::try_from(number()?) {
            Err(_) => Reply::Nil,
            Ok(count) => {
                let mut items = Vec::new();
                for _ in 0..count * if kind == b'%' { 2 } else { 1 } {
                    let (item, length) = read(&bytes[used..], depth.checked_sub(1)?)?;
                    items.push(item);
                    used += length;
                }
                Reply::Many(items)
            }
        },
        _ => return None,
    };
    Some((answer, used))
}
