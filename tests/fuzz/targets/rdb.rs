//! Fuzzes the RDB reader:
//! `cargo +nightly fuzz run --fuzz-dir tests/fuzz rdb tests/fuzz/seeds/rdb tests/fuzz/seeds/cbor`.

#![no_main]

#[path = "../rdb.rs"]
mod rdb;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let version = data.iter().fold(0, |sum: u8, byte| sum.wrapping_add(*byte));
    rdb::check(version, data);
    rdb::check_cbor(version, data);
});
