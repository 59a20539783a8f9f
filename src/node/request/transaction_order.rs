//! Keeps the order between the key commands of a transaction, which run as one, and its node and connection commands.
//!
//! Most node and connection commands commute with the key commands, and run after them. One that reads keys, or affects
//! how key commands run, is *early* if a key command that it conflicts with follows it: it runs before them all, as do
//! the node and connection commands queued before it. `EXEC` discards the transaction if that would also break the
//! order, or if an early command has an effect that a failed `WATCH` could not take back.

use crate::base::metrics;
use crate::client::{Client, Flow, Request};
use crate::command::session::{ExecPhase, Role, Transaction};
use crate::command::{ERROR_REPLY_ID, Group, Route, Spec, configure, decode_queued_command};
use crate::features::pubsub::{SubscriptionKind, may_match_keyspace_notifications};
use crate::net::resp::{Args, Error};
use crate::node::core::engine::Engine;

/// The key commands that a node or connection command does not commute with.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Conflict {
    None,
    /// Those that may publish.
    Messages,
    Writes,
    All,
}

/// The settings of a node that affect key commands. All cluster-wide settings count too.
const SETTINGS_OF_KEY_COMMANDS: [&str; 6] = [
    "appendfsync",
    "consistency",
    "durability",
    "maxmemory-policy",
    "notify-keyspace-events",
    "slowlog-log-slower-than",
];

impl Conflict {
    fn of(engine: &Engine, client: &Client, spec: &Spec, args: Args<'_>) -> Conflict {
        let when = |applies: bool, conflict| if applies { conflict } else { Conflict::None };
        match spec.name {
            "info" => {
                let name = |name| String::from_utf8_lossy(name).to_lowercase();
                let sections = Vec::from_iter(args.iter_from(1).map(name));
                when(metrics::has_keyspace_section(&sections), Conflict::Writes)
            }
            "debug" => {
                let reads_keys = ["digest", "digest-value", "object"];
                when(
                    reads_keys.iter().any(|name| args.is(1, name)),
                    Conflict::Writes,
                )
            }
            "memory|stats" | "cluster|countkeysinslot" | "cluster|getkeysinslot" => {
                Conflict::Writes
            }
            "config|set" => when(sets_key_command_setting(engine, args), Conflict::All),
            "config|resetstat" | "slowlog|reset" | "commandlog|reset" | "client|no-touch"
            | "acl|load" => Conflict::All,
            "hello" => when(args.len() > 1, Conflict::All),
            "client|durability" | "client|consistency" => when(args.len() > 2, Conflict::All),
            "acl|setuser" | "acl|deluser" => {
                let own = client.session.login.user().map(|user| user.name());
                let is_own = args.iter_from(2).any(|name| Some(name) == own);
                when(is_own, Conflict::All)
            }
            name if name.ends_with("subscribe") => {
                let kind = match name {
                    "psubscribe" | "punsubscribe" => SubscriptionKind::Pattern,
                    _ => SubscriptionKind::Channel,
                };
                let mut names = args.iter_from(1);
                match names.any(|name| may_match_keyspace_notifications(kind, name)) {
                    true => Conflict::Writes,
                    false => Conflict::Messages,
                }
            }
            _ => Conflict::None,
        }
    }
}

fn sets_key_command_setting(engine: &Engine, args: Args<'_>) -> bool {
    let is_listed = |index| {
        SETTINGS_OF_KEY_COMMANDS
            .iter()
            .any(|name| args.is(index, name))
    };
    configure::set(args, &mut engine.config.clone()).is_ok_and(|changes| {
        !changes.cluster_wide.is_empty() || (2..args.len()).step_by(2).any(is_listed)
    })
}

/// Whether a node or connection command changes nothing.
fn only_reads(spec: &Spec, conflict: Conflict) -> bool {
    let container = spec.name.split('|').next().unwrap_or_default();
    conflict == Conflict::Writes && !spec.name.ends_with("subscribe")
        || matches!(container, "command" | "pubsub")
        || matches!(
            spec.name,
            "acl|whoami"
                | "client|getname"
                | "client|id"
                | "client|info"
                | "client|list"
                | "config|get"
                | "echo"
                | "info"
                | "lastsave"
                | "ping"
                | "role"
                | "slowlog|get"
                | "slowlog|len"
                | "time"
        )
}

/// Whether a command stays behind the key commands even if it is queued before an early one. An early command runs in
/// the database that it was queued in, so it needs no `SELECT`.
fn is_never_early(engine: &Engine, transaction: &Transaction, spec: &Spec, db: u8) -> bool {
    spec.name == "select" || !engine.is_unlogged_in(transaction, spec, db)
}

/// For each conflict, the position of the first and of the last key command that it applies to.
#[derive(Default)]
struct KeyCommandSpans([Option<(usize, usize)>; 4]);

