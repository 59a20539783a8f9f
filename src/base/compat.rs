//! The Redis version that this server reports as its own.

/// The version that `HELLO`, `INFO`, RDB files and scripts report. Clients use it to detect features.
pub const REDIS_VERSION: &str = "7.4.0";

/// [`REDIS_VERSION`] as `0x00MMmmpp`, the form of `redis.REDIS_VERSION_NUM` in scripts.
pub const REDIS_VERSION_NUMBER: u32 = version_number(REDIS_VERSION);

const fn version_number(version: &str) -> u32 {
    let (mut number, mut part) = (0, 0);
    let mut rest = version.as_bytes();
    while let [byte, tail @ ..] = rest {
        match *byte {
            b'.' => (number, part) = ((number | part) << 8, 0),
            digit => part = part * 10 + (digit - b'0') as u32,
        }
        rest = tail;
    }
    number | part
}

const _: () = assert!(version_number("7.12.3") == 0x07_0c_03);

/// The names of the Redis modules whose data types are built in here. Clients detect the types by these names.
pub const JSON_MODULE: &str = "ReJSON";
pub const BLOOM_MODULE: &str = "bf";
pub const MODULES: [&str; 2] = [JSON_MODULE, BLOOM_MODULE];

/// The version that these modules report: that of Redis 8.8.0.
pub const MODULE_VERSION: u32 = 80800;
