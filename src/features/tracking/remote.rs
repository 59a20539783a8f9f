//! Tracks the keys of other Raft groups, under `keyspace-scope cluster`. The core that runs Raft keeps their readers,
//! because both the forwarded commands and the other groups' changes pass through it.
//!
//! A read is recorded before it is sent. A change that arrives first removes the record, but its invalidation follows
//! the read's reply, so the client caches nothing that is not recorded.

use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::command::{Flags, Group, Spec, decode_queued_command, transaction_args};
use crate::net::resp::Args;
use crate::rt::mesh::Outbox;
use crate::shard::Caller;

use super::exchange::Tracking;
use super::message::{ClientRef, TrackingMessage};

impl Tracking {
    /// Records the keys that a forwarded command reads; for a script, those that it declares. The keys of a write are
    /// invalidated in advance, so that its client does not read the old value from its cache after the reply.
    /// Changes in `local_slots` are seen by the keys' own cores.
    pub fn on_forward(
        &mut self,
        caller: &Caller,
        (spec, args): (&Spec, Args<'_>),
        local_slots: &SlotSet,
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        if let Some(transaction) = transaction_args(spec, args) {
            let mut spans = Vec::new();
            for queued in transaction.iter_from(2) {
                if let Some((spec, _, args)) = decode_queued_command(queued, &mut spans) {
                    self.on_forward(caller, (spec, args), local_slots, out);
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
            let is_local = local_slots.contains(slot_of(key));
            if spec.writes() {
                self.invalidate_key(key, None);
                if is_local {
                    out.send(
                        self.core_of_key(key),
                        TrackingMessage::KeysChanged(None, vec![key.into()]),
                    );
                }
            }
            if let Some(reader) = reader {
                self.track_key(key, reader);
                if is_local {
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
