//! Runs commands that may touch any key. Every other shard *lends* its keyspace: it moves the keyspace to one shard,
//! which runs the command and then gives the keyspace back. Consecutive such commands share one loan.
//!
//! Scripts, and transactions with scripts, can look up their keys in any shard's keyspace
//! ([`Dataset`](crate::command::Dataset)). So shard 0 can run all of them, and runs a
//! whole sequence of them before it gives back the keyspaces. The other shards then skip those commands.

use std::sync::Arc;

use crate::catalog::Catalog;
use crate::command::pops::puts_elements_back;
use crate::command::{EXEC_ID, Group, ONCE_ID, Spec, is_replicaof_command};
use crate::data::keyspace::Keyspace;

use super::execute::{Command, Host};
use super::loan::{Loan, LoanId, ShardMessage};
use super::waiting::WaitUpdate;
use super::worker::{Shard, StepOutcome};

/// The other shards' keyspaces, while they are on loan to the shard that runs commands on all of them.
pub(super) struct GatheredKeyspaces {
    /// Indexed by shard. This shard's own element is a placeholder.
    others: Vec<Keyspace>,
    /// The lending shards, and whether each has blocked clients.
    lenders: Vec<(usize, bool)>,
    /// The command for which the keyspaces were moved here.
    first_command: LoanId,
    /// The last command that has run on the gathered keyspaces.
    last_command: LoanId,
    /// The catalog (replicated state other than keys) as of the start of the loan. The other shards still have this
    /// copy, so they must be sent the new one if a command changes it.
    catalog: Arc<Catalog>,
}

/// Whether the command looks up its keys itself, so that any shard that holds all keyspaces can run it.
pub(super) fn can_run_on_any_shard(spec: &Spec) -> bool {
    matches!(spec.id, EXEC_ID | ONCE_ID)
        || spec.group == Group::Scripting
        || is_replicaof_command(spec)
        || puts_elements_back(spec)
        || crate::command::cross_group::is_step(spec.id)
        || spec.id == crate::command::moves::TAKE_ID
}

impl Shard {
    /// Whether this shard holds all keyspaces, and command `id` directly follows the last command that ran on them.
    #[inline]
    pub(super) fn can_reuse_gathered_keyspaces(&self, id: LoanId) -> bool {
        let through = self
            .gathered_keyspaces
            .as_ref()
            .map(|gathered| gathered.last_command);
        through.is_some_and(|through| id == (through.0, through.1 + 1))
    }

    /// Runs a command that may touch any key, once all other shards have lent their keyspaces to this one.
    pub(super) fn run_on_all_keyspaces(
        &mut self,
        command: &Command<'_>,
        host: &mut impl Host,
    ) -> StepOutcome {
        let mut gathered = match self.gathered_keyspaces.take() {
            Some(gathered) => gathered,
            None if self.loans.get(&command.id).map_or(0, Vec::len) < self.shards - 1 => {
                return StepOutcome::Stalled;
            }
            None => self.gather_keyspaces(command.id),
        };
        self.waiting.set_lenders(gathered.lenders.clone());
        self.execute(command, &mut gathered.others, host);
        gathered.last_command = command.id;
        self.gathered_keyspaces = Some(gathered);
        let update = self.waiting.take_update();
        if update.is_some() || !can_run_on_any_shard(command.spec) {
            self.return_keyspaces(update, host);
        }
        StepOutcome::Done
    }

    /// Collects the keyspaces lent for command `id`.
    fn gather_keyspaces(&mut self, id: LoanId) -> GatheredKeyspaces {
        let mut others: Vec<Keyspace> = (0..self.shards).map(|_| Keyspace::placeholder()).collect();
        let mut lenders = Vec::with_capacity(self.shards);
        for (from, loan, has_waiters) in self.loans.remove(&id).unwrap_or_default() {
            if let Loan::Keyspace(keyspace) = loan {
                others[from] = *keyspace;
            }
            lenders.push((from, has_waiters));
        }
        GatheredKeyspaces {
            others,
            lenders,
            first_command: id,
            last_command: id,
            catalog: self.catalog.clone(),
        }
    }

    /// Returns the gathered keyspaces to their shards, with the last command's `update` for the queues of blocked
    /// clients.
    pub(super) fn return_keyspaces(
        &mut self,
        update: Option<Arc<WaitUpdate>>,
        host: &mut impl Host,
    ) {
        let Some(gathered) = self.gathered_keyspaces.take() else {
            return;
        };
        let catalog_changed = !Arc::ptr_eq(&gathered.catalog, &self.catalog);
        for (shard, keyspace) in gathered.others.into_iter().enumerate() {
            if shard == self.id {
                continue;
            }
            if catalog_changed {
                host.send(shard, ShardMessage::CatalogChanged(self.catalog.clone()));
            }
            host.send(
                shard,
                ShardMessage::Return {
                    id: gathered.first_command,
                    through: gathered.last_command,
                    loan: Loan::Keyspace(Box::new(keyspace)),
                    update: update.clone(),
                },
            );
        }
    }
}
