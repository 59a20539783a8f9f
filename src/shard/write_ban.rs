//! Refuses a write that its node accepted before it learned of a `REPLICAOF` or a `CLIENT PAUSE`.

use crate::base::error::ErrorCode;
use crate::catalog::Catalog;
use crate::command::clients::is_refused_while_frozen;
use crate::command::is_rejected_while_replicating;
use crate::net::resp::Failure;

use super::execute::{Command, Host};
use super::waiting::UnblockReason;
use super::worker::Shard;

/// Why the data must not change during a delivery.
#[derive(Debug, Clone, Copy)]
pub(super) enum WriteBan {
    Paused,
    /// The cluster replicates from another server. Writes are rejected by the rules of this cluster version.
    Replica(u16),
}

impl WriteBan {
    #[inline]
    pub(super) fn at(catalog: &Catalog, now_ms: u64) -> Option<WriteBan> {
        if catalog.pause().is_frozen_at(now_ms) {
            return Some(WriteBan::Paused);
        }
        (catalog.has_active_source()).then(|| WriteBan::Replica(catalog.version()))
    }
}

impl Shard {
    #[inline]
    pub(super) fn is_banned_write(&self, command: &Command<'_>) -> bool {
        self.write_ban.is_some_and(|ban| {
            let (spec, bytes) = (command.spec, command.bytes);
            !command.caller.is_some_and(|caller| caller.is_read)
                && match ban {
                    WriteBan::Paused => is_refused_while_frozen(&self.catalog, spec, bytes),
                    WriteBan::Replica(version) => {
                        is_rejected_while_replicating(spec, bytes, version)
                    }
                }
        })
    }

    /// If the write is a waiter's retry, the wait ends.
    #[cold]
    pub(super) fn reject_banned_write(&mut self, command: &Command<'_>, host: &mut impl Host) {
        if let Some(WriteBan::Replica(_)) = self.write_ban {
            return self.reject_write_on_replica(command, host);
        }
        let Some(caller) = command.caller else {
            return;
        };
        let text = "the command has not run: CLIENT PAUSE began before it reached the log";
        let error = Failure::from(ErrorCode::TryAgain.with(text));
        match caller.waiter() {
            Some(id) => {
                self.end_wait_without_retry(id, command, UnblockReason::Failed(error), host)
            }
            None => host.reply(command.origin, caller, &mut |out| error.encode(out)),
        }
    }
}
