//! Pre-encoded requests, which the load loops cycle through.
//!
//! A [`Workload`] is a buffer of encoded requests over random keys, with the size of the reply that each must get. The
//! load loops only slice it, so one operation costs the client little more than the kernel's work for a send and a
//! receive.
//!
//! Invariants
//! - The generator is seeded, so the same options give the same bytes, and compared servers get identical loads.
//! - A key's value depends on the key alone ([`crate::command::value_of`]), so a `GET` has one right answer whatever
//!   `SET`s ran before it, and replies can be compared byte by byte.
//! - Each data type has its own key prefix, so types never conflict. Strings use redis-benchmark's `key:%012d`, so that
//!   its `GET`s hit the preloaded keys.

use crate::command::{Command, Counting};
use crate::random::Random;

/// The parameters of a workload.
#[derive(Clone, Debug)]
pub struct WorkloadSpec {
    pub command: Command,
    /// Keys are drawn uniformly from `0..keys`.
    pub keys: u64,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// Requests in the buffer before it repeats.
    pub requests: usize,
    pub seed: u64,
}

/// Encoded requests and the replies they must get.
pub struct Workload {
    bytes: Vec<u8>,
    /// `starts[i]` is the offset of request `i`. A final element marks the end.
    starts: Vec<usize>,
    /// `units[i]` is the total reply size, in bytes or lines (see [`Counting`]), of all requests before `i`.
    units: Vec<u64>,
    /// Exact replies, where a reply can be known beforehand.
    replies: Option<Replies>,
    counting: Counting,
    first_byte: Vec<u8>,
}

struct Replies {
    bytes: Vec<u8>,
    starts: Vec<usize>,
}

impl Workload {
    /// Encodes the requests that `spec` describes, with random keys.
    pub fn random(spec: &WorkloadSpec) -> Self {
        let mut random = Random::new(spec.seed);
        let mut builder = WorkloadBuilder::new(spec);
        for _ in 0..spec.requests {
            builder.push(spec, || random.below(spec.keys));
        }
        builder.finish(spec.command.counting())
    }

    /// Encodes one `SET` for every key, in order, to preload a server.
    pub fn every_key(keys: u64, value_bytes: usize) -> Self {
        let spec = WorkloadSpec {
            command: Command::Set,
            keys,
            value_bytes,
            requests: keys as usize,
            seed: 0,
        };
        let mut builder = WorkloadBuilder::new(&spec);
        for key in 0..keys {
            builder.push(&spec, || key);
        }
        builder.finish(Counting::Bytes)
    }

    /// Requests in the buffer.
    pub fn len(&self) -> usize {
        self.starts.len() - 1
    }

    /// The encoded requests `from..to`.
    pub fn requests(&self, from: usize, to: usize) -> &[u8] {
        &self.bytes[self.starts[from]..self.starts[to]]
    }

    /// The total size, in bytes or lines, of the replies that the requests `from..to` must get.
    pub fn reply_units(&self, from: usize, to: usize) -> u64 {
        self.units[to] - self.units[from]
    }

    /// The exact replies of `from..to`, where they can be known.
    pub fn replies(&self, from: usize, to: usize) -> Option<&[u8]> {
        let replies = self.replies.as_ref()?;
        Some(&replies.bytes[replies.starts[from]..replies.starts[to]])
    }

    /// The byte with which the reply of `request` must begin.
    pub fn first_reply_byte(&self, request: usize) -> u8 {
        self.first_byte[request]
    }

    /// The size of a received chunk in the workload's unit: bytes or lines.
    pub fn count_reply_units(&self, chunk: &[u8]) -> u64 {
        match self.counting {
            Counting::Bytes => chunk.len() as u64,
            Counting::Lines => chunk.iter().filter(|byte| **byte == b'\n').count() as u64,
        }
    }
}

struct WorkloadBuilder {
    bytes: Vec<u8>,
    starts: Vec<usize>,
    units: Vec<u64>,
    replies: Replies,
    has_exact_replies: bool,
    first_byte: Vec<u8>,
    /// Chooses which requests of a mixed load are reads, independently of the keys.
    mix_rng: Random,
}

