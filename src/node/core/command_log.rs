//! Reports what a command cost to the command logs (`SLOWLOG`, `COMMANDLOG`), the latency monitor and `HOTKEYS`.
//!
//! The request path only asks [`CostObservers::is_notable`], which is false for nearly every command.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::clock;
use crate::base::config::Config;
use crate::base::metrics::{
    COMMAND_EVENT, CommandLogEntry, CommandLogKind, CoreMetrics, FAST_COMMAND_EVENT,
    short_request_bytes_max,
};
use crate::command::session::Session;
use crate::command::{EXEC_ID, Flags, Group, Spec, custom, mutation, secret};
use crate::net::resp::{Args, CommandCost, Error, request_bytes, request_bytes_bound};
use crate::node::order::client_labels::ClientLabel;
use crate::shard::Caller;

use super::hot_keys::{HotKeys, HotKeysChange, HotKeysReport, Load, Timestamp};
use super::message::Message;
use super::outbox::Outboxes;

/// Who sent a command.
#[derive(Clone, Copy)]
pub enum Sender<'s> {
    /// A client of this core.
    Local(&'s Session),
    /// Any client whose command this node answers. The caller's core adds the entries, and so keeps them in order.
    Caller(Caller),
    /// The client of a script or transaction in an eventual database. This core adds the entries.
    Nested(Caller),
    /// A client of another node, whose command logs have the entry.
    OtherNode,
}

#[derive(Default)]
pub struct CostObservers {
    /// A command is notable from this duration on, or from this size of its request or reply.
    notable_ns_min: u64,
    notable_bytes_min: usize,
    /// A cheap command with a shorter request is timed only as a sample.
    short_request_bytes_max: usize,
    /// For each log, the lowest value that it records, and its length.
    log_limits: [(u64, usize); CommandLogKind::ALL.len()],
    entry_limits: (usize, usize),
    next_ids: Arc<[AtomicU64; CommandLogKind::ALL.len()]>,
    latency_us_min: u64,
    hot_keys: HotKeys,
}

impl CostObservers {
    /// `next_ids` is shared by all cores, so that ids order a log's entries.
    pub fn new(next_ids: Arc<[AtomicU64; CommandLogKind::ALL.len()]>) -> CostObservers {
        CostObservers {
            next_ids,
            ..CostObservers::default()
        }
    }

    pub fn configure(&mut self, config: &Config) {
        self.log_limits = config.command_log_limits();
        self.entry_limits = config.slowlog_entry_max();
        self.latency_us_min = config
            .latency_ms_min()
            .unwrap_or(u64::MAX)
            .saturating_mul(1000);
        self.update_thresholds();
    }

    fn update_thresholds(&mut self) {
        let [slow_us, request, reply] = self.log_limits.map(|(min, _)| min);
        let (us_min, bytes_min) = match self.hot_keys.is_active() {
            true => (0, 0),
            false => (slow_us.min(self.latency_us_min), request.min(reply)),
        };
        self.notable_ns_min = us_min.saturating_mul(1000);
        self.notable_bytes_min = bytes_min as usize;
        self.short_request_bytes_max = short_request_bytes_max(us_min);
    }

    /// The maximum number of entries in a log.
    pub fn log_len_max(&self, kind: CommandLogKind) -> usize {
        self.log_limits[kind as usize].1
    }

    /// Whether a request is certain to finish before anything here cares about its duration.
    #[inline]
    pub fn is_known_to_be_fast(&self, spec: &Spec, args: Args<'_>) -> bool {
        spec.is_cheap(args, self.short_request_bytes_max)
    }

    pub fn observes_every_command(&self) -> bool {
        self.notable_ns_min == 0
    }

    /// Whether the command may have to be recorded.
    #[inline]
    pub fn is_notable(&self, args: Args<'_>, cost: CommandCost) -> bool {
        self.is_notable_with_size(request_bytes_bound(args.wire_len(), args.len()), cost)
    }

    #[inline]
    pub fn is_notable_with_size(&self, request_bytes_max: usize, cost: CommandCost) -> bool {
        request_bytes_max.max(cost.reply_bytes) >= self.notable_bytes_min
            || cost.elapsed_ns.is_some_and(|ns| ns >= self.notable_ns_min)
    }

