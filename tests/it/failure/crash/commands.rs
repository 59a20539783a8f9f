//! Generates the random commands of one connection in the crash tests. They depend only on the seed, not on the node's
//! replies.

use super::model::Bytes;
use crate::kit::SeededRng;

/// An atomic unit: one command, or the commands of one MULTI .. EXEC.
#[derive(Debug, Clone)]
pub struct Step {
    pub commands: Vec<Vec<Bytes>>,
    pub is_transaction: bool,
    /// The durability level for the command's `WITH DURABILITY` prefix, if it has one.
    pub durability: Option<&'static str>,
}

/// A Unix time in the far future: 2100-01-01.
pub const FAR_FUTURE_MS: u64 = 4_102_444_800_000;

/// The longest TTL of a short-lived key.
pub const SHORT_TTL_MS_MAX: u64 = 400;

/// One connection's command generator.
pub struct CommandGenerator {
    rng: SeededRng,
    connection: usize,
    /// Whether no other connection uses this database, so that `FLUSHDB` is allowed.
    owns_database: bool,
}

macro_rules! command {
    ($($arg:expr),+ $(,)?) => {
        vec![$(Vec::from($arg)),+]
    };
}

impl CommandGenerator {
    pub fn new(seed: u64, connection: usize, owns_database: bool) -> CommandGenerator {
        CommandGenerator {
            rng: SeededRng::new(seed),
            connection,
            owns_database,
        }
    }

    /// Generates the steps of one pipeline, with at most one command whose result is random (`SPOP`). `now_ms` is used
    /// only for the expiry of short-lived keys.
    pub fn next_pipeline(&mut self, now_ms: u64) -> Vec<Step> {
        let length = match self.rng.below(10) {
            0..4 => 1,
            4..9 => 1 + self.rng.below(16),
            _ => 1 + self.rng.below(64),
        };
        let mut spops_left = 1;
        (0..length)
            .map(|_| self.random_step(now_ms, &mut spops_left))
            .collect()
    }

    fn random_step(&mut self, now_ms: u64, spops_left: &mut u32) -> Step {
        let levels = ["low", "medium", "high", "all"];
        let durability = self.rng.one_in(24).then(|| *self.rng.pick(&levels));
        if !self.rng.one_in(12) {
            return Step {
                commands: vec![self.random_command(now_ms, spops_left)],
                is_transaction: false,
                durability,
            };
        }
        let length = 1 + self.rng.below(6);
        let mut commands: Vec<_> = (0..length)
            .map(|_| self.random_command(now_ms, spops_left))
            .collect();
        if !self.owns_database {
            // Atomicity check: the shared counter must equal the sum of the connections' counters.
            commands.push(command!["INCRBY", self.connection_key("ticks"), "1"]);
            commands.push(command!["INCRBY", "shared:ticks", "1"]);
        }
        Step {
            commands,
            is_transaction: true,
            durability: None,
        }
    }

    fn random_command(&mut self, now_ms: u64, spops_left: &mut u32) -> Vec<Bytes> {
        match self.rng.below(20) {
            0..4 => self.string_command(),
            4 => self.counter_command(),
            5..7 => self.short_ttl_command(now_ms),
            7..9 => self.expiry_command(),
            9..12 => self.list_command(),
            12..14 => self.set_command(spops_left),
            14..16 => self.hash_command(),
            16..18 => self.sorted_set_command(),
            _ if self.owns_database => match self.rng.one_in(40) {
                true => command!["FLUSHDB"],
                false => self.string_command(),
            },
            _ => self.shared_key_command(),
        }
    }

    /// A key that only this connection uses.
    fn connection_key(&self, name: &str) -> Bytes {
        format!("c{}:{name}", self.connection).into_bytes()
    }

    fn random_key(&mut self, kind: char, count: u64) -> Bytes {
        let number = self.rng.below(count);
        self.connection_key(&format!("{kind}{number}"))
    }

