//! A core's background work on its replica: expiry, eviction, tombstone GC, and its part in the sync between nodes.

use std::cell::RefCell;
use std::rc::Rc;

use crate::client::NOBODY;
use crate::clock;
use crate::limits::{EVENTUAL_KEPT_SHARE, EVENTUAL_SIGN_MS, EVENTUAL_TOLD_BYTES, EXPIRE_LOOKS};
use crate::rt::memory;

use super::databases::Runner;
use super::host::{Changed, Host, Join, Message, Question};
use super::merging::Asked;

/// Of `maxmemory`, what eventual databases leave free: 1 in 64. So their keys go before those with a log.
const FREE_SHARE: u64 = 64;

impl<H: Host> Runner<'_, H> {
    /// Expires, evicts and syncs a little. Once per iteration. Returns whether there is more to do.
    pub fn maintain(&mut self) -> bool {
        let now_ms = self.state.now_ms(self.now_ms);
        let (heard, mut looks) = (self.host.asked(), EXPIRE_LOOKS);
        let Some(replica) = &mut self.state.replica else {
            return false;
        };
        let mut changes = replica.expire(now_ms, &mut looks, heard);
        let (swept, is_sweeping) = replica.sweep(now_ms, heard);
        changes.extend(swept);
        self.host.notify(&changes);
        let evicts = self.evict(now_ms);
        let tells = self.send_changes(now_ms);
        looks == 0 || is_sweeping || evicts || tells
    }

    /// Removes the oldest keys where memory is full, as `maxmemory-policy` allows.
    fn evict(&mut self, now_ms: u64) -> bool {
        let limit = self.config.memory_bytes_max(memory::there_is());
        let in_use = self.host.used_bytes(|| self.state.held().bytes);
        if limit == 0 || in_use <= limit - limit / FREE_SHARE {
            self.state.is_full = false;
            return false;
        }
        let wanted = in_use - (limit - limit / FREE_SHARE);
        let share = wanted.min(limit / FREE_SHARE) / self.state.layout.shards as u64 + 1;
        let (policy, heard) = (self.catalog.eviction().policy, self.host.asked());
        if let (Some(_), Some(replica)) = (policy, &self.state.replica)
            && replica.held().bytes as u64
                <= limit / EVENTUAL_KEPT_SHARE / self.state.layout.shards as u64
        {
            // Keys with a log make room, which hold the most.
            self.state.is_full = false;
            return false;
        }
        let evicted = match (policy, &mut self.state.replica) {
            (Some(policy), Some(replica)) => {
                Some(replica.evict(share, policy.volatile, now_ms, heard))
            }
            _ => None,
        };
        let freed = evicted.as_ref().map_or(0, |(_, freed)| *freed);
        self.state.is_full = freed == 0 && in_use > limit;
        if let Some((changes, _)) = evicted {
            self.host.notify(&changes);
        }
        freed > 0
    }

    /// Sends the changed keys to the Raft core, every `eventual-sync-ms`. Returns whether there is more.
    fn send_changes(&mut self, now_ms: u64) -> bool {
        let steady_ms = clock::steady_ms();
        let Some(replica) = &mut self.state.replica else {
            return false;
        };
        if !self.state.news.has_peers || steady_ms < self.state.next_ms {
            return false;
        }
        let mut records = Vec::new();
        let has_more = replica.tell_changed(EVENTUAL_TOLD_BYTES, &mut records);
        if !has_more {
            let every_ms = self.config.eventual_sync_ms();
            self.state.next_ms = steady_ms + every_ms;
            // Whoever was away hears of it with the next sign.
            if steady_ms / EVENTUAL_SIGN_MS != (steady_ms + every_ms) / EVENTUAL_SIGN_MS {
                replica.tell_floors(&mut records);
            }
        }
        let forgotten = replica.forget(self.state.news.before_ms, now_ms);
        let changed = Changed {
            records,
            forgotten,
            gone: replica.held().gone,
            is_full: self.state.is_full,
        };
        let message = Message::Changed(changed.into());
        self.host.send(self.state.layout.raft_core, message);
        has_more
    }

    /// Answers a question of another node, from this core's replica.
    pub(super) fn answer_peer(&mut self, asked: &Asked) -> Vec<u8> {
        let now_ms = self.state.now_ms(self.now_ms);
        let heard = self.host.asked();
        let mut answer = Vec::new();
        let Some(replica) = &mut self.state.replica else {
            return answer;
        };
        match asked {
            Asked::List(slice, since) => replica.list(*slice, *since, now_ms, &mut answer),
            Asked::Fetch(places) => replica.fetch(places, &mut answer),
            Asked::Take(records) => match replica.take(records, now_ms, heard) {
                Ok(changes) => self.host.notify(&changes),
                Err(error) => {
                    tracing::error!(
                        "eventual databases: malformed record from a peer: {}",
                        error.0
                    );
                }
            },
        }
        answer
    }

    /// Raft core: scatters the requests of other nodes to all cores.
    pub fn serve_peers(&mut self) {
        let Some(sync) = &self.state.sync else { return };
        for (asked, answer) in sync.take_questions() {
            let join = Join::Peer(Rc::new(RefCell::new(Some(answer))));
            let questions =
                (0..self.state.layout.cores).map(|core| (core, Question::Peer(asked.clone())));
            self.host
                .scatter((NOBODY, 0), join, None, questions.collect());
        }
    }
}
