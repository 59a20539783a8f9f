//! The HTTP server's limits, each with its reason. The engine's limits ([`crate::base::limits`]) also apply.

/// Maximum size of a request's headers. Browsers send 2 KB, and the path may hold a long key.
pub const HTTP_HEADER_BYTES_MAX: usize = 64 * 1024;

/// The timeout for request headers, for the TLS handshake, and between requests.
pub const HTTP_HEADER_TIMEOUT_S: u64 = 30;

/// Maximum size of a request body. Larger values need RESP.
pub const HTTP_BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The timeout for receiving a request body.
pub const HTTP_BODY_TIMEOUT_S: u64 = 120;

/// The memory budget for all request and response bodies. A body may exceed it if it is the only one.
pub const HTTP_BODY_BUDGET_BYTES: usize = 256 * 1024 * 1024;

/// The chunk size for sending a body.
pub const HTTP_FRAME_BYTES: usize = 256 * 1024;

/// The TCP timeout for a client that does not read or has vanished.
pub const HTTP_TCP_TIMEOUT_S: u64 = 30;

/// The keepalive interval of event streams. Proxies close idle connections after 60 s.
pub const HTTP_KEEPALIVE_S: u64 = 15;

/// The timeout of a readiness probe. Kubernetes waits one second.
pub const HTTP_PROBE_TIMEOUT_MS: u64 = 900;

/// Maximum number of command requests that execute concurrently: enough for their writes to share an fsync, and few
/// enough that replies of many megabytes fit in memory.
pub const HTTP_CONCURRENCY_MAX: usize = 16;

/// Maximum number of commands in one request. Each has about 500 bytes of overhead.
pub const HTTP_PIPELINE_MAX: usize = 10_000;

/// Maximum `count` of `GET /v1/keys`.
pub const HTTP_KEYS_MAX: usize = 10_000;

const _: () = assert!(HTTP_BODY_BYTES_MAX <= HTTP_BODY_BUDGET_BYTES);
const _: () = assert!(HTTP_KEEPALIVE_S < HTTP_TCP_TIMEOUT_S);
