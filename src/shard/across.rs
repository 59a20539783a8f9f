//! Commands over several shards: keys are lent and come home, or every shard runs its part.

use crate::command::partition::DROPPED;
use crate::command::{
    CATALOG, Combine, Reach, Rng, Route, combined, each_place, mutation, run_owned,
};
use crate::keyspace::{Keyspace, Lent};
use crate::limits::CROSS_SHARD_KEY_NS;
use crate::resp::{Args, Reply};
use crate::slot::{ShardSet, shard_of, slot_of};

use super::execute::{Command, Ear, Host, Means, answer};
use super::gathered::runs_anywhere;
use super::heard::Heard;
use super::loan::{KeyRef, Loan, LoanId, ShardMessage};
use super::worker::{Shard, Step};

/// A key and its database.
type NamedKey = (u8, Vec<u8>);

impl Shard {
    /// A command that needs loans, or whose shards follow from its position. The plan may have chosen the `coordinator`.
    pub(super) fn step_over_shards(
        &mut self,
        command: &Command<'_>,
        coordinator: Option<usize>,
        host: &mut impl Host,
    ) -> Step {
        let mut spans = Vec::new();
        let Some(args) = mutation::args(command.bytes, command.head, &mut spans) else {
            self.fault = Some(
                "data corruption: the log contains a command with truncated arguments".to_string(),
            );
            return Step::Stalled;
        };
        if let Route::ReadAll(combine) | Route::WriteAll(combine) = command.spec.route {
            self.give_back(None, host);
            return self.step_everywhere(command, args, combine, host);
        }
        if self.gathered.is_some() && runs_anywhere(command.spec) {
            return self.run_on_all(command, host);
        }
        let (mut involved, mut first) = (ShardSet::default(), None);
        let (mut own, mut keys): (Vec<NamedKey>, u64) = (Vec::new(), 0);
        let (db, catalog) = (command.head.db, &self.catalog);
        let reach = each_place(catalog, command.spec, db, args, &mut |db, key| {
            let shard = shard_of(slot_of(key), self.shards);
            involved.insert(shard);
            first.get_or_insert(shard);
            keys += 1;
            if shard == self.id {
                own.push((db, key.to_vec()));
            }
        });
        host.charge(keys * CROSS_SHARD_KEY_NS);
        let mut coordinator = coordinator.or(first).unwrap_or(0);
        involved.insert(coordinator);
        // Keys that nobody can name yet cannot be lent one by one.
        let all = reach == Reach::All || (reach == Reach::Slot && involved.len() > 1);
        if all {
            involved = ShardSet::all(self.shards);
            if runs_anywhere(command.spec) {
                coordinator = 0;
            }
        }
        if !all || coordinator != self.id {
            self.give_back(None, host);
        }
        if !involved.contains(self.id) {
            return Step::Done;
        }
        if !self.lent.is_empty()
            && (reach > Reach::Named || own.iter().any(|key| self.lent.contains(key)))
        {
            return Step::Stalled;
        }
        if self.id == coordinator {
            return match all {
                true => self.run_on_all(command, host),
                false => self.coordinate(command, involved.len() - 1, host),
            };
        }
        let loan = if all {
            self.held = Some(command.id);
            let empty = Keyspace::new(0);
            Loan::Whole(Box::new(std::mem::replace(&mut self.keyspace, empty)))
        } else {
            let mut lent: Vec<Lent> = Vec::new();
            for key in own {
                if !self.lent.contains(&key) {
                    lent.push(Lent::take(&mut self.keyspace, key.0, &key.1));
                    self.lent.insert(key);
                }
            }
            Loan::Keys(lent)
        };
        host.send(
            coordinator,
            ShardMessage::Lend {
                id: command.id,
                from: self.id,
                loan,
                is_awaited: self.waiting.is_awaited(),
            },
        );
        Step::Done
    }

    /// Runs a command on the keys of several shards once all were lent.
    fn coordinate(&mut self, command: &Command<'_>, lenders: usize, host: &mut impl Host) -> Step {
        if self.loans.get(&command.id).map_or(0, Vec::len) < lenders {
            return Step::Stalled;
        }
        let loans = self.loans.remove(&command.id).unwrap_or_default();
        let lenders = loans.iter().map(|loan| (loan.0, loan.2)).collect();
        self.waiting.borrow(lenders);
        let mut borrowed: Vec<(usize, Vec<NamedKey>)> = Vec::new();
        for (from, loan, _) in loans {
            let Loan::Keys(lent) = loan else { continue };
            let mut names = Vec::with_capacity(lent.len());
            for one in lent {
                names.push((one.db, one.key.clone()));
                one.put(&mut self.keyspace);
            }
            borrowed.push((from, names));
        }
        self.execute(command, &mut [], host);
        let word = self.waiting.take_word();
        for (from, names) in borrowed {
            let lent = names
                .into_iter()
                .map(|(db, key)| Lent::take(&mut self.keyspace, db, &key))
                .collect();
            host.send(
                from,
                ShardMessage::Home {
                    id: command.id,
                    through: command.id,
                    loan: Loan::Keys(lent),
                    word: word.clone(),
                },
            );
        }
        Step::Done
    }

