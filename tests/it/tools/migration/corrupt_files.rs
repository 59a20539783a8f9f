//! Truncated, corrupt and malicious RDB files are rejected with a byte offset, in bounded memory.

use std::os::unix::process::CommandExt;
use std::path::Path;

use crate::kit::{Redis, SeededRng};

use super::data::fill_randomly;
use super::{path_str, run_quorate_with};

/// The memory limit for `quorate verify`. It is ample for a small file, unless the tool allocates whatever length the
/// file declares.
const MEMORY_BYTES_MAX: u64 = 100 << 20;

const CORRUPTION_ROUNDS: usize = 12;

/// Runs `verify` on an invalid file, and returns the byte offset in the error message.
fn verify_and_parse_error_offset(file: &Path, bytes: &[u8]) -> u64 {
    std::fs::write(file, bytes).unwrap();
    let outcome = run_quorate_with(&["verify", path_str(file)], |command| {
        // SAFETY: setrlimit is async-signal-safe and reads only the local `limit`.
        unsafe {
            command.pre_exec(|| {
                let limit = libc::rlimit {
                    rlim_cur: MEMORY_BYTES_MAX,
                    rlim_max: MEMORY_BYTES_MAX,
                };
                match libc::setrlimit(libc::RLIMIT_DATA, &raw const limit) {
                    0 => Ok(()),
                    _ => Err(std::io::Error::last_os_error()),
                }
            });
        }
    });
    // Exceeding the memory limit would abort the tool instead of exiting with status 1.
    let output = outcome.expect_failure();
    let at = output.split_once("byte ").map(|(_, rest)| rest);
    let digits = at.and_then(|rest| rest.split(|c: char| !c.is_ascii_digit()).next());
    let position = digits.and_then(|digits| digits.parse().ok());
    position.unwrap_or_else(|| panic!("no byte offset in the error: {output}"))
}

#[test]
fn corruption_is_reported_with_its_offset() {
    let temp_dir = tempfile::tempdir().unwrap();
    let redis = Redis::start_in_directory(temp_dir.path(), &[]);
    let (mut redis_client, mut rng) = (redis.connect(), SeededRng::new(9));
    fill_randomly(&mut redis_client, &mut rng, 200);
    redis_client.run("SAVE");
    let intact = std::fs::read(temp_dir.path().join("dump.rdb")).unwrap();
    let file = temp_dir.path().join("bad.rdb");
    for _ in 0..CORRUPTION_ROUNDS {
        let offset = rng.below(intact.len());
        assert!(verify_and_parse_error_offset(&file, &intact[..offset]) <= offset as u64);
        let mut damaged = intact.clone();
        damaged[offset] ^= 1 << rng.below(8_u32);
        verify_and_parse_error_offset(&file, &damaged);
    }
}

#[test]
fn forged_lengths_are_rejected_in_bounded_memory() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("bad.rdb");
    let length = |length: u64| [&[0x81][..], &length.to_be_bytes()].concat();
    let record = |kind: u8, value: &[u8]| [&[kind, 1, b'k'][..], value].concat();
    let compressed = |packed: u64, unpacked: u64| {
        // LZF back-references that repeat the previous byte.
        let parts = [&[0xC3][..], &length(packed), &length(unpacked), &[0, b'x']];
        [&parts.concat()[..], &[0xE0_u8, 0xFF, 0].repeat(1000)].concat()
    };
    let contents = [
        record(0, &length(u64::MAX)),
        record(0, &length(500 << 20)),
        record(0, &compressed(3002, 500 << 20)),
        record(0, &compressed(u64::MAX, 10)),
        record(1, &length(u64::MAX)),
        record(2, &length(1 << 40)),
        record(4, &length(1 << 62)),
        record(5, &length(1 << 33)),
        record(18, &length(1 << 60)),
        record(21, &length(u64::MAX)),
        [&[0xFB][..], &length(1 << 60), &length(1 << 60)].concat(),
    ];
    for content in contents {
        let bytes = [&b"REDIS0011"[..], &content].concat();
        assert!(verify_and_parse_error_offset(&file, &bytes) <= bytes.len() as u64);
    }
}
