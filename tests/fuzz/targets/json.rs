//! Fuzzes the parsers of JSON text and paths:
//! `cargo +nightly fuzz run --fuzz-dir tests/fuzz json tests/fuzz/seeds/json`.

#![no_main]

#[path = "../json.rs"]
mod json;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let copies = data.iter().fold(0, |sum: u8, byte| sum.wrapping_add(*byte));
    json::check(copies, data);
});
