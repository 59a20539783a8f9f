//! Limits of receipts: the keys in which `WITH ONCE` stores a reply.

/// The longest lifetime of a receipt: 30 days. Receipts are never evicted, so a lifetime given in the wrong unit must
/// not hold memory for years.
pub const RECEIPT_TTL_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;

/// The largest encoded reply that a receipt stores. It leaves room for a job popped from a queue, and keeps a short
/// request from holding much memory on every replica.
pub const RECEIPT_REPLY_BYTES_MAX: usize = 1024 * 1024;