    /// See [`HotKeys::change`].
    pub fn change_hot_keys(&mut self, change: HotKeysChange, at: Timestamp) -> Result<bool, Error> {
        let result = self.hot_keys.change(change, at);
        self.update_thresholds();
        result
    }

    pub fn hot_keys_report(&mut self) -> Option<Box<HotKeysReport>> {
        self.expire_hot_keys();
        self.hot_keys.report()
    }

    fn expire_hot_keys(&mut self) {
        self.hot_keys.expire(clock::monotonic_ms());
        if !self.hot_keys.is_active() {
            self.update_thresholds();
        }
    }

    /// Adds an entry to this core's part of its log.
    pub fn push_entry(&self, metrics: &mut CoreMetrics, mut entry: CommandLogEntry) {
        let kind = entry.kind;
        entry.id = self.next_ids[kind as usize].fetch_add(1, Ordering::Relaxed);
        metrics.command_logs[kind as usize].push(entry, self.log_len_max(kind));
    }
}

impl Outboxes {
    /// Records a notable command. Wrappers such as `EXEC` are left out: their inner commands are recorded.
    #[cold]
    pub fn record_cost(
        &mut self,
        metrics: &mut CoreMetrics,
        (spec, args): (&Spec, Args<'_>),
        cost: CommandCost,
        sender: Sender<'_>,
    ) {
        if spec.id == EXEC_ID || spec.name == "with" {
            return;
        }
        let is_fast = spec.flags.has(Flags::FAST);
        let (spec, args) = custom::resolve_placeholder(spec, args);
        let is_skipped = spec.flags.has(Flags::SKIP_SLOWLOG) || spec.name.starts_with("__");
        let name = spec.name.split('|').next().unwrap_or_default().as_bytes();
        let request_bytes = request_bytes(name, args) as u64;
        // A script's keys are counted with the commands that it calls.
        if self.costs.hot_keys.is_active() && !is_skipped && spec.group != Group::Scripting {
            self.costs.expire_hot_keys();
            let load = Load {
                ns: cost.elapsed_ns.unwrap_or(0),
                bytes: request_bytes + cost.reply_bytes as u64,
            };
            self.costs.hot_keys.record(spec, args, load);
        }
        if matches!(sender, Sender::OtherNode) {
            return;
        }
        let elapsed_us = cost.elapsed_ns.map(|ns| ns / 1000);
        if let Some(us) = elapsed_us.filter(|us| *us >= self.costs.latency_us_min) {
            let event = if is_fast {
                FAST_COMMAND_EVENT
            } else {
                COMMAND_EVENT
            };
            metrics
                .latency_events
                .record(event, clock::now_ms() / 1000, us / 1000);
        }
        let values = [
            elapsed_us,
            Some(request_bytes),
            Some(cost.reply_bytes as u64),
        ];
        for (kind, value) in CommandLogKind::ALL.into_iter().zip(values) {
            let (min, _) = self.costs.log_limits[kind as usize];
            let Some(value) = value.filter(|value| *value >= min && !is_skipped) else {
                continue;
            };
            let typed = mutation::typed_name(spec.name, args);
            let word = |index| match index {
                0 => &typed,
                _ => secret::redacted_arg(name, args, index),
            };
            let label = match sender {
                Sender::Local(session) => ClientLabel {
                    address: session.peer_address().into(),
                    name: session.name.clone(),
                },
                Sender::Caller(caller) | Sender::Nested(caller) => {
                    self.client_labels.label_of(&caller)
                }
                Sender::OtherNode => return,
            };
            let entry = CommandLogEntry {
                kind,
                id: 0,
                time_s: clock::now_ms() / 1000,
                value,
                arguments: CommandLogEntry::truncate_args(
                    args.len(),
                    self.costs.entry_limits,
                    word,
                ),
                client_address: label.address,
                client_name: label.name,
            };
            match sender {
                Sender::Caller(caller) if caller.origin() < self.layout.cores => {
                    self.send(caller.origin(), Message::CommandLog(entry.into()));
                }
                _ => self.costs.push_entry(metrics, entry),
            }
        }
    }
}
