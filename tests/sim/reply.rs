//! A minimal reply parser for the simulated clients.

#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    Text(String),
    Error(String),
    Int(i64),
    Nil,
    Array(Vec<Reply>),
}

impl Reply {
    /// Parses the first reply in `bytes`, and returns it with its length; `None` if it is incomplete.
    pub fn parse(bytes: &[u8]) -> Option<(Reply, usize)> {
        if bytes.is_empty() {
            return None;
        }
        let end = bytes.windows(2).position(|two| two == b"\r\n")?;
        let line = String::from_utf8_lossy(&bytes[1..end]).into_owned();
        let mut consumed = end + 2;
        let reply = match bytes[0] {
            b'+' => Reply::Text(line),
            b'-' => Reply::Error(line),
            b':' => Reply::Int(line.parse().expect("a number")),
            b'$' | b'*' if line == "-1" => Reply::Nil,
            b'_' => Reply::Nil,
            b'$' => {
                let length: usize = line.parse().expect("a length");
                let text = bytes.get(consumed..consumed + length)?;
                bytes.get(consumed + length + 1)?;
                consumed += length + 2;
                Reply::Text(String::from_utf8_lossy(text).into_owned())
            }
            kind @ (b'*' | b'>' | b'%') => {
                let count: usize = line.parse().expect("a count");
                let mut elements = Vec::new();
                for _ in 0..count * (1 + usize::from(kind == b'%')) {
                    let (element, length) = Reply::parse(&bytes[consumed..])?;
                    elements.push(element);
                    consumed += length;
                }
                Reply::Array(elements)
            }
            other => panic!("unknown RESP type byte {other}"),
        };
        Some((reply, consumed))
    }

    pub fn text(&self) -> &str {
        match self {
            Reply::Text(text) => text,
            other => panic!("expected a string, got {other:?}"),
        }
    }

    pub fn elements(&self) -> &[Reply] {
        match self {
            Reply::Array(elements) => elements,
            other => panic!("expected an array, got {other:?}"),
        }
    }
}