    /// Two different keys, which are usually on different shards.
    fn random_key_pair(&mut self, kind: char, count: u64) -> (Bytes, Bytes) {
        let first = self.rng.below(count);
        let second = (first + 1 + self.rng.below(count - 1)) % count;
        let key = |number| self.connection_key(&format!("{kind}{number}"));
        (key(first), key(second))
    }

    fn string_command(&mut self) -> Vec<Bytes> {
        let key = self.random_key('s', 12);
        let (from, to) = self.random_key_pair('s', 12);
        match self.rng.below(20) {
            0..4 => command!["SET", key, random_value(&mut self.rng)],
            4 => command!["SET", key, random_value(&mut self.rng), "NX"],
            5 => command!["SET", key, random_value(&mut self.rng), "XX"],
            6 => command!["SET", key, random_value(&mut self.rng), "KEEPTTL"],
            7 => command!["APPEND", key, random_value(&mut self.rng)],
            8 => {
                let offset = self.rng.below(3000).to_string();
                command!["SETRANGE", key, offset, random_value(&mut self.rng)]
            }
            9 => command!["GETSET", key, random_value(&mut self.rng)],
            10 => command!["GETDEL", key],
            11 | 12 => {
                let (one, other) = (random_value(&mut self.rng), random_value(&mut self.rng));
                command!["MSET", from, one, to, other, key, "3"]
            }
            13 => command!["MSETNX", from, random_value(&mut self.rng), to, "2"],
            14 => command!["RENAME", from, to],
            15 => command!["RENAMENX", from, to],
            16 => command!["COPY", from, to],
            17 => command!["COPY", from, to, "REPLACE"],
            18 => command!["DEL", from, to],
            _ => command!["MGET", from, to, key],
        }
    }

    fn counter_command(&mut self) -> Vec<Bytes> {
        let key = self.random_key('n', 4);
        let (from, to) = self.random_key_pair('n', 4);
        match self.rng.below(8) {
            0 => command!["RENAME", from, to],
            1 => command!["COPY", from, to, "REPLACE"],
            2 => command!["DEL", from, to],
            _ => {
                let by = self.rng.below(2000) as i64 - 900;
                command!["INCRBY", key, by.to_string()]
            }
        }
    }

    fn short_ttl_command(&mut self, now_ms: u64) -> Vec<Bytes> {
        let key = self.random_key('e', 6);
        match self.rng.below(6) {
            0 => command!["SET", key, random_value(&mut self.rng)],
            1 => command!["DEL", key],
            2 => command!["GET", key],
            3 => command![
                "SET",
                key,
                random_value(&mut self.rng),
                "PXAT",
                FAR_FUTURE_MS.to_string()
            ],
            _ => {
                let at_ms = now_ms + 1 + self.rng.below(SHORT_TTL_MS_MAX);
                command![
                    "SET",
                    key,
                    random_value(&mut self.rng),
                    "PXAT",
                    at_ms.to_string()
                ]
            }
        }
    }

    fn expiry_command(&mut self) -> Vec<Bytes> {
        let kind = *b"sluhz".get(self.rng.below(5) as usize).unwrap_or(&b's');
        let key = self.random_key(char::from(kind), 4);
        match self.rng.below(8) {
            0 | 1 => {
                let at_ms = FAR_FUTURE_MS + self.rng.below(1 << 30);
                command!["PEXPIREAT", key, at_ms.to_string()]
            }
            2 | 3 => command!["EXPIRE", key, (100_000 + self.rng.below(1000)).to_string()],
            4 => command!["PERSIST", key],
            5 => command!["PEXPIREAT", key, "1000"],
            6 => command!["EXISTS", key],
            _ => command!["PEXPIRETIME", key],
        }
    }

    fn random_item(&mut self) -> Bytes {
        match self.rng.one_in(4) {
            true => random_value(&mut self.rng),
            false => format!("item{}", self.rng.below(10)).into_bytes(),
        }
    }