    pub(super) fn take_home(&mut self, id: LoanId, through: LoanId, loan: Loan) {
        match loan {
            Loan::Keys(lent) => {
                for one in lent {
                    self.lent.remove(&KeyRef(one.db, &one.key));
                    one.put(&mut self.keyspace);
                }
            }
            Loan::Whole(keyspace) => {
                self.keyspace = *keyspace;
                self.passed = Some(through);
                if self.held == Some(id) {
                    self.held = None;
                }
            }
        }
    }

    /// A command that every shard runs at this position. The coordinator, shard 0 (or the one that
    /// a cursor names), combines the replies. Every shard holds all else from its own part until
    /// the last one's: a shard ahead of another would acknowledge writes that the command has not
    /// seen while it sees what the other has not shown to anybody.
    fn step_everywhere(
        &mut self,
        command: &Command<'_>,
        args: Args<'_>,
        combine: Combine,
        host: &mut impl Host,
    ) -> Step {
        let cursor_shard = |args: Args<'_>| {
            let cursor = args.at(1).and_then(crate::resp::parse_int).unwrap_or(0);
            crate::command::cursor_shard(cursor as u64, self.shards)
        };
        if combine == Combine::Cursor {
            if cursor_shard(args) == self.id {
                if !self.lent.is_empty() {
                    return Step::Stalled;
                }
                self.execute(command, &mut [], host);
            }
            return Step::Done;
        }
        // A lent key would be missed, or would come home after a flush.
        if !self.lent.is_empty() {
            return Step::Stalled;
        }
        if command.spec.id == DROPPED && !self.finish_drop(host) {
            return Step::Stalled;
        }
        if self.id != 0 {
            let reply = self.own_share(command, args, host);
            let has_called = self.has_called(command.id, host);
            host.send(
                0,
                ShardMessage::Share {
                    id: command.id,
                    reply,
                    has_called,
                },
            );
            self.held = Some(command.id);
            return Step::Done;
        }
        if !self.cursor.ran {
            let reply = self.own_share(command, args, host);
            self.shares.entry(command.id).or_default().push(reply);
            self.cursor.ran = true;
        }
        if self.shares.get(&command.id).map_or(0, Vec::len) < self.shards {
            return Step::Stalled;
        }
        let shares = self.shares.remove(&command.id).unwrap_or_default();
        let timing = host.time(command.spec, args);
        let mut logged = Rng::new(command.seed);
        let rng = command.rng(&mut self.draws, &mut logged);
        let reply = combined(combine, shares, rng);
        match self.waiting.holds.has(command.id) {
            true => self.answer_when_calm(command, args, timing, &reply, host),
            false => answer(command, args, timing, &reply, host),
        }
        for shard in 1..self.shards {
            host.send(shard, ShardMessage::Release { id: command.id });
        }
        Step::Done
    }

    /// This shard's part of a command that every shard runs.
    fn own_share(
        &mut self,
        command: &Command<'_>,
        args: Args<'_>,
        host: &mut impl Host,
    ) -> Reply<'static> {
        if command.spec.id == CATALOG {
            return self.change_catalog(args);
        }
        let mut logged = Rng::new(command.seed);
        let rng = command.rng(&mut self.draws, &mut logged);
        let place = (self.id, self.shards);
        let means = Means {
            others: &mut [],
            catalog: &self.catalog,
            revised: &mut self.revised,
            sink: &mut self.sink,
        };
        let mut context = command.context(&mut self.keyspace, means, rng, place);
        let caller = command.caller;
        let version = context.version;
        if !self.waiting.is_awaited() {
            let reply = run_owned(command.spec, &mut context, args, &mut Ear { host, caller });
            self.take_revised(version, host);
            return reply;
        }
        let mut heard = Heard::new(host, false);
        let mut ear = Ear {
            host: &mut heard,
            caller,
        };
        let reply = run_owned(command.spec, &mut context, args, &mut ear);
        let ready = heard.ready;
        self.take_revised(version, host);
        self.call_for(command.id, ready, host);
        reply
    }
}
