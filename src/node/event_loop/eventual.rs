//! Eventual databases in a core's turn: what other cores and nodes ask of the replica, what goes of itself, and the
//! way of changes to the other nodes.

use std::rc::Rc;

use crate::client::Clients;
use crate::clock;
use crate::command::{by_name, mutation};
use crate::eventual::Asked;
use crate::eventual::sync::{Exchange, News};
use crate::keyspace::Change;
use crate::limits::{EVENTUAL_KEPT_SHARE, EVENTUAL_SIGN_MS, EVENTUAL_TOLD_BYTES, EXPIRE_LOOKS};
use crate::node::core::engine::Engine;
use crate::node::core::eventual::{Changed, no_args};
use crate::node::core::message::{Message, Reads};
use crate::node::core::outbox::Link;
use crate::node::core::scatter_gather::{EventualAnswer, Purpose, Question};
use crate::node::order::submission::NOBODY;
use crate::resp::encode;
use crate::rt::memory;
use crate::shard::Host;

/// Of `maxmemory`, what eventual databases leave free: 1 in 64. So their keys go before those with a log.
const FREE_SHARE: u64 = 64;

impl Engine {
    fn exchange(&self) -> Option<&Rc<Exchange>> {
        let cluster = self.raft.as_ref()?.cluster.as_ref()?;
        Some(&cluster.rpc.eventual)
    }

    /// Follows the catalog.
    pub(super) fn follow_eventual(&mut self) {
        let catalog = self.catalog.clone();
        let place = self.shard.as_ref().map(|one| (one.id(), one.shards()));
        if !self.eventual.follow(&catalog, place) {
            return;
        }
        if let Some(exchange) = self.exchange() {
            exchange.turn(self.eventual.is_on());
        }
        let keys = |db: usize| {
            let shard = self.shard.as_ref();
            shard.is_some_and(|shard| !shard.is_lent() && !shard.keyspace().db(db).is_empty())
        };
        for db in (0..16).filter(|db| self.eventual.has(*db as u8) && keys(*db)) {
            tracing::warn!(
                "database {db} is eventual and has keys of before, which nobody sees: take it out of \
                 eventual-databases to reach them"
            );
        }
    }

    /// Raft core, about ten times a second: tells the cores how things stand between the nodes.
    pub(super) fn tell_eventual_news(&mut self) {
        if !self.eventual.is_on() || self.raft.is_none() {
            return;
        }
        let news = self.exchange().map_or_else(News::default, |one| one.tick());
        if self.eventual.told.replace(news) != Some(news) {
            for core in 0..self.layout.cores {
                self.out.send(core, Message::EventualNews(news));
            }
        }
    }

    /// Raft core: has the cores answer what another node asks. Answers whether there was something.
    pub(super) fn take_eventual_questions(&mut self) -> bool {
        let questions = match self.exchange() {
            Some(exchange) if exchange.has_questions() => exchange.take_questions(),
            _ => return false,
        };
        for (asked, answer) in questions {
            let purpose = Purpose::Eventual(EventualAnswer::new(answer));
            let cores = self.layout.cores;
            let number = self.gathers.begin(NOBODY, 0, purpose, cores);
            for core in 0..cores {
                let question = Question::Eventual(asked.clone());
                self.out.ask(core, number, question);
            }
        }
        true
    }

    /// Raft core: sends on what a core's replica has changed.
    pub(super) fn send_eventual_changes(&mut self, core: usize, changed: Changed) {
        if let Some(exchange) = self.exchange() {
            exchange.note_core(core, changed.forgotten, (changed.gone, changed.is_full));
            if !changed.records.is_empty() {
                exchange.push(&changed.records.into());
            }
        }
    }

    /// Answers a question of another node, from this core's replica.
    pub(in crate::node) fn answer_eventual(&mut self, asked: &Asked) -> Vec<u8> {
        let now_ms = self.eventual.now_ms(self.now_ms);
        let heard = self.out.asked;
        let mut answer = Vec::new();
        let Some(replica) = &mut self.eventual.replica else {
            return answer;
        };
        match asked {
            Asked::List(slice, since) => replica.list(*slice, *since, now_ms, &mut answer),
            Asked::Fetch(places) => replica.fetch(places, &mut answer),
            Asked::Take(records) => match replica.take(records, now_ms, heard) {
                Ok(changes) => self.tell_eventual_changes(&changes),
                Err(error) => {
                    tracing::error!(
                        "eventual databases: a node sent what is no record: {}",
                        error.0
                    );
                }
            },
        }
        answer
    }

    /// Tells this node's clients what has changed without a command of theirs.
    fn tell_eventual_changes(&mut self, changes: &[Change]) {
        if let (false, Some(set)) = (changes.is_empty(), by_name(b"set")) {
            self.out
                .tell_changes(&mut self.metrics, None, set, no_args(), changes);
        }
    }

    /// Sends commands for other cores' replicas. At the end of a turn.
    pub(super) fn send_eventual_commands(&mut self) {
        for core in 0..self.layout.cores {
            if !self.eventual.out[core].callers.is_empty() {
                let commands = std::mem::take(&mut self.eventual.out[core]);
                self.out
                    .mesh
                    .send(core, Message::EventualCommands(commands.into()));
            }
        }
    }

