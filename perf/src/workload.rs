//! Pre-encoded requests, which the load generators cycle through.
//!
//! A [`Workload`] is a buffer of encoded requests over random keys, with the size of the reply that each must get. The
//! load generators only send slices of it, so one operation costs the client little more than the kernel's work for a
//! send and a receive.
//!
//! Invariants
//! - The random number generator is seeded, so the same options give the same bytes, and the servers under comparison
//!   get identical requests.
//! - A key's value depends on the key alone ([`crate::command::value_for_key`]), so a `GET` has one right answer
//!   whatever `SET`s ran before it, and replies can be compared byte by byte.
//! - Each data type has its own key prefix, so types never conflict. Strings use redis-benchmark's `key:%012d`, so that
//!   its `GET`s hit the preloaded keys.

use crate::command::{Command, ReplySizeUnit};
use crate::random::Random;

/// The parameters of a workload.
#[derive(Clone, Debug)]
pub struct WorkloadSpec {
    pub command: Command,
    /// Keys are drawn uniformly from `0..keys`.
    pub keys: u64,
    /// The size of each value.
    pub value_bytes: usize,
    /// The number of requests to encode. The load generators repeat them in a cycle.
    pub requests: usize,
    pub seed: u64,
}

/// Encoded requests and the replies they must get.
pub struct Workload {
    bytes: Vec<u8>,
    /// `offsets[i]` is the offset of request `i`. A final element marks the end.
    offsets: Vec<usize>,
    /// `cumulative_reply_sizes[i]` is the total reply size, in bytes or lines (see [`ReplySizeUnit`]), of all requests
    /// before `i`.
    cumulative_reply_sizes: Vec<u64>,
    /// The exact replies, if they are known in advance.
    replies: Option<ExpectedReplies>,
    reply_size_unit: ReplySizeUnit,
    first_reply_bytes: Vec<u8>,
}

struct ExpectedReplies {
    bytes: Vec<u8>,
    offsets: Vec<usize>,
}

impl Workload {
    /// Encodes the requests that `spec` describes, with random keys.
    pub fn random(spec: &WorkloadSpec) -> Self {
        let mut random = Random::new(spec.seed);
        let mut builder = WorkloadBuilder::new(spec);
        for _ in 0..spec.requests {
            builder.push(spec, || random.below(spec.keys));
        }
        builder.finish(spec.command.reply_size_unit())
    }

    /// Encodes one `SET` for every key, in order, to preload a server.
    pub fn set_every_key(keys: u64, value_bytes: usize) -> Self {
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
        builder.finish(ReplySizeUnit::Bytes)
    }

    /// The number of encoded requests.
    pub fn len(&self) -> usize {
        self.offsets.len() - 1
    }

    /// The encoded requests `from..to`.
    pub fn requests(&self, from: usize, to: usize) -> &[u8] {
        &self.bytes[self.offsets[from]..self.offsets[to]]
    }

    /// The total size, in bytes or lines, of the replies that the requests `from..to` must get.
    pub fn expected_reply_size(&self, from: usize, to: usize) -> u64 {
        self.cumulative_reply_sizes[to] - self.cumulative_reply_sizes[from]
    }

    /// The exact replies to the requests `from..to`, if they are known in advance.
    pub fn replies(&self, from: usize, to: usize) -> Option<&[u8]> {
        let replies = self.replies.as_ref()?;
        Some(&replies.bytes[replies.offsets[from]..replies.offsets[to]])
    }

    /// The RESP type byte with which the reply to request number `request` must begin.
    pub fn first_reply_byte(&self, request: usize) -> u8 {
        self.first_reply_bytes[request]
    }

    /// The size of a received chunk in the workload's unit: bytes or lines.
    pub fn chunk_size_in_reply_units(&self, chunk: &[u8]) -> u64 {
        match self.reply_size_unit {
            ReplySizeUnit::Bytes => chunk.len() as u64,
            ReplySizeUnit::Lines => chunk.iter().filter(|byte| **byte == b'\n').count() as u64,
        }
    }
}

struct WorkloadBuilder {
    bytes: Vec<u8>,
    offsets: Vec<usize>,
    cumulative_reply_sizes: Vec<u64>,
    replies: ExpectedReplies,
    has_exact_replies: bool,
    first_reply_bytes: Vec<u8>,
    /// Chooses which requests of a mixed workload are reads, independently of the keys.
    mix_rng: Random,
}

