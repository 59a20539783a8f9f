//! Counts the data omitted from a snapshot or command stream because the receiving Redis or Valkey version cannot store
//! it. The omissions are reported in the server log and in `INFO`.

use crate::data::rdb::LostState;

/// Keys in log messages are truncated to this length.
const KEY_BYTES_MAX: usize = 128;

/// Counts omissions, and logs a warning for the first of each kind.
#[derive(Debug, Default)]
pub struct LossCounter {
    logged_kinds: Vec<LostState>,
    count: u64,
}

impl LossCounter {
    /// Records that data of `key` was omitted. `receiver` is the recipient's name in the log message.
    pub fn add(&mut self, receiver: &str, loss: LostState, key: &[u8]) {
        self.count += 1;
        if !self.logged_kinds.contains(&loss) {
            self.logged_kinds.push(loss);
            let key = key[..key.len().min(KEY_BYTES_MAX)].escape_ascii();
            let reason = loss.reason();
            tracing::warn!("data omitted for {receiver}: {reason}, first at key '{key}'");
        }
    }

    pub fn count(&self) -> u64 {
        self.count
    }
}
