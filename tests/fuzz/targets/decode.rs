//! Fuzzes the request decoder:
//! `cargo +nightly fuzz run --fuzz-dir tests/fuzz decode tests/fuzz/seeds/decode`.

#![no_main]

#[path = "../decode.rs"]
mod decode;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    // The read size is derived from a checksum, not a prefix byte, so that the whole input is a request, as in the
    // seeds.
    let cut = data.iter().fold(0, |sum: u8, byte| sum.wrapping_add(*byte));
    decode::check(cut, data);
});