    /// Runs commands of other cores; what there is no time for comes again with the next turn. Answers whether there
    /// were any.
    pub(super) fn run_eventual_commands(&mut self, clients: &mut impl Clients) -> bool {
        let mut any = false;
        while let Some(reads) = self.eventual.inbox.pop_front() {
            any = true;
            self.free_ms = self.now_ms;
            let mut commands = &reads.commands[..];
            for (at, caller) in reads.callers.iter().enumerate() {
                if self.metrics.turn.is_over() && at > 0 {
                    self.eventual.inbox.push_front(Reads {
                        callers: reads.callers[at..].to_vec(),
                        commands: commands.to_vec(),
                    });
                    return true;
                }
                let length = mutation::head(commands).map_or(commands.len(), |head| head.length);
                let (command, rest) = commands.split_at(length);
                commands = rest;
                let reply = self.run_sent(command, caller, true);
                let mut link = Link {
                    out: &mut self.out,
                    metrics: &mut self.metrics,
                    clients,
                };
                let write = &mut |out: &mut Vec<u8>| encode(&reply, caller.protocol, out);
                link.reply(caller.origin(), caller, write);
            }
        }
        any
    }

    /// What the replica does by itself. Once a turn, where there are eventual databases. Answers whether there is
    /// more to do.
    pub(super) fn eventual_turn(&mut self) -> bool {
        let now_ms = self.eventual.now_ms(self.now_ms);
        let (heard, mut looks) = (self.out.asked, EXPIRE_LOOKS);
        let Some(replica) = &mut self.eventual.replica else {
            return false;
        };
        let mut changes = replica.expire(now_ms, &mut looks, heard);
        let (swept, is_sweeping) = replica.sweep(now_ms, heard);
        changes.extend(swept);
        self.tell_eventual_changes(&changes);
        let evicts = self.make_eventual_room(now_ms);
        let tells = self.tell_changed_keys(now_ms);
        looks == 0 || is_sweeping || evicts || tells
    }

    /// Removes the oldest keys where memory is full, as `maxmemory-policy` allows.
    fn make_eventual_room(&mut self, now_ms: u64) -> bool {
        let limit = self.config.memory_bytes_max(memory::there_is());
        self.publish_memory();
        let in_use = self.memory.bytes();
        if limit == 0 || in_use <= limit - limit / FREE_SHARE {
            self.eventual.is_full = false;
            return false;
        }
        let wanted = in_use - (limit - limit / FREE_SHARE);
        let share = wanted.min(limit / FREE_SHARE) / self.layout.shards as u64 + 1;
        let (policy, heard) = (self.catalog.eviction().policy, self.out.asked);
        if let (Some(_), Some(replica)) = (policy, &self.eventual.replica)
            && replica.held().bytes as u64
                <= limit / EVENTUAL_KEPT_SHARE / self.layout.shards as u64
        {
            // Keys with a log make room, which hold the most.
            self.eventual.is_full = false;
            return false;
        }
        let evicted = match (policy, &mut self.eventual.replica) {
            (Some(policy), Some(replica)) => {
                Some(replica.evict(share, policy.volatile, now_ms, heard))
            }
            _ => None,
        };
        let freed = evicted.as_ref().map_or(0, |(_, freed)| *freed);
        self.eventual.is_full = freed == 0 && in_use > limit;
        if let Some((changes, _)) = evicted {
            self.tell_eventual_changes(&changes);
        }
        freed > 0
    }

    /// Hands over what has changed, every `eventual-sync-ms`. Answers whether there is more.
    fn tell_changed_keys(&mut self, now_ms: u64) -> bool {
        let steady_ms = clock::steady_ms();
        let Some(replica) = &mut self.eventual.replica else {
            return false;
        };
        if !self.eventual.news.has_peers || steady_ms < self.eventual.next_ms {
            return false;
        }
        let mut records = Vec::new();
        let has_more = replica.tell_changed(EVENTUAL_TOLD_BYTES, &mut records);
        if !has_more {
            let every_ms = self.config.eventual_sync_ms();
            self.eventual.next_ms = steady_ms + every_ms;
            // Whoever was away hears of it with the next sign.
            if steady_ms / EVENTUAL_SIGN_MS != (steady_ms + every_ms) / EVENTUAL_SIGN_MS {
                replica.tell_floors(&mut records);
            }
        }
        let forgotten = replica.forget(self.eventual.news.before_ms, now_ms);
        let changed = Changed {
            records,
            forgotten,
            gone: replica.held().gone,
            is_full: self.eventual.is_full,
        };
        let message = Message::EventualChanged(changed.into());
        self.out.send(self.layout.raft_core, message);
        has_more
    }

    /// In how many ms changes are handed over next, if there may be some.
    pub(super) fn eventual_ms_left(&self) -> Option<u64> {
        let tells = self.eventual.replica.is_some() && self.eventual.news.has_peers;
        tells.then(|| self.eventual.next_ms.saturating_sub(clock::steady_ms()))
    }
}
