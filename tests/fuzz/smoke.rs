//! Runs the fuzz targets briefly on stable Rust, with the seed inputs and mutations of them. A failure prints its
//! random seed. `QUORATE_FUZZ_SEED` sets the seed, and `QUORATE_FUZZ_ROUNDS` the number of rounds.

mod collections;
mod decode;
mod handshake;
mod json;
mod rdb;

use std::path::Path;

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

/// The default number of mutated inputs, chosen to take a few seconds in a debug build.
const ROUNDS: u64 = 60_000;

/// The default number of inputs for the `collections` target, also chosen to take a few seconds.
const COLLECTION_ROUNDS: u64 = 600;

/// Longest input for `collections`, at 4 bytes per operation.
const COLLECTION_INPUT_BYTES_MAX: usize = 400;

/// Longest input made by mutation, in bytes.
const INPUT_BYTES_MAX: usize = 2048;

fn env_number(variable: &str, default: u64) -> u64 {
    let text = std::env::var(variable).ok();
    text.and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn seed_inputs(target: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fuzz/seeds")
        .join(target);
    let mut paths: Vec<_> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.sort();
    paths
        .iter()
        .map(|path| std::fs::read(path).unwrap())
        .collect()
}

#[test]
fn the_request_decoder_survives_mutated_input() {
    let seeds = seed_inputs("decode");
    assert!(seeds.len() >= 8);
    run_target(&seeds, ROUNDS, decode::check);
}

#[test]
fn the_tls_handshake_survives_mutated_input() {
    // Fewer rounds, because each computes two signatures.
    run_target(&seed_inputs("handshake"), ROUNDS / 60, handshake::check);
}

#[test]
fn the_rdb_reader_survives_mutated_input() {
    let seeds = seed_inputs("rdb");
    assert!(seeds.len() >= 4);
    run_target(&seeds, ROUNDS / 2, rdb::check);
}

#[test]
fn the_json_parsers_survive_mutated_input() {
    run_target(&seed_inputs("json"), ROUNDS / 6, json::check);
}

#[test]
fn the_cbor_reader_survives_mutated_input() {
    run_target(&seed_inputs("cbor"), ROUNDS / 6, rdb::check_cbor);
}

/// Runs `check` on each seed input with every value of its first argument (the read size or RDB version), then on
/// `rounds` mutated inputs.
fn run_target(seeds: &[Vec<u8>], rounds: u64, check: fn(u8, &[u8])) {
    for seed in seeds {
        for split in 0..=u8::MAX {
            check(split, seed);
        }
    }
    let seed = env_number("QUORATE_FUZZ_SEED", 20_261_120);
    for round in 0..env_number("QUORATE_FUZZ_ROUNDS", rounds) {
        let mut rng = StdRng::seed_from_u64(seed.wrapping_add(round));
        let (split, data) = (rng.random(), mutated_input(seeds, &mut rng));
        if let Err(cause) = std::panic::catch_unwind(|| check(split, &data)) {
            eprintln!(
                "QUORATE_FUZZ_SEED={} fails on {:?}, with first argument {split}",
                seed + round,
                data.escape_ascii().to_string()
            );
            std::panic::resume_unwind(cause);
        }
    }
}

#[test]
fn collections_match_their_model() {
    let seed = env_number("QUORATE_FUZZ_SEED", 20_261_221);
    for round in 0..env_number("QUORATE_FUZZ_ROUNDS", COLLECTION_ROUNDS) {
        let mut rng = StdRng::seed_from_u64(seed.wrapping_add(round));
        let mut data = vec![0; rng.random_range(1..COLLECTION_INPUT_BYTES_MAX)];
        rng.fill_bytes(&mut data);
        if let Err(cause) = std::panic::catch_unwind(|| collections::check(&data)) {
            eprintln!("QUORATE_FUZZ_SEED={} fails", seed.wrapping_add(round));
            std::panic::resume_unwind(cause);
        }
    }
}

/// Protocol fragments that random bytes rarely produce.
const RESP_TOKENS: &[&[u8]] = &[
    b"\r\n",
    b"\r",
    b"\n",
    b"*",
    b"$",
    b"*1\r\n",
    b"*0\r\n",
    b"*-1\r\n",
    b"$-1\r\n",
    b"$0\r\n\r\n",
    b"$1\r\nx\r\n",
    b"*1048576\r\n",
    b"*1048577\r\n",
    b"$536870912\r\n",
    b"$536870913\r\n",
    b"\"",
    b"'",
    b"\\x4",
    b"\\x41",
    b"\"\\",
    b" ",
    b"\0",
    b"9223372036854775808",
    b"-0",
    b"+1",
    b"01",
    b"PING\r\n",
    b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
];

fn mutated_input(seeds: &[Vec<u8>], rng: &mut StdRng) -> Vec<u8> {
    let mut data = Vec::new();
    for _ in 0..rng.random_range(1..4) {
        data.extend_from_slice(&seeds[rng.random_range(0..seeds.len())]);
    }
    for _ in 0..rng.random_range(0..8) {
        let offset = rng.random_range(0..=data.len());
        match rng.random_range(0..5) {
            0 if offset < data.len() => data[offset] = rng.random(),
            1 if offset < data.len() => {
                let end = (offset + rng.random_range(1..16)).min(data.len());
                data.drain(offset..end);
            }
            2 => {
                let mut bytes = [0; 4];
                rng.fill_bytes(&mut bytes);
                data.splice(offset..offset, bytes);
            }
            3 if offset < data.len() => {
                let end = (offset + rng.random_range(1..64)).min(data.len());
                let copy = data[offset..end].to_vec();
                data.splice(offset..offset, copy);
            }
            _ => {
                let word = RESP_TOKENS[rng.random_range(0..RESP_TOKENS.len())];
                data.splice(offset..offset, word.iter().copied());
            }
        }
    }
    data.truncate(INPUT_BYTES_MAX);
    data
}
