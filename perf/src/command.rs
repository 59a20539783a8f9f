//! The Redis commands that the load generator can send: their requests and expected replies.

use crate::random::Random;

/// The number of keys per `MSET`, as in redis-benchmark's `MSET (10 keys)` test.
const KEYS_PER_MSET: usize = 10;
/// The number of sets and sorted sets over which `SADD` and `ZADD` spread their members.
const COLLECTION_COUNT: u64 = 1000;

/// The command, or mix of commands, that a workload consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Get,
    Set,
    /// A mix of `GET`s and `SET`s, in which `get_percent` is the percentage of `GET`s.
    Mixed {
        get_percent: u8,
    },
    /// Batches of `SET`s, each followed by one [`Command::Wait`], whose reply confirms that the batch is replicated.
    SetWait {
        sets_per_batch: usize,
    },
    /// `WAIT 1 0`: replies once one replica has acknowledged all writes of this connection.
    Wait,
    Incr,
    Mset,
    Lpush,
    Hset,
    Sadd,
    Zadd,
    Ping,
}

impl Command {
    /// Parses the value of `--command`. `get_percent` is the percentage of reads for `mixed`, and `pipeline` the number
    /// of writes per batch for `set-wait`.
    ///
    /// # Errors
    /// If `name` is unknown. The message lists the known commands.
    pub fn parse(name: &str, get_percent: u8, pipeline: usize) -> Result<Self, String> {
        Ok(match name {
            "get" => Self::Get,
            "set" => Self::Set,
            "mixed" => Self::Mixed { get_percent },
            "set-wait" => Self::SetWait {
                sets_per_batch: pipeline,
            },
            "incr" => Self::Incr,
            "mset" => Self::Mset,
            "lpush" => Self::Lpush,
            "hset" => Self::Hset,
            "sadd" => Self::Sadd,
            "zadd" => Self::Zadd,
            "ping" => Self::Ping,
            other => {
                return Err(format!(
                    "unknown command '{other}': one of get set mixed set-wait incr mset lpush hset sadd zadd ping"
                ));
            }
        })
    }

    /// The unit in which reply sizes are measured: lines for `INCR` and `LPUSH`, which return numbers of varying width,
    /// and otherwise bytes.
    pub fn reply_size_unit(self) -> ReplySizeUnit {
        match self {
            Self::Incr | Self::Lpush => ReplySizeUnit::Lines,
            _ => ReplySizeUnit::Bytes,
        }
    }

    /// Whether the exact bytes of every reply are known in advance.
    pub fn has_predictable_replies(self) -> bool {
        matches!(
            self,
            Self::Get
                | Self::Set
                | Self::Mixed { .. }
                | Self::SetWait { .. }
                | Self::Wait
                | Self::Mset
                | Self::Ping
        )
    }

    /// The number of requests in a batch of `pipeline` operations: one more for `SetWait`, whose `WAIT` is not counted
    /// as an operation.
    pub fn requests_per_batch(self, pipeline: usize) -> usize {
        pipeline + usize::from(matches!(self, Self::SetWait { .. }))
    }

    /// Builds one request with keys from `next_key`. For `Mixed` and `SetWait`, the caller first picks the concrete
    /// command.
    pub fn build_request(self, value_bytes: usize, mut next_key: impl FnMut() -> u64) -> Request {
        let key = next_key();
        let value = || value_for_key(key, value_bytes);
        let (arguments, expected_reply): (Vec<Vec<u8>>, Vec<u8>) = match self {
            Self::Get => (
                vec![b"GET".into(), key_name("key", key)],
                encode_bulk_string(&value()),
            ),
            Self::Set | Self::Mixed { .. } | Self::SetWait { .. } => (
                vec![b"SET".into(), key_name("key", key), value()],
                b"+OK\r\n".into(),
            ),
            Self::Mset => {
                let mut arguments = vec![b"MSET".into(), key_name("key", key), value()];
                for _ in 1..KEYS_PER_MSET {
                    let key = next_key();
                    arguments.extend([key_name("key", key), value_for_key(key, value_bytes)]);
                }
                (arguments, b"+OK\r\n".into())
            }
            Self::Wait => (
                vec![b"WAIT".into(), b"1".into(), b"0".into()],
                b":1\r\n".into(),
            ),
            Self::Ping => (vec![b"PING".into()], b"+PONG\r\n".into()),
            Self::Incr => (
                vec![b"INCR".into(), key_name("counter", key)],
                b":0\r\n".into(),
            ),
            Self::Lpush => (
                vec![b"LPUSH".into(), key_name("list", key), value()],
                b":0\r\n".into(),
            ),
            Self::Hset => {
                let field = format!("field:{}", key % 8).into_bytes();
                let arguments = vec![b"HSET".into(), key_name("hash", key), field, value()];
                (arguments, b":0\r\n".into())
            }
            Self::Sadd => {
                let set = key_name("set", key % COLLECTION_COUNT);
                (vec![b"SADD".into(), set, value()], b":0\r\n".into())
            }
            Self::Zadd => {
                let set = key_name("zset", key % COLLECTION_COUNT);
                let score = (key % 9973).to_string().into_bytes();
                let arguments = vec![b"ZADD".into(), set, score, key_name("member", key)];
                (arguments, b":0\r\n".into())
            }
        };
        Request {
            arguments,
            expected_reply,
        }
    }
}

/// The unit in which reply sizes are measured, so that the client can tell where replies end without parsing them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplySizeUnit {
    /// Every reply has a known length, so the client counts the received bytes.
    Bytes,
    /// Every reply is one line, so the client counts the received line feeds.
    Lines,
}

/// One request and its expected reply. If the reply is unpredictable, `expected_reply` is a placeholder of the same
/// RESP type.
pub struct Request {
    arguments: Vec<Vec<u8>>,
    pub expected_reply: Vec<u8>,
}

impl Request {
    /// Appends the request in RESP.
    pub fn encode(&self, into: &mut Vec<u8>) {
        into.extend(format!("*{}\r\n", self.arguments.len()).into_bytes());
        for argument in &self.arguments {
            into.extend(format!("${}\r\n", argument.len()).into_bytes());
            into.extend(argument);
            into.extend(b"\r\n");
        }
    }
}

/// Generates the value of key number `key`: `value_bytes` letters that depend only on that number.
pub fn value_for_key(key: u64, value_bytes: usize) -> Vec<u8> {
    let mut random = Random::new(key.wrapping_add(0x7461_7571));
    (0..value_bytes)
        .map(|_| b'a' + random.below(26) as u8)
        .collect()
}

fn encode_bulk_string(value: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat()
}

/// The name of key number `key`, in redis-benchmark's format.
pub fn key_name(prefix: &str, key: u64) -> Vec<u8> {
    format!("{prefix}:{key:012}").into_bytes()
}
