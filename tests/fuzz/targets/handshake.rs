//! Fuzzes the server's TLS handshake:
//! `cargo +nightly fuzz run --fuzz-dir tests/fuzz handshake tests/fuzz/seeds/handshake`.

#![no_main]

#[path = "../handshake.rs"]
mod handshake;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let cut = data.iter().fold(0, |sum: u8, byte| sum.wrapping_add(*byte));
    handshake::check(cut, data);
});
