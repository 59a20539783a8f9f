//! Cross-shard commands, which run in one of two ways. Either the shards *lend* the slots of its keys to a
//! coordinator shard for the duration of the command (a *loan*). Or, as for `FLUSHALL` and `DBSIZE`, every shard runs
//! the command on its own keyspace.

use crate::base::limits::CROSS_SHARD_KEY_NS;
use crate::base::slot::{ShardSet, shard_of, slot_of};
use crate::command::{
    CATALOG_CHANGE_ID, Combine, KeyScope, Rng, Route, combine_replies, for_each_db_key, mutation,
    run_with_owned_reply,
};
use crate::data::keyspace::{Keyspace, LoanKey};
use crate::net::resp::{Args, Reply};

use super::execute::{CallerListener, Command, ExecResources, Host, finish_command};
use super::gathered::can_run_on_any_shard;
use super::loan::{Loan, LoanId, ShardMessage};
use super::recording_host::RecordingHost;
use super::worker::{Shard, StepOutcome};

impl Shard {
    /// Runs this shard's next step of a command whose keys span shards or are known only when it is applied.
    /// `coordinator` defaults to the first key's shard.
    pub(super) fn step_cross_shard(
        &mut self,
        command: &Command<'_>,
        coordinator: Option<usize>,
        host: &mut impl Host,
    ) -> StepOutcome {
        let mut spans = Vec::new();
        let Some(args) = mutation::parse_args(command.bytes, command.header, &mut spans) else {
            self.fatal_error = Some(
                "data corruption: the log contains a command with truncated arguments".to_string(),
            );
            return StepOutcome::Stalled;
        };
        if let Route::ReadAll(combine) | Route::WriteAll(combine) = command.spec.route {
            self.return_keyspaces(None, host);
            return self.step_all_shard_command(command, args, combine, host);
        }
        if self.gathered_keyspaces.is_some() && can_run_on_any_shard(command.spec) {
            return self.run_on_all_keyspaces(command, host);
        }
        let (mut involved, mut first) = (ShardSet::default(), None);
        let (mut local_keys, mut keys): (Vec<LoanKey>, u64) = (Vec::new(), 0);
        let (db, catalog) = (command.header.db, &self.catalog);
        let scope = for_each_db_key(catalog, command.spec, db, args, &mut |db, key| {
            let shard = shard_of(slot_of(key), self.shards);
            involved.insert(shard);
            first.get_or_insert(shard);
            keys += 1;
            if shard == self.id {
                local_keys.push(LoanKey::new(db, key));
            }
        });
        host.charge_work_ns(keys * CROSS_SHARD_KEY_NS);
        let mut coordinator = coordinator.or(first).unwrap_or(0);
        involved.insert(coordinator);
        // Keys that are known only at run time cannot be lent individually.
        let all = scope == KeyScope::All || (scope == KeyScope::Slot && involved.len() > 1);
        if all {
            involved = ShardSet::all(self.shards);
            if can_run_on_any_shard(command.spec) {
                coordinator = 0;
            }
        }
        if !all || coordinator != self.id {
            self.return_keyspaces(None, host);
        }
        if !involved.contains(self.id) {
            return StepOutcome::Done;
        }
        // A further loan of a lent slot would overtake the reads that wait for that slot, and could starve them.
        let borrower = self.held_reads.is_empty().then_some(coordinator);
        if self.keyspace.has_lent_slots()
            && (scope > KeyScope::Named || !self.keyspace.are_available(&local_keys, borrower))
        {
            return StepOutcome::Stalled;
        }
        if self.id == coordinator {
            return match all {
                true => self.run_on_all_keyspaces(command, host),
                false => self.run_as_coordinator(command, involved.len() - 1, host),
            };
        }
        let loan = if all {
            self.suspended_by = Some(command.id);
            let empty = Keyspace::new(0);
            Loan::Keyspace(Box::new(std::mem::replace(&mut self.keyspace, empty)))
        } else {
            Loan::Slots(self.keyspace.lend(local_keys, coordinator))
        };
        host.send(
            coordinator,
            ShardMessage::Lend {
                id: command.id,
                from: self.id,
                loan,
                has_waiters: self.waiting.has_waiters(),
            },
        );
        StepOutcome::Done
    }

    /// Runs a cross-shard command once all its loans have arrived, then returns them.
    fn run_as_coordinator(
        &mut self,
        command: &Command<'_>,
        lenders: usize,
        host: &mut impl Host,
    ) -> StepOutcome {
        if self.loans.get(&command.id).map_or(0, Vec::len) < lenders {
            return StepOutcome::Stalled;
        }
        let loans = self.loans.remove(&command.id).unwrap_or_default();
        let lenders = loans.iter().map(|loan| (loan.0, loan.2)).collect();
        self.waiting.set_lenders(lenders);
        let mut borrowed = Vec::with_capacity(loans.len());
        for (from, loan, _) in loans {
            let Loan::Slots(loan) = loan else {
                unreachable!("shard {from} lent its keyspace for a command that names its keys");
            };
            borrowed.push((from, self.keyspace.attach_loan(loan)));
        }
        self.execute(command, &mut [], host);
        let update = self.waiting.take_update();
        for (from, loan) in borrowed {
            host.send(
                from,
                ShardMessage::Return {
                    id: command.id,
                    through: command.id,
                    loan: Loan::Slots(self.keyspace.detach_loan(loan)),
                    update: update.clone(),
                },
            );
        }
        StepOutcome::Done
    }

