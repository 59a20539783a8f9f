//! Tracks the keys of other Raft groups, under `keyspace-scope cluster`. The core that runs Raft keeps their readers,
//! because both the forwarded commands and the other groups' changes pass through it.
//!
//! A read is recorded before it is sent. A change that arrives first removes the record, but its invalidation follows
//! the read's reply, so the client caches nothing that is not recorded.

use crate::command::{Flags, Group, Spec, decode_queued_command, transaction_args};
use crate::net::resp::Args;
use crate::rt::mesh::Outbox;
use crate::shard::Caller;

use super::exchange::Tracking;
use super::message::{ClientRef, TrackingMessage};

impl Tracking {
    /// Records the keys that a forwarded command reads; for a script, those that it declares. The keys of a write are
    /// invalidated in advance, so that its client does not read the old value from its cache after the reply.
    /// `may_run_here` is set for a slot that the local group has paused.
    pub fn on_forward(
        &mut self,
        caller: &Caller,
        (spec, args): (&Spec, Args<'_>),
        may_run_here: bool,
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        if let Some(transaction) = transaction_args(spec, args) {
            let mut spans = Vec::new();
            for queued in transaction.iter_from(2) {
                if let Some((spec, _, args)) = decode_queued_command(queued, &mut spans) {
                    self.on_forward(caller, (spec, args), may_run_here, out);
                }
            }
            return;
        }
        let is_script = spec.group == Group::Scripting;
        let may_read =
            is_script || spec.flags.has(Flags::READONLY) && spec.group != Group::Transactions;
        let reader = ClientRef::from_caller(caller).filter(|_| may_read && caller.is_tracked());
        spec.for_each_key(args, |index| {
            let key = args.get(index);
            if spec.writes() {
                self.invalidate_key(key, None);
            }
            if let Some(reader) = reader {
                self.track_key(key, reader);
                if may_run_here {
                    out.send(
                        self.core_of_key(key),
                        TrackingMessage::KeysRead(reader, vec![key.into()]),
                    );
                }
            }
        });
    }

    /// Invalidates a key that another group has changed. Its writer is unknown, so `NOLOOP` does not apply.
    pub fn on_remote_change(&mut self, key: &[u8]) {
        self.queue_for_bcast_clients(key, None);
        self.invalidate_key(key, None);
    }

    pub fn invalidate_for_reader(&mut self, key: &[u8], reader: ClientRef) {
        self.notify_readers((key.into(), vec![reader]), None);
    }
}
