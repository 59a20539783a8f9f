//! Multi-shard commands with independent keys, such as `MGET`. They are *split* into *pieces*: each shard runs its own
//! keys at the command's log position, and waits for no other shard.
//!
//! A shard sends the results of all its pieces of a batch in one message to the batch's *collector*, which combines
//! them by the plan and replies. `router.rs` keeps such a command atomic for direct reads.

use std::sync::Arc;

use crate::base::metrics::Timing;
use crate::command::{Rng, ShardSplit, by_id, decode_queued, mutation, run, run_queued};
use crate::net::resp::{Args, Reply, encode, encode_array_header};

use super::delivery::Delivery;
use super::execute::{CallerListener, Command, ExecResources, Host};
use super::loan::ShardMessage;
use super::plan::{Plan, SplitCommand};
use super::recording_host::RecordingHost;
use super::waiting::{HeldReply, OnRelease, WaitUpdate};
use super::worker::Shard;
use super::worklist::locate_command;

/// One shard's results for the split commands of a batch, in their order.
#[derive(Default)]
pub struct PieceOutputs {
    /// For each piece: its count, or the length of each of its replies; then its time in ns.
    numbers: Vec<u64>,
    replies: Vec<u8>,
    /// Ordinals in the batch of the commands that were rejected. They have no results.
    pub(super) rejected_ordinals: Vec<u32>,
    /// Ordinals in the delivery of the commands that woke a blocked client. Their replies wait until that client is
    /// served.
    waking_ordinals: Vec<u32>,
}

/// [`PieceOutputs`] on their way to the collector.
pub struct PieceResults {
    delivery: Arc<Delivery>,
    /// The batch's index among the delivery's parts, and the number of commands before it.
    batch_index: usize,
    ordinal: u32,
    from_shard: usize,
    pieces: PieceOutputs,
}

/// Reads one shard's [`PieceOutputs`].
#[derive(Clone, Copy, Default)]
struct OutputReader<'p> {
    numbers: &'p [u64],
    replies: &'p [u8],
}

impl<'p> OutputReader<'p> {
    #[inline]
    fn next_number(&mut self) -> u64 {
        *self
            .numbers
            .split_off_first()
            .expect("a number for each unit")
    }

    #[inline]
    fn next_reply(&mut self) -> &'p [u8] {
        let length = self.next_number() as usize;
        self.replies
            .split_off(..length)
            .expect("a reply for each length")
    }
}

impl Shard {
    /// Runs this shard's piece of a command. `args` has only this shard's keys, pairs or queued commands.
    #[inline]
    pub(super) fn run_piece(
        &mut self,
        command: &Command<'_>,
        split: &SplitCommand,
        owners: &[u8],
        args: Args<'_>,
        host: &mut impl Host,
    ) {
        let timing = Timing::now();
        if self.waiting.may_have_waiters() && self.may_end_waits(command) {
            let mut recorder = RecordingHost::new(host, false);
            self.run_units(command, split.kind, owners, args, &mut recorder);
            let update = WaitUpdate {
                ready_keys: recorder.ready_keys,
                ..WaitUpdate::default()
            };
            self.apply_wait_update(&update, command.caller.map(|_| command.id), host);
            if self.waiting.holds.contains(command.id) {
                // Keep the reply held until the collector knows about the woken waiter.
                self.waiting.holds.acquire(command.id);
                self.piece_outputs.waking_ordinals.push(command.id.1);
            }
        } else {
            self.run_units(command, split.kind, owners, args, host);
        }
        let ns = host.record_piece(command.spec, args, command.caller, timing);
        match command.caller {
            Some(_) => self.piece_outputs.numbers.push(ns),
            None if usize::from(owners[0]) == self.id => {
                host.record_split_command(command.spec, command.bytes, None, ns)
            }
            None => {}
        }
    }

