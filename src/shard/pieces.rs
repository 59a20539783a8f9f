//! Commands that run in pieces: each shard runs its own keys at the command's log position, and waits for no other.
//!
//! A shard sends the results of all its pieces of a batch in one message to the batch's *collector*, which combines
//! them by the plan and replies. `router.rs` keeps such a command atomic for direct reads.

use std::sync::Arc;

use crate::base::metrics::Timing;
use crate::command::{Rng, Split, by_id, mutation, queued_command, run, run_queued};
use crate::net::resp::{Args, Reply, encode, encode_array_header};

use super::delivery::Delivery;
use super::execute::{CallerListener, Command, ExecResources, Host};
use super::loan::ShardMessage;
use super::plan::{Plan, SplitCommand};
use super::recording_host::RecordingHost;
use super::waiting::{HeldReply, OnRelease, WaitUpdate};
use super::worker::Shard;
use super::worklist::locate;

/// One shard's results for the split commands of a batch, in their order.
#[derive(Default)]
pub struct Pieces {
    /// For each piece: its count, or the length of each of its replies; then its time in ns.
    numbers: Vec<u64>,
    replies: Vec<u8>,
    /// Ordinals in the batch of the commands that a replica refused. They have no results.
    pub(super) refused: Vec<u32>,
    /// Ordinals in the delivery of the commands that woke a blocked client. Their replies wait for that client's.
    woke: Vec<u32>,
}

/// [`Pieces`] on their way to the collector.
pub struct Results {
    delivery: Arc<Delivery>,
    /// The batch's index among the delivery's parts, and the number of commands before it.
    part: usize,
    ordinal: u32,
    from: usize,
    pieces: Pieces,
}

/// Reads one shard's [`Pieces`].
#[derive(Clone, Copy, Default)]
struct Reader<'p> {
    numbers: &'p [u64],
    replies: &'p [u8],
}

impl<'p> Reader<'p> {
    #[inline]
    fn number(&mut self) -> u64 {
        *self
            .numbers
            .split_off_first()
            .expect("a number for each unit")
    }