impl WorkloadBuilder {
    fn new(spec: &WorkloadSpec) -> Self {
        Self {
            bytes: Vec::with_capacity(spec.requests * (spec.value_bytes + 48)),
            offsets: vec![0],
            cumulative_reply_sizes: vec![0],
            replies: ExpectedReplies {
                bytes: Vec::new(),
                offsets: vec![0],
            },
            has_exact_replies: spec.command.has_predictable_replies(),
            first_reply_bytes: Vec::with_capacity(spec.requests),
            mix_rng: Random::new(spec.seed ^ 0xc011),
        }
    }

    fn push(&mut self, spec: &WorkloadSpec, next_key: impl FnMut() -> u64) {
        let command = match spec.command {
            Command::Mixed { get_percent } if self.mix_rng.below(100) < u64::from(get_percent) => {
                Command::Get
            }
            Command::SetWait { sets_per_batch }
                if self.offsets.len().is_multiple_of(sets_per_batch + 1) =>
            {
                Command::Wait
            }
            Command::Mixed { .. } | Command::SetWait { .. } => Command::Set,
            other => other,
        };
        let request = command.build_request(spec.value_bytes, next_key);
        request.encode(&mut self.bytes);
        self.offsets.push(self.bytes.len());
        self.first_reply_bytes.push(request.expected_reply[0]);
        let reply_size = match spec.command.reply_size_unit() {
            ReplySizeUnit::Bytes => request.expected_reply.len() as u64,
            ReplySizeUnit::Lines => 1,
        };
        self.cumulative_reply_sizes
            .push(self.cumulative_reply_sizes[self.cumulative_reply_sizes.len() - 1] + reply_size);
        if self.has_exact_replies {
            self.replies.bytes.extend(request.expected_reply);
            self.replies.offsets.push(self.replies.bytes.len());
        }
    }

    fn finish(self, reply_size_unit: ReplySizeUnit) -> Workload {
        Workload {
            bytes: self.bytes,
            offsets: self.offsets,
            cumulative_reply_sizes: self.cumulative_reply_sizes,
            replies: self.has_exact_replies.then_some(self.replies),
            reply_size_unit,
            first_reply_bytes: self.first_reply_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::value_for_key;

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
        let value = String::from_utf8(value_for_key(0, 4)).unwrap();
        assert_eq!(
            workload.requests(0, 1),
            b"*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000000\r\n"
        );
        assert_eq!(
            workload.replies(0, 1).unwrap(),
            format!("$4\r\n{value}\r\n").as_bytes()
        );
        assert_eq!(workload.expected_reply_size(0, 3), 3 * 10);
    }

    #[test]
    fn a_mixed_workload_expects_the_sum_of_its_get_and_set_reply_sizes() {
        let workload = Workload::random(&spec(Command::Mixed { get_percent: 50 }));
        let replies = workload.replies(0, 64).unwrap();
        assert_eq!(workload.expected_reply_size(0, 64), replies.len() as u64);
        let reads = (0..64)
            .filter(|request| workload.first_reply_byte(*request) == b'$')
            .count();
        assert!(
            (16..48).contains(&reads),
            "{reads} of 64 requests are reads"
        );
    }

    #[test]
    fn each_set_wait_batch_ends_in_a_wait_command() {
        let workload = Workload::random(&WorkloadSpec {
            requests: 6,
            ..spec(Command::SetWait { sets_per_batch: 2 })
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
        assert_eq!(workload.chunk_size_in_reply_units(b":1\r\n:100\r\n:2"), 2);
        assert_eq!(workload.expected_reply_size(0, 64), 64);
        assert!(workload.replies(0, 1).is_none());
    }

    #[test]
    fn the_same_seed_gives_the_same_requests() {
        let (one, two) = (
            Workload::random(&spec(Command::Set)),
            Workload::random(&spec(Command::Set)),
        );
        assert_eq!(one.requests(0, 64), two.requests(0, 64));
    }

    #[test]
    fn the_preload_workload_sets_every_key_once() {
        let workload = Workload::set_every_key(3, 4);
        assert_eq!(workload.len(), 3);
        assert!(
            workload
                .requests(2, 3)
                .windows(16)
                .any(|part| part == b"key:000000000002")
        );
    }
}