    fn run_units(
        &mut self,
        command: &Command<'_>,
        kind: ShardSplit,
        owners: &[u8],
        args: Args<'_>,
        host: &mut impl Host,
    ) {
        let mut log_rng = Rng::new(command.seed);
        let rng = command.rng(&mut self.rng, &mut log_rng);
        let resources = ExecResources {
            others: &mut [],
            catalog: &self.catalog,
            changed_catalog: &mut self.changed_catalog,
            sink: &mut self.sink,
        };
        let mut context =
            command.context(&mut self.keyspace, resources, rng, (self.id, self.shards));
        let (caller, pieces) = (command.caller, &mut self.piece_outputs);
        let before = pieces.replies.len();
        let mut keep = |reply: &Reply<'_>| match (caller, kind, reply) {
            (None, ..) | (_, ShardSplit::Pairs, _) => {}
            (_, ShardSplit::Sum, Reply::Int(count)) => pieces.numbers.push(*count as u64),
            (Some(caller), ..) => {
                let start = pieces.replies.len();
                encode(reply, caller.protocol, &mut pieces.replies);
                pieces.numbers.push((pieces.replies.len() - start) as u64);
            }
        };
        let mut listener = CallerListener { host, caller };
        if kind == ShardSplit::Queued {
            let mut local_args = args.iter_from(1);
            for owner in owners {
                let queued = (usize::from(*owner) == self.id)
                    .then(|| local_args.next())
                    .flatten();
                match queued.and_then(|queued| decode_queued(queued, &mut self.spans)) {
                    Some((spec, db, args)) => {
                        keep(&run_queued(&mut context, spec, db, args, &mut listener))
                    }
                    // Each queued command consumes one random number, wherever it runs.
                    None => drop(context.rng.next_u64()),
                }
            }
        } else {
            run(
                command.spec,
                &mut context,
                args,
                &mut listener,
                |_, reply| match reply {
                    Reply::Array(values) => values.iter().for_each(keep),
                    reply => keep(reply),
                },
            );
        }
        host.charge_reply_bytes(self.piece_outputs.replies.len() - before);
    }

    /// Sends the results to the collector, after this shard has run its worklist for the current part.
    pub(super) fn send_pieces(
        &mut self,
        delivery: &Arc<Delivery>,
        plan: &Plan,
        host: &mut impl Host,
    ) {
        let pieces = std::mem::take(&mut self.piece_outputs);
        let woke = pieces.waking_ordinals.clone();
        let results = Box::new(PieceResults {
            delivery: delivery.clone(),
            batch_index: self.cursor.part,
            ordinal: self.cursor.ordinal,
            from_shard: self.id,
            pieces,
        });
        if plan.collector == self.id {
            self.collect_results(*results);
            self.reply_to_splits(host);
        } else {
            host.send(plan.collector, ShardMessage::PieceResults(results));
        }
        for ordinal in woke {
            let id = (delivery.id, ordinal);
            match plan.collector == self.id {
                true => self.release_hold(id, host),
                false => self.release_hold_with(id, OnRelease::Notify(plan.collector), host),
            }
        }
    }

    /// Collector: keeps a shard's results until the batch is complete.
    pub(super) fn collect_results(&mut self, results: PieceResults) {
        let (delivery, part) = (&results.delivery, results.batch_index);
        if results.from_shard != self.id {
            for ordinal in &results.pieces.waking_ordinals {
                self.waiting.holds.acquire((delivery.id, *ordinal));
            }
        }
        let expected = self
            .plan_of(delivery, &delivery.parts[part])
            .piece_shards
            .len();
        let batch = (delivery.id, part);
        let arrived = self
            .pending_results
            .entry(batch)
            .or_insert_with(|| Vec::with_capacity(expected));
        arrived.push(results);
        if arrived.len() == expected {
            self.complete_results
                .extend(self.pending_results.remove(&batch));
        }
    }

    /// Collector: replies to the split commands of the complete batches.
    #[inline]
    pub(super) fn reply_to_splits(&mut self, host: &mut impl Host) {
        while let Some(results) = self.complete_results.pop_front() {
            self.reply_to_batch(&results, host);
        }
    }

    fn reply_to_batch(&mut self, results: &[PieceResults], host: &mut impl Host) {
        let PieceResults {
            delivery,
            batch_index,
            ordinal,
            ..
        } = &results[0];
        let batch_index = &delivery.parts[*batch_index];
        let origin = batch_index.local.as_ref().map_or(0, |local| local.core);
        let plan = self.plan_of(delivery, batch_index);
        let mut readers = vec![OutputReader::default(); self.shards];
        let mut refused: Vec<u32> = Vec::new();
        for PieceResults {
            from_shard, pieces, ..
        } in results
        {
            readers[*from_shard] = OutputReader {
                numbers: &pieces.numbers,
                replies: &pieces.replies,
            };
            refused.extend(&pieces.rejected_ordinals);
        }
        refused.sort_unstable();
        let mut values = Vec::new();
        for split in plan
            .splits
            .iter()
            .filter(|split| refused.binary_search(&split.ordinal).is_err())
        {
            let (caller, bytes) =
                locate_command(delivery, batch_index, split.ordinal, split.offset);
            let spec = mutation::parse_header(bytes).and_then(|head| by_id(head.id));
            let (caller, spec) = caller
                .zip(spec)
                .expect("planned with a caller and a command");
            let (mut sum, mut ns) = (0, 0);
            values.clear();
            if matches!(split.kind, ShardSplit::Values | ShardSplit::Queued) {
                let owners = plan.owners(split).iter();
                values.extend(owners.map(|owner| readers[usize::from(*owner)].next_reply()));
            }
            for shard in split.shards.iter() {
                if split.kind == ShardSplit::Sum {
                    sum += readers[shard].next_number();
                }
                ns += readers[shard].next_number();
            }
            let mut write = |out: &mut Vec<u8>| match split.kind {
                ShardSplit::Pairs => encode(&Reply::Ok, caller.protocol, out),
                ShardSplit::Sum => encode(&Reply::Int(sum as i64), caller.protocol, out),
                ShardSplit::Values | ShardSplit::Queued => {
                    encode_array_header(values.len(), out);
                    out.reserve(values.iter().map(|value| value.len()).sum());
                    values.iter().for_each(|value| out.extend_from_slice(value));
                }
            };
            let id = (delivery.id, ordinal + split.ordinal);
            if self.waiting.holds.contains(id) {
                let mut bytes = Vec::new();
                write(&mut bytes);
                self.waiting.holds.acquire(id);
                let held_reply = HeldReply {
                    origin,
                    caller: *caller,
                    bytes,
                    index: None,
                    holds: Vec::new(),
                };
                self.release_hold_with(id, OnRelease::Reply(held_reply), host);
            } else {
                host.reply(origin, caller, &mut write);
            }
            host.record_split_command(spec, bytes, Some(caller), ns);
        }
    }
}