    #[inline]
    fn reply(&mut self) -> &'p [u8] {
        let length = self.number() as usize;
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
                ready: recorder.ready,
                ..WaitUpdate::default()
            };
            self.apply_wait_update(&update, command.caller.map(|_| command.id), host);
            if self.waiting.holds.has(command.id) {
                // Keep the hold open until the collector knows about it.
                self.waiting.holds.add(command.id);
                self.pieces.woke.push(command.id.1);
            }
        } else {
            self.run_units(command, split.kind, owners, args, host);
        }
        let ns = host.ran_piece(command.spec, args, command.caller, timing);
        match command.caller {
            Some(_) => self.pieces.numbers.push(ns),
            None if usize::from(owners[0]) == self.id => {
                host.ran_split(command.spec, command.bytes, None, ns)
            }
            None => {}
        }
    }

    fn run_units(
        &mut self,
        command: &Command<'_>,
        kind: Split,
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
        let (caller, pieces) = (command.caller, &mut self.pieces);
        let before = pieces.replies.len();
        let mut keep = |reply: &Reply<'_>| match (caller, kind, reply) {
            (None, ..) | (_, Split::Pairs, _) => {}
            (_, Split::Sum, Reply::Int(count)) => pieces.numbers.push(*count as u64),
            (Some(caller), ..) => {
                let start = pieces.replies.len();
                encode(reply, caller.protocol, &mut pieces.replies);
                pieces.numbers.push((pieces.replies.len() - start) as u64);
            }
        };
        let mut listener = CallerListener { host, caller };
        if kind == Split::Queued {
            let mut local_args = args.iter_from(1);
            for owner in owners {
                let queued = (usize::from(*owner) == self.id)
                    .then(|| local_args.next())
                    .flatten();
                match queued.and_then(|queued| queued_command(queued, &mut self.spans)) {
                    Some((spec, db, args)) => {
                        keep(&run_queued(&mut context, spec, db, args, &mut listener))
                    }
                    // Each queued command consumes one random number, wherever it runs.
                    None => drop(context.rng.number()),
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
        host.wrote_bytes(self.pieces.replies.len() - before);
    }

    /// Sends the results to the collector, after this shard has run its worklist for the current part.
    pub(super) fn send_pieces(
        &mut self,
        delivery: &Arc<Delivery>,
        plan: &Plan,
        host: &mut impl Host,
    ) {
        let pieces = std::mem::take(&mut self.pieces);
        let woke = pieces.woke.clone();
        let results = Box::new(Results {
            delivery: delivery.clone(),
            part: self.cursor.part,
            ordinal: self.cursor.ordinal,
            from: self.id,
            pieces,
        });
        if plan.collector == self.id {
            self.take_results(*results);
            self.reply_to_splits(host);
        } else {
            host.send(plan.collector, ShardMessage::Results(results));
        }
        for ordinal in woke {
            let id = (delivery.id, ordinal);
            match plan.collector == self.id {
                true => self.release_hold(id, host),
                false => self.seal_hold(id, OnRelease::Notify(plan.collector), host),
            }
        }
    }

    /// Collector: keeps a shard's results until the batch is complete.
    pub(super) fn take_results(&mut self, results: Results) {
        let (delivery, part) = (&results.delivery, results.part);
        if results.from != self.id {
            for ordinal in &results.pieces.woke {
                self.waiting.holds.add((delivery.id, *ordinal));
            }
        }
        let expected = self
            .plan_of(delivery, &delivery.parts[part])
            .with_pieces
            .len();
        let batch = (delivery.id, part);
        let arrived = self
            .results
            .entry(batch)
            .or_insert_with(|| Vec::with_capacity(expected));
        arrived.push(results);
        if arrived.len() == expected {
            self.complete.extend(self.results.remove(&batch));
        }
    }

    /// Collector: replies to the split commands of the complete batches.
    #[inline]
    pub(super) fn reply_to_splits(&mut self, host: &mut impl Host) {
        while let Some(results) = self.complete.pop_front() {
            self.reply_to_batch(&results, host);
        }
    }

    fn reply_to_batch(&mut self, results: &[Results], host: &mut impl Host) {
        let Results {
            delivery,
            part,
            ordinal,
            ..
        } = &results[0];
        let part = &delivery.parts[*part];
        let origin = part.local.as_ref().map_or(0, |local| local.origin);
        let plan = self.plan_of(delivery, part);
        let mut readers = vec![Reader::default(); self.shards];
        let mut refused: Vec<u32> = Vec::new();
        for Results { from, pieces, .. } in results {
            readers[*from] = Reader {
                numbers: &pieces.numbers,
                replies: &pieces.replies,
            };
            refused.extend(&pieces.refused);
        }
        refused.sort_unstable();
        let mut values = Vec::new();
        for split in plan
            .splits
            .iter()
            .filter(|split| refused.binary_search(&split.ordinal).is_err())
        {
            let (caller, bytes) = locate(delivery, part, split.ordinal, split.at);
            let spec = mutation::head(bytes).and_then(|head| by_id(head.id));
            let (caller, spec) = caller
                .zip(spec)
                .expect("planned with a caller and a command");
            let (mut sum, mut ns) = (0, 0);
            values.clear();
            if matches!(split.kind, Split::Values | Split::Queued) {
                let owners = plan.owners(split).iter();
                values.extend(owners.map(|owner| readers[usize::from(*owner)].reply()));
            }
            for shard in split.shards.iter() {
                if split.kind == Split::Sum {
                    sum += readers[shard].number();
                }
                ns += readers[shard].number();
            }
            let mut write = |out: &mut Vec<u8>| match split.kind {
                Split::Pairs => encode(&Reply::Ok, caller.protocol, out),
                Split::Sum => encode(&Reply::Int(sum as i64), caller.protocol, out),
                Split::Values | Split::Queued => {
                    encode_array_header(values.len(), out);
                    out.reserve(values.iter().map(|value| value.len()).sum());
                    values.iter().for_each(|value| out.extend_from_slice(value));
                }
            };
            let id = (delivery.id, ordinal + split.ordinal);
            if self.waiting.holds.has(id) {
                let mut bytes = Vec::new();
                write(&mut bytes);
                self.waiting.holds.add(id);
                let held_reply = HeldReply {
                    origin,
                    caller: *caller,
                    bytes,
                    index: None,
                    holds: Vec::new(),
                };
                self.seal_hold(id, OnRelease::Reply(held_reply), host);
            } else {
                host.reply(origin, caller, &mut write);
            }
            host.ran_split(spec, bytes, Some(caller), ns);
        }
    }
}