impl WorkloadBuilder {
    fn new(spec: &WorkloadSpec) -> Self {
        Self {
            bytes: Vec::with_capacity(spec.requests * (spec.value_bytes + 48)),
            starts: vec![0],
            units: vec![0],
            replies: Replies {
                bytes: Vec::new(),
                starts: vec![0],
            },
            has_exact_replies: spec.command.has_predictable_replies(),
            first_byte: Vec::with_capacity(spec.requests),
            mix_rng: Random::new(spec.seed ^ 0xc011),
        }
    }

    fn push(&mut self, spec: &WorkloadSpec, next_key: impl FnMut() -> u64) {
        let command = match spec.command {
            Command::Mixed { get_percent } if self.mix_rng.below(100) < u64::from(get_percent) => {
                Command::Get
            }
            Command::SetWait { sets } if self.starts.len().is_multiple_of(sets + 1) => {
                Command::Wait
            }
            Command::Mixed { .. } | Command::SetWait { .. } => Command::Set,
            other => other,
        };
        let request = command.request(spec.value_bytes, next_key);
        request.encode(&mut self.bytes);
        self.starts.push(self.bytes.len());
        self.first_byte.push(request.reply[0]);
        let units = match spec.command.counting() {
            Counting::Bytes => request.reply.len() as u64,
            Counting::Lines => 1,
        };
        self.units.push(self.units[self.units.len() - 1] + units);
        if self.has_exact_replies {
            self.replies.bytes.extend(request.reply);
            self.replies.starts.push(self.replies.bytes.len());
        }
    }

    fn finish(self, counting: Counting) -> Workload {
        Workload {
            bytes: self.bytes,
            starts: self.starts,
            units: self.units,
            replies: self.has_exact_replies.then_some(self.replies),
            counting,
            first_byte: self.first_byte,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::value_of;

    fn spec(command: Command) -> WorkloadSpec {
        WorkloadSpec {
            command,
            keys: 100,
            value_bytes: 4,
            requests: 64,
            seed: 7,
        }
    }

    #[test]
    fn a_get_is_encoded_in_resp_with_its_expected_reply() {
        let workload = Workload::random(&WorkloadSpec {
            keys: 1,
            ..spec(Command::Get)
        });
        let value = String::from_utf8(value_of(0, 4)).unwrap();
        assert_eq!(
            workload.requests(0, 1),
            b"*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000000\r\n"
        );
        assert_eq!(
            workload.replies(0, 1).unwrap(),
            format!("$4\r\n{value}\r\n").as_bytes()
        );
        assert_eq!(workload.reply_units(0, 3), 3 * 10);
    }

    #[test]
    fn a_mixed_load_counts_each_reply_by_its_own_length() {
        let workload = Workload::random(&spec(Command::Mixed { get_percent: 50 }));
        let replies = workload.replies(0, 64).unwrap();
        assert_eq!(workload.reply_units(0, 64), replies.len() as u64);
        let reads = (0..64)
            .filter(|request| workload.first_reply_byte(*request) == b'$')
            .count();
        assert!((16..48).contains(&reads), "{reads} of 64 read");
    }

    #[test]
    fn each_batch_of_writes_ends_in_a_wait() {
        let workload = Workload::random(&WorkloadSpec {
            requests: 6,
            ..spec(Command::SetWait { sets: 2 })
        });
        for batch in [0, 3] {
            let replies = workload.replies(batch, batch + 3).unwrap();
            assert_eq!(replies, b"+OK\r\n+OK\r\n:1\r\n");
            let requests = workload.requests(batch, batch + 3);
            assert!(requests.ends_with(b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n"));
        }
    }

    #[test]
    fn integer_replies_are_counted_in_lines() {
        let workload = Workload::random(&spec(Command::Incr));
        assert_eq!(workload.count_reply_units(b":1\r\n:100\r\n:2"), 2);
        assert_eq!(workload.reply_units(0, 64), 64);
        assert!(workload.replies(0, 1).is_none());
    }

    #[test]
    fn the_same_seed_gives_the_same_bytes() {
        let (one, two) = (
            Workload::random(&spec(Command::Set)),
            Workload::random(&spec(Command::Set)),
        );
        assert_eq!(one.requests(0, 64), two.requests(0, 64));
    }

    #[test]
    fn the_preload_workload_sets_every_key_once() {
        let workload = Workload::every_key(3, 4);
        assert_eq!(workload.len(), 3);
        assert!(
            workload
                .requests(2, 3)
                .windows(16)
                .any(|part| part == b"key:000000000002")
        );
    }
}