    fn list_command(&mut self) -> Vec<Bytes> {
        let key = self.random_key('l', 5);
        let (from, to) = self.random_key_pair('l', 5);
        match self.rng.below(13) {
            0..3 => command!["RPUSH", key, self.random_item(), self.random_item()],
            3..5 => command![
                "LPUSH",
                key,
                self.random_item(),
                self.random_item(),
                self.random_item()
            ],
            5 => command!["LPOP", key],
            6 => command!["RPOP", key],
            7 => command!["LTRIM", key, "0", self.rng.below(40).to_string()],
            8 => command!["LREM", key, "0", self.random_item()],
            9 => command![
                "LINSERT",
                key,
                "BEFORE",
                self.random_item(),
                self.random_item()
            ],
            10 | 11 => command!["LMOVE", from, to, "LEFT", "RIGHT"],
            // A hash command on a list key, to provoke a WRONGTYPE error.
            _ => command!["HDEL", key, "x"],
        }
    }

    fn set_command(&mut self, spops_left: &mut u32) -> Vec<Bytes> {
        let key = self.random_key('u', 5);
        let (from, to) = self.random_key_pair('u', 5);
        match self.rng.below(10) {
            0..3 => command!["SADD", key, self.random_item(), self.random_item()],
            3 => command!["SREM", key, self.random_item()],
            4 | 5 => match std::mem::take(spops_left) {
                0 => command!["SADD", key, self.random_item()],
                _ => command!["SPOP", key],
            },
            6 | 7 => command!["SMOVE", from, to, self.random_item()],
            8 => {
                let name = ["SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"];
                command![*self.rng.pick(&name), key, from, to]
            }
            _ => command!["DEL", key],
        }
    }

    fn hash_command(&mut self) -> Vec<Bytes> {
        let key = self.random_key('h', 4);
        match self.rng.below(8) {
            0..3 => command![
                "HSET",
                key,
                self.random_item(),
                self.random_item(),
                self.random_item(),
                "1"
            ],
            3 => command!["HSETNX", key, self.random_item(), self.random_item()],
            4 => command!["HDEL", key, self.random_item(), self.random_item()],
            5 | 6 => {
                let by = self.rng.below(100).to_string();
                command!["HINCRBY", key, "number", by]
            }
            _ => command!["HGET", key, self.random_item()],
        }
    }

    fn sorted_set_command(&mut self) -> Vec<Bytes> {
        let key = self.random_key('z', 4);
        let (from, to) = self.random_key_pair('z', 4);
        let score = (self.rng.below(200) as i64 - 100).to_string();
        match self.rng.below(9) {
            0..3 => command![
                "ZADD",
                key,
                score,
                self.random_item(),
                "7",
                self.random_item()
            ],
            3 | 4 => command!["ZINCRBY", key, score, self.random_item()],
            5 => command!["ZREM", key, self.random_item()],
            6 => command!["ZPOPMIN", key],
            7 => command!["ZUNIONSTORE", key, "2", from, to],
            _ => command!["RENAME", from, to],
        }
    }

    /// A command on a collection that all connections share. Each connection changes only its own members.
    fn shared_key_command(&mut self) -> Vec<Bytes> {
        let member = self.random_key('m', 8);
        match self.rng.below(7) {
            0 => command!["HSET", "shared:h", member, self.random_item()],
            1 => command!["HDEL", "shared:h", member],
            2 => command!["SADD", "shared:u0", member],
            3 => command!["SMOVE", "shared:u0", "shared:u1", member],
            4 => command!["SMOVE", "shared:u1", "shared:u0", member],
            5 => command!["SREM", "shared:u1", member],
            _ => command!["ZINCRBY", "shared:z", self.rng.below(9).to_string(), member],
        }
    }
}

/// A random value: usually short, sometimes several disk blocks long.
fn random_value(rng: &mut SeededRng) -> Bytes {
    let length = match rng.below(100) {
        0..60 => rng.below(64),
        60..95 => rng.below(2048),
        95..99 => rng.below(16 * 1024),
        _ => rng.below(128 * 1024),
    };
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&rng.next().to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}