    /// Takes back the slots, or the keyspace, that this shard lent for command `id`. If it lent its keyspace, the
    /// coordinator has already run all commands up to `through` on it.
    pub(super) fn restore_lent_data(&mut self, id: LoanId, through: LoanId, loan: Loan) {
        match loan {
            Loan::Slots(loan) => self.keyspace.take_back(loan),
            Loan::Keyspace(keyspace) => {
                self.keyspace = *keyspace;
                self.skip_commands_through = Some(through);
                if self.suspended_by == Some(id) {
                    self.suspended_by = None;
                }
            }
        }
    }

    /// Advances a command that every shard runs at this log position. Shard 0 combines the replies; a command with a
    /// scan cursor runs only on the cursor's shard. After running the command, a shard suspends all other work until
    /// every shard has run it. Otherwise a fast shard could acknowledge writes that the command missed, while the
    /// command sees writes that a slow shard has not yet made visible.
    fn step_all_shard_command(
        &mut self,
        command: &Command<'_>,
        args: Args<'_>,
        combine: Combine,
        host: &mut impl Host,
    ) -> StepOutcome {
        let shard_for_cursor = |args: Args<'_>| {
            let cursor = args
                .try_get(1)
                .and_then(crate::net::resp::parse_int)
                .unwrap_or(0);
            crate::command::shard_for_cursor(cursor as u64, self.shards)
        };
        if combine == Combine::ShardInCursor {
            if shard_for_cursor(args) == self.id {
                if self.keyspace.has_lent_slots() {
                    return StepOutcome::Stalled;
                }
                self.execute(command, &mut [], host);
            }
            return StepOutcome::Done;
        }
        if combine == Combine::Unsynchronized {
            let reply = self.run_on_own_keyspace(command, args, host);
            if self.id == 0 {
                let timing = host.start_timing(command.spec, args);
                finish_command(command, args, timing, &reply, host);
            }
            return StepOutcome::Done;
        }
        // Wait for lent slots. Otherwise the command would miss their keys, or those would reappear after a flush.
        if self.keyspace.has_lent_slots() {
            return StepOutcome::Stalled;
        }
        if super::unowned::needs_finished_key_drop(command.spec)
            && !self.drop_remaining_unowned_keys(host)
        {
            return StepOutcome::Stalled;
        }
        if self.id != 0 {
            let reply = self.run_on_own_keyspace(command, args, host);
            let woke_waiters = self.notify_coordinator_when_served(command.id, host);
            host.send(
                0,
                ShardMessage::PartialReply {
                    id: command.id,
                    reply,
                    woke_waiters,
                },
            );
            self.suspended_by = Some(command.id);
            return StepOutcome::Done;
        }
        if !self.cursor.has_run_locally {
            let reply = self.run_on_own_keyspace(command, args, host);
            self.partial_replies
                .entry(command.id)
                .or_default()
                .push(reply);
            self.cursor.has_run_locally = true;
        }
        if self.partial_replies.get(&command.id).map_or(0, Vec::len) < self.shards {
            return StepOutcome::Stalled;
        }
        let partial_replies = self.partial_replies.remove(&command.id).unwrap_or_default();
        let timing = host.start_timing(command.spec, args);
        let mut log_rng = Rng::new(command.seed);
        let rng = command.rng(&mut self.rng, &mut log_rng);
        let reply = combine_replies(combine, partial_replies, rng);
        match self.waiting.holds.contains(command.id) {
            true => self.reply_after_waiters(command, args, timing, &reply, host),
            false => finish_command(command, args, timing, &reply, host),
        }
        for shard in 1..self.shards {
            host.send(shard, ShardMessage::Release { id: command.id });
        }
        StepOutcome::Done
    }

    /// Runs an all-shard command on this shard's keyspace, and returns this shard's partial reply.
    fn run_on_own_keyspace(
        &mut self,
        command: &Command<'_>,
        args: Args<'_>,
        host: &mut impl Host,
    ) -> Reply<'static> {
        if command.spec.id == CATALOG_CHANGE_ID {
            return self.change_catalog(args);
        }
        let mut log_rng = Rng::new(command.seed);
        let rng = command.rng(&mut self.rng, &mut log_rng);
        let shard_position = (self.id, self.shards);
        let resources = ExecResources {
            others: &mut [],
            catalog: &self.catalog,
            changed_catalog: &mut self.changed_catalog,
            sink: &mut self.sink,
        };
        let mut context = command.context(&mut self.keyspace, resources, rng, shard_position);
        let caller = command.caller;
        let version = context.version;
        if !self.waiting.has_waiters() {
            let reply = run_with_owned_reply(
                command.spec,
                &mut context,
                args,
                &mut CallerListener { host, caller },
            );
            self.adopt_changed_catalog(version, host);
            return reply;
        }
        let mut recorder = RecordingHost::new(host, false);
        let mut listener = CallerListener {
            host: &mut recorder,
            caller,
        };
        let reply = run_with_owned_reply(command.spec, &mut context, args, &mut listener);
        let ready = recorder.ready_keys;
        self.adopt_changed_catalog(version, host);
        self.wake_after_all_shard_command(command.id, ready, host);
        reply
    }
}
