//! Fuzzes the request decoder:
//! `cargo +nightly fuzz run --fuzz-dir tests/fuzz decode tests/fuzz/seeds/decode`.

#![no_main]

#[path = "../decode.rs"]
mod decode;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    // Derive the chunk size from a checksum of the input, not from its first byte, so that the seed files can be plain
    // RESP requests.
    let cut = data.iter().fold(0, |sum: u8, byte| sum.wrapping_add(*byte));
    decode::check(cut, data);
});
