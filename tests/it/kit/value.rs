//! RESP request encoding and reply values for tests.

/// A reply as it came over the wire, RESP2 or RESP3.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    Simple(String),
    Error(String),
    Int(i64),
    Bulk(Vec<u8>),
    Nil,
    Array(Vec<Value>),
    Map(Vec<Value>),
    Set(Vec<Value>),
    /// An out-of-band RESP3 message.
    Push(Vec<Value>),
    Double(String),
    Bool(bool),
    Verbatim(Vec<u8>),
}

impl Value {
    /// The text of a bulk, simple or verbatim string.
    pub fn text(&self) -> String {
        match self {
            Value::Bulk(bytes) | Value::Verbatim(bytes) => {
                String::from_utf8_lossy(bytes).into_owned()
            }
            Value::Simple(text) | Value::Error(text) | Value::Double(text) => text.clone(),
            other => panic!("not a string: {other:?}"),
        }
    }

    /// The bytes of a bulk string; empty for other types.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Value::Bulk(bytes) => bytes,
            _ => &[],
        }
    }

    pub fn int(&self) -> i64 {
        match self {
            Value::Int(value) => *value,
            other => panic!("not an integer: {other:?}"),
        }
    }

    /// Whether this is an error that starts with `prefix`.
    pub fn is_error(&self, prefix: &str) -> bool {
        matches!(self, Value::Error(text) if text.starts_with(prefix))
    }

    /// The elements of an array, a set, a push or a map (alternating keys and values).
    pub fn elements(&self) -> &[Value] {
        match self {
            Value::Array(elements)
            | Value::Map(elements)
            | Value::Set(elements)
            | Value::Push(elements) => elements,
            other => panic!("not a collection: {other:?}"),
        }
    }
}

pub fn bulk(text: impl AsRef<[u8]>) -> Value {
    Value::Bulk(text.as_ref().to_vec())
}

pub fn ok() -> Value {
    Value::Simple("OK".into())
}

pub fn integer(value: i64) -> Value {
    Value::Int(value)
}

pub fn error(text: &str) -> Value {
    Value::Error(text.into())
}

/// Encodes a command as a RESP request.
pub fn command<A: AsRef<[u8]>>(args: &[A]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(args, &mut bytes);
    bytes
}

/// Appends a command to `out` as a RESP request.
pub fn encode<A: AsRef<[u8]>>(args: &[A], out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        let arg = arg.as_ref();
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// The value of the `name:value` line in `text`, which is formatted like an `INFO` reply.
pub fn field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    let found = lines.find(|(found, _)| *found == name);
    found.map(|(_, value)| value.trim())
}

/// Formats a reply as one line. RESP3 pushes start with `>`.
pub fn format_reply(value: &Value) -> String {
    let list = |items: &[Value]| {
        let items: Vec<String> = items.iter().map(format_reply).collect();
        format!("[{}]", items.join(" "))
    };
    match value {
        Value::Error(text) => format!("-{text}"),
        Value::Int(number) => format!(":{number}"),
        Value::Nil => "nil".into(),
        Value::Push(items) => format!(">{}", list(items)),
        Value::Array(items) | Value::Map(items) | Value::Set(items) => list(items),
        text => text.text(),
    }
}
