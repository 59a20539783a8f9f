//! The HTTP server's limits, each with its reason. The general limits in [`crate::base::limits`] also apply.

/// Maximum size of a request's headers. Browsers send about 2 KB of headers, and the URL path may contain a long key.
pub const HTTP_HEADER_BYTES_MAX: usize = 64 * 1024;

/// The timeout for receiving a request's headers. It also limits the TLS handshake and the idle time between requests.
pub const HTTP_HEADER_TIMEOUT_S: u64 = 30;

/// Maximum size of a request body. Larger values must be written over a RESP connection.
pub const HTTP_BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The timeout for receiving a request body.
pub const HTTP_BODY_TIMEOUT_S: u64 = 120;

/// The memory budget for all request and response bodies. A single body may exceed it while no other body uses the
/// budget.
pub const HTTP_BODY_BUDGET_BYTES: usize = 256 * 1024 * 1024;

/// The size up to which a body is small. It does not count against the budget, so large ones cannot lock it out. All
/// connections together hold about 20 MiB of them.
pub const HTTP_SMALL_BODY_BYTES: usize = 16 * 1024;

/// How often a conditional write is tried while its key keeps changing and its condition stays true, as `If-Match: *`
/// can. One writer succeeds in each round, so this many can compete for a key.
pub const HTTP_CONDITION_ATTEMPTS_MAX: usize = 64;

/// The chunk size for sending a body.
pub const HTTP_BODY_CHUNK_BYTES: usize = 256 * 1024;

/// The TCP timeout after which a connection is closed if its client does not read or has become unreachable.
pub const HTTP_TCP_TIMEOUT_S: u64 = 30;

/// The keepalive interval of server-sent event streams. Proxies commonly close idle connections after 60 s.
pub const HTTP_KEEPALIVE_INTERVAL_S: u64 = 15;

/// The timeout of a readiness probe. It is just below Kubernetes' default probe timeout of one second.
pub const HTTP_PROBE_TIMEOUT_MS: u64 = 900;

/// Maximum number of commands in one request. Each has about 500 bytes of memory overhead.
pub const HTTP_PIPELINE_COMMANDS_MAX: usize = 10_000;

/// Maximum value of the `count` parameter of `GET /v1/keys`.
pub const HTTP_KEYS_PER_PAGE_MAX: usize = 10_000;

/// Maximum length of an `Idempotency-Key`: several times that of a UUID.
pub const HTTP_IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// How long the reply to a request with an `Idempotency-Key` is kept. That outlasts a client's automatic retries;
/// a longer time would hold more memory on every replica.
pub const HTTP_IDEMPOTENCY_TTL_S: u64 = 3600;

/// Maximum number of console sessions on a node: far more than it has operators.
pub const HTTP_SESSIONS_MAX: usize = 256;

/// Maximum number of console sessions of one user, so that one user cannot fill the table. Each browser tab has one.
pub const HTTP_SESSIONS_PER_USER_MAX: usize = 16;

/// How long an unused console session is kept. A browser that crashes does not end its session.
pub const HTTP_SESSION_IDLE_S_MAX: u64 = 30 * 60;

/// How long a console session lasts at most, and with it a login by `AUTH`: a working day.
pub const HTTP_SESSION_AGE_S_MAX: u64 = 12 * 3600;

/// Maximum size of a console session's queued commands and watched keys. All sessions together then hold no more than
/// the bodies do.
pub const HTTP_SESSION_BYTES_MAX: usize = HTTP_BODY_BUDGET_BYTES / HTTP_SESSIONS_MAX;

const _: () = assert!(HTTP_BODY_BYTES_MAX <= HTTP_BODY_BUDGET_BYTES);
const _: () = assert!(HTTP_KEEPALIVE_INTERVAL_S < HTTP_TCP_TIMEOUT_S);
