//! The `AUTH` throttle. Replies to wrong passwords are delayed, and longer for a host with many failed attempts in
//! flight. No core blocks for it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::clock;
use crate::limits::{WRONG_PASSWORD_MS, WRONG_PASSWORD_MS_MAX};

/// After how many ms wrong passwords are worth another line in the log.
const TOLD_AGAIN_MS: u64 = 60_000;

/// An answer that is held back.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FailedAuth {
    /// On the steady clock.
    due_ms: u64,
    client: u64,
    seq: u32,
    host: Arc<str>,
}

/// Those of one core: each connection awaits one at a time.
#[derive(Debug, Default)]
pub struct AuthThrottle {
    waiting: BTreeSet<FailedAuth>,
    /// How many of them each machine awaits.
    hosts: HashMap<Arc<str>, u64>,
    /// When it was last said that there are wrong passwords.
    told_ms: Option<u64>,
}

impl AuthThrottle {
    /// Holds back the answer for place `seq` of a connection from `address`.
    pub fn hold(&mut self, client: u64, seq: u32, address: &str) {
        let now_ms = clock::steady_ms();
        let host: Arc<str> = address
            .rsplit_once(':')
            .map_or(address, |pair| pair.0)
            .into();
        let held = self.hosts.entry(host.clone()).or_default();
        *held += 1;
        let after_ms = (*held * WRONG_PASSWORD_MS).min(WRONG_PASSWORD_MS_MAX);
        self.waiting.insert(FailedAuth {
            due_ms: now_ms + after_ms,
            client,
            seq,
            host,
        });
        let is_news = |told_ms| now_ms.saturating_sub(told_ms) > TOLD_AGAIN_MS;
        if self.told_ms.is_none_or(is_news) {
            self.told_ms = Some(now_ms);
            tracing::warn!(
                client = address,
                "authentication failed; ACL LOG lists all attempts"
            );
        }
    }

    /// An answer that is due: for which connection, and its place there.
    #[inline]
    pub fn pop_due(&mut self) -> Option<(u64, u32)> {
        let due_ms = self.waiting.first()?.due_ms;
        if due_ms > clock::steady_ms() {
            return None;
        }
        let guess = self.waiting.pop_first()?;
        if let Some(held) = self.hosts.get_mut(&guess.host) {
            *held -= 1;
            if *held == 0 {
                self.hosts.remove(&guess.host);
            }
        }
        Some((guess.client, guess.seq))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_guesses_much_waits_long() {
        let mut auth_throttle = AuthThrottle::default();
        for client in 0..20 {
            auth_throttle.hold(client, 1, "10.0.0.1:1234");
        }
        auth_throttle.hold(20, 1, "10.0.0.2:1234");
        assert_eq!(auth_throttle.pop_due(), None);
        let due: Vec<u64> = auth_throttle
            .waiting
            .iter()
            .map(|guess| guess.due_ms)
            .collect();
        let span = due[20] - due[0];
        assert!((3000..=WRONG_PASSWORD_MS_MAX).contains(&span), "{span}");
        let first_two = auth_throttle
            .waiting
            .iter()
            .take(2)
            .map(|guess| guess.client);
        assert_eq!(first_two.collect::<Vec<_>>(), [0, 20]);
    }
}
