//! Fuzzes operations on collections:
//! `cargo +nightly fuzz run --fuzz-dir tests/fuzz collections`.

#![no_main]

#[path = "../collections.rs"]
mod collections;

libfuzzer_sys::fuzz_target!(|data: &[u8]| collections::check(data));
