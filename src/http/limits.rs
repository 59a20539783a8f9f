//! Bounds of the HTTP side, each with its reason. Those of the engine hold besides ([`crate::limits`]).

/// Bytes of a request's headers. Browsers send 2 KB, and a key may be as long as that and more.
pub const HTTP_HEADER_BYTES_MAX: usize = 64 * 1024;

/// How long a client may take for its headers, for its handshake, and between two requests, in seconds.
pub const HTTP_HEADER_TIMEOUT_S: u64 = 30;

/// Bytes of a request's body. Larger values go by RESP.
pub const HTTP_BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How long a client may take for a body, in seconds.
pub const HTTP_BODY_TIMEOUT_S: u64 = 120;

/// Bytes of all bodies together, in both directions, unless one client alone has more.
pub const HTTP_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bytes of a body that are handed to the connection at a time.
pub const HTTP_FRAME_BYTES: usize = 256 * 1024;

/// How long the kernel waits for a client that does not read, or is gone without a word, in seconds.
pub const HTTP_TCP_TIMEOUT_S: u64 = 30;

/// A client that listens hears something at least this often, in seconds: proxies give up after 60.
pub const HTTP_KEEPALIVE_S: u64 = 15;

/// How long a probe of the node's health may take, in ms. Kubernetes waits a second for it.
pub const HTTP_PROBE_TIMEOUT_MS: u64 = 900;

/// Requests whose commands are carried out at a time: enough for each sync of a disk to serve many, few enough for
/// replies of many megabytes.
pub const HTTP_CONCURRENCY_MAX: usize = 16;

/// Commands in one request: each takes some 500 bytes besides its own.
pub const HTTP_PIPELINE_MAX: usize = 10_000;

/// Places that one request for names may have looked at.
pub const HTTP_KEYS_MAX: usize = 10_000;

const _: () = assert!(HTTP_BODY_BYTES_MAX <= HTTP_BYTES_MAX);
const _: () = assert!(HTTP_KEEPALIVE_S < HTTP_TCP_TIMEOUT_S);
