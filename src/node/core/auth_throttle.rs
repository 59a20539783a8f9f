//! The `AUTH` throttle. Replies to wrong passwords are delayed, and the delay grows with the number of such replies
//! already pending for the client's host. The replies wait in a queue, so no thread sleeps.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::base::clock;
use crate::base::hint::unlikely;
use crate::base::limits::{AUTH_FAILURE_DELAY_MS, AUTH_FAILURE_DELAY_MS_MAX};

/// Minimum interval between log lines about failed authentication.
const LOG_INTERVAL_MS: u64 = 60_000;

/// A failed attempt whose reply is delayed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FailedAuth {
    /// When the reply is due, on the monotonic clock.
    due_ms: u64,
    client: u64,
    seq: u32,
    host: Arc<str>,
}

/// One core's delayed replies, at most one per connection.
#[derive(Debug, Default)]
pub struct AuthThrottle {
    delayed_replies: BTreeSet<FailedAuth>,
    /// Number of delayed replies per client host.
    delayed_per_host: HashMap<Arc<str>, u64>,
    /// When a failure was last logged.
    last_logged_ms: Option<u64>,
}

impl AuthThrottle {
    /// Delays the reply to request `seq` of a connection from `address`.
    pub fn delay_reply(&mut self, client: u64, seq: u32, address: &str) {
        let now_ms = clock::monotonic_ms();
        let host: Arc<str> = address
            .rsplit_once(':')
            .map_or(address, |pair| pair.0)
            .into();
        let pending = self.delayed_per_host.entry(host.clone()).or_default();
        *pending += 1;
        let delay_ms = (*pending * AUTH_FAILURE_DELAY_MS).min(AUTH_FAILURE_DELAY_MS_MAX);
        self.delayed_replies.insert(FailedAuth {
            due_ms: now_ms + delay_ms,
            client,
            seq,
            host,
        });
        let should_log = |last_logged_ms| now_ms.saturating_sub(last_logged_ms) > LOG_INTERVAL_MS;
        if self.last_logged_ms.is_none_or(should_log) {
            self.last_logged_ms = Some(now_ms);
            tracing::warn!(
                client = address,
                "authentication failed; ACL LOG lists all attempts"
            );
        }
    }

    /// Removes a reply that is due, and returns its connection and sequence number.
    #[inline]
    pub fn pop_due(&mut self) -> Option<(u64, u32)> {
        if !unlikely(!self.delayed_replies.is_empty()) {
            return None;
        }
        let due_ms = self.delayed_replies.first()?.due_ms;
        if due_ms > clock::monotonic_ms() {
            return None;
        }
        let attempt = self.delayed_replies.pop_first()?;
        if let Some(pending) = self.delayed_per_host.get_mut(&attempt.host) {
            *pending -= 1;
            if *pending == 0 {
                self.delayed_per_host.remove(&attempt.host);
            }
        }
        Some((attempt.client, attempt.seq))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_with_failed_attempts_per_host() {
        let mut auth_throttle = AuthThrottle::default();
        for client in 0..20 {
            auth_throttle.delay_reply(client, 1, "10.0.0.1:1234");
        }
        auth_throttle.delay_reply(20, 1, "10.0.0.2:1234");
        assert_eq!(auth_throttle.pop_due(), None);
        let due: Vec<u64> = auth_throttle
            .delayed_replies
            .iter()
            .map(|attempt| attempt.due_ms)
            .collect();
        let span = due[20] - due[0];
        assert!((3000..=AUTH_FAILURE_DELAY_MS_MAX).contains(&span), "{span}");
        let first_two = auth_throttle
            .delayed_replies
            .iter()
            .take(2)
            .map(|attempt| attempt.client);
        assert_eq!(first_two.collect::<Vec<_>>(), [0, 20]);
    }
}