impl KeyCommandSpans {
    fn add(&mut self, position: usize, spec: &Spec) {
        let may_publish = spec.is_publish_command() || spec.group == Group::Scripting;
        for (conflict, applies) in [
            (Conflict::Messages, may_publish),
            (Conflict::Writes, spec.writes() || spec.is_publish_command()),
            (Conflict::All, true),
        ] {
            if applies {
                self.0[conflict as usize]
                    .get_or_insert((position, position))
                    .1 = position;
            }
        }
    }

    fn has_before(&self, conflict: Conflict, position: usize) -> bool {
        self.0[conflict as usize].is_some_and(|(first, _)| first < position)
    }

    fn has_after(&self, conflict: Conflict, position: usize) -> bool {
        self.0[conflict as usize].is_some_and(|(_, last)| last > position)
    }
}

/// Selects the early commands of a transaction. O(commands).
///
/// # Errors
/// The commands cannot take effect in their order.
pub(super) fn select_early_commands(
    engine: &Engine,
    client: &Client,
    transaction: &mut Transaction,
) -> Result<(), Error> {
    let (mut key_commands, mut others) = (KeyCommandSpans::default(), Vec::new());
    let mut spans = Vec::new();
    for (position, queued) in transaction.queued_commands.iter().enumerate() {
        match decode_queued_command(queued, &mut spans) {
            Some((spec, db, args)) if !is_never_early(engine, transaction, spec, db) => {
                others.push((position, spec, Conflict::of(engine, client, spec, args)));
            }
            Some((spec, ..)) if spec.name != "select" && spec.id != ERROR_REPLY_ID => {
                key_commands.add(position, spec);
            }
            _ => {}
        }
    }
    let mut early = &others[..];
    while let [rest @ .., (position, _, conflict)] = early
        && !key_commands.has_after(*conflict, *position)
    {
        early = rest;
    }
    let Some(&(last_position, last, _)) = early.last() else {
        return Ok(());
    };
    let refuse = |spec: &Spec, reason: &str| {
        let name = spec.name;
        Err(Error::new(format!(
            "ERR '{name}' cannot take effect in its order {reason}: queue it last, or send it on its own"
        )))
    };
    for &(position, spec, conflict) in early {
        if spec.route != Route::Session {
            return refuse(last, "after a command on an eventual database");
        }
        if key_commands.has_before(conflict, position) {
            return refuse(spec, "between commands on keys");
        }
        if !only_reads(spec, conflict) {
            if client.session.watched_bytes > 0 {
                return refuse(spec, "between WATCH and commands on keys");
            }
            transaction.has_early_effects = true;
        }
    }
    transaction.early_positions = 0..last_position + 1;
    Ok(())
}

/// Runs the early commands one at a time, and keeps their replies for `EXEC`. Returns whether all have replied.
pub(super) fn run_early_commands(engine: &mut Engine, client: &mut Client, id: u64) -> bool {
    let mut spans = Vec::new();
    loop {
        let is_idle = client.is_idle();
        let Some(transaction) = client.session.transaction.as_mut().filter(|_| is_idle) else {
            return false;
        };
        if let ExecPhase::KeyCommandsReplied(reply) = std::mem::take(&mut transaction.phase) {
            transaction.early_replies.push_back(reply);
            transaction.early_positions.start += 1;
        }
        if transaction.early_positions.is_empty() {
            match client.session.role {
                Role::Subscriber => transaction.phase = ExecPhase::BeforeKeyCommands,
                _ => client.flush_deferred_pushes(),
            }
            return true;
        }
        let position = transaction.early_positions.start;
        let queued = std::mem::take(&mut transaction.queued_commands[position]);
        let Some((spec, db, args)) = decode_queued_command(&queued, &mut spans)
            .filter(|(spec, db, _)| !is_never_early(engine, transaction, spec, *db))
        else {
            transaction.queued_commands[position] = queued;
            transaction.early_positions.start += 1;
            continue;
        };
        transaction.phase = ExecPhase::KeyCommandsInFlight;
        let selected = std::mem::replace(&mut client.session.db, db);
        let (output_len, durability) = (client.out.len(), client.session.durability);
        let flow = engine.route(client, Request::new(id, spec, args), durability);
        client.session.db = selected;
        if flow != Flow::Retry {
            keep_reply_for_exec(client, output_len);
        } else if let Some(transaction) = &mut client.session.transaction {
            transaction.queued_commands[position] = queued;
            transaction.phase = ExecPhase::BeforeKeyCommands;
            return false;
        }
    }
}

/// Stores the reply to the last request in the transaction, now or when it arrives. Before that request, the client was
/// idle and had `output_len` bytes of output.
pub(super) fn keep_reply_for_exec(client: &mut Client, output_len: usize) {
    if client.is_idle() {
        let reply = client.out.split_off(output_len);
        client.session.set_key_commands_reply(reply);
    } else {
        client.divert_last_reply_to_exec();
    }
}
