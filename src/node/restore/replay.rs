//! Applies a base and entries to shards, each on a thread of its own.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam::channel::{Receiver, Sender, unbounded};

use crate::base::error::Fatal;
use crate::base::layout::Layout;
use crate::base::limits::{ARCHIVE_BLOCK_BYTES, RESTORE_QUEUE_BLOCKS};
use crate::base::metrics::Timing;
use crate::base::slot::{shard_of, slot_of};
use crate::catalog::Catalog;
use crate::command::{Listener, Spec};
use crate::data::keyspace::{Keyspace, ScanOrderRange};
use crate::data::value::chunk::{ChunkReader, Record, start_chunk};
use crate::data::value::{DeserializeError, Digest};
use crate::net::resp::{Args, Reply};
use crate::node::cluster::digests::{DigestSample, Mark, OwnSamples};
use crate::node::order::entry;
use crate::rt;
use crate::shard::{
    Caller, DeliveredBatch, Delivery, Host, PlanOptions, Router, RouterLinks, Shard, ShardMessage,
    WaiterId,
};

use super::entries::ArchivedEntry;

const PANIC_ERROR: &str = "a shard has panicked";

/// A shard acknowledges each chunk and each list of deliveries, which are the *blocks*. That bounds its queue.
enum Input {
    Chunk(Vec<u8>),
    Deliveries(Vec<Arc<Delivery>>),
    Message(ShardMessage),
    End,
}

/// The id of a shard that has finished a block, or why one has failed.
type Acknowledgement = Result<usize, String>;

/// A group's state at its cut.
pub struct GroupState {
    pub keyspaces: Vec<Keyspace>,
    pub catalog: Arc<Catalog>,
    /// The first digest of the replay that differs from the logged one.
    pub mark: Option<Mark>,
}

pub struct Replay {
    inputs: Vec<Sender<Input>>,
    acknowledgements: Receiver<Acknowledgement>,
    threads: Vec<JoinHandle<(Keyspace, Arc<Catalog>)>>,
    /// By shard.
    blocks_in_flight: Vec<u64>,
    next_block: Vec<Vec<Arc<Delivery>>>,
    next_block_bytes: usize,
    router: Router,
    shard_digests: Receiver<DigestSample>,
    samples: OwnSamples,
    last_delivery_id: u64,
    /// The shard of the large value whose parts are arriving.
    large_value_shard: usize,
}

impl Replay {
    pub fn start(shards: usize, hash_seed: u64) -> Result<Replay, String> {
        let (inputs, receivers): (Vec<_>, Vec<_>) = (0..shards).map(|_| unbounded()).unzip();
        let (acknowledge, acknowledgements) = unbounded();
        let (report_digest, shard_digests) = unbounded();
        let mut replay = Replay {
            inputs,
            acknowledgements,
            threads: Vec::new(),
            blocks_in_flight: vec![0; shards],
            next_block: vec![Vec::new(); shards],
            next_block_bytes: 0,
            router: Router::new(shards, RouterLinks::new(shards)),
            shard_digests,
            samples: OwnSamples::new(shards, None),
            last_delivery_id: 0,
            large_value_shard: 0,
        };
        for (id, inputs) in receivers.into_iter().enumerate() {
            let mut host = ReplayHost {
                shards: replay.inputs.clone(),
                acknowledge: acknowledge.clone(),
                report_digest: report_digest.clone(),
            };
            let run = move || {
                let mut shard = Shard::new(id, shards, hash_seed);
                let result = catch_unwind(AssertUnwindSafe(|| host.run(&mut shard, &inputs)));
                let result = result.unwrap_or_else(|panic| match panic.downcast::<Fatal>() {
                    Ok(fatal) => Err(fatal.to_string()),
                    Err(_) => Err(PANIC_ERROR.into()),
                });
                if let Err(reason) = result {
                    drop(host.acknowledge.send(Err(reason)));
                }
                (shard.keyspace_mut().take(), shard.catalog().clone())
            };
            let thread = rt::spawn_thread(&format!("shard-{id}"), run);
            replay
                .threads
                .push(thread.map_err(|error| format!("cannot start a shard: {error}"))?);
        }
        Ok(replay)
    }

    pub fn load_chunk(&mut self, chunk: &[u8]) -> Result<(), String> {
        let parts = self
            .split_by_shard(chunk)
            .map_err(|error| format!("invalid chunk in the base: {}", error.0))?;
        self.send_block(parts.into_iter().map(Input::Chunk))
    }

    fn split_by_shard(&mut self, chunk: &[u8]) -> Result<Vec<Vec<u8>>, DeserializeError> {
        let shards = self.inputs.len();
        let (mut parts, mut reader) = (vec![Vec::new(); shards], ChunkReader::new(chunk)?);
        parts.iter_mut().for_each(start_chunk);
        let owner = |key| shard_of(slot_of(key), shards);
        while let Some((record, bytes)) = reader.next_record()? {
            if let Record::ValueStart(start) = record {
                self.large_value_shard = owner(start.head.key);
            }
            match record {
                Record::Entry(entry) => parts[owner(entry.key)].extend_from_slice(bytes),
                Record::DeletedKeys(list) => {
                    parts[shard_of(list.slot, shards)].extend_from_slice(bytes)
                }
                Record::UnconfirmedPop(pop) => parts[owner(pop.key)].extend_from_slice(bytes),
                Record::ValueStart(_) | Record::ValuePart(_) | Record::ValueEnd { .. } => {
                    parts[self.large_value_shard].extend_from_slice(bytes);
                }
                _ => parts
                    .iter_mut()
                    .for_each(|part| part.extend_from_slice(bytes)),
            }
        }
        Ok(parts)
    }

    pub fn apply(&mut self, entry: ArchivedEntry) -> Result<(), String> {
        self.samples
            .add_logged_digests(&entry.payload[entry.logged_digests]);
        self.last_delivery_id += 1;
        self.next_block_bytes += entry.payload.len() + size_of::<Delivery>();
        let delivery = Arc::new(Delivery {
            id: self.last_delivery_id,
            index: entry.index,
            now_ms: entry.time_ms,
            seed: entry::time_and_seed(&entry.payload).1,
            payload: entry.payload,
            batches: entry
                .batches
                .into_iter()
                .map(|commands| DeliveredBatch::new(commands, None))
                .collect(),
            snapshot_sink: None,
            digest: entry.digest_request,
            snapshot_to_install: None,
        });
        let options = PlanOptions {
            layout: Layout::new(self.inputs.len(), false),
            keeps_change_order: false,
            orders_custom_commands: false,
        };
        for shard in self.router.publish(&delivery, options).all().iter() {
            self.next_block[shard].push(delivery.clone());
        }
        if self.next_block_bytes >= ARCHIVE_BLOCK_BYTES {
            self.send_deliveries()
        } else {
            Ok(())
        }
    }

    fn send_deliveries(&mut self) -> Result<(), String> {
        self.next_block_bytes = 0;
        let block = std::mem::replace(&mut self.next_block, vec![Vec::new(); self.inputs.len()]);
        self.send_block(block.into_iter().map(Input::Deliveries))
    }

    fn send_block(&mut self, by_shard: impl Iterator<Item = Input>) -> Result<(), String> {
        for (shard, input) in by_shard.enumerate() {
            self.blocks_in_flight[shard] += 1;
            // A shard that has ended has sent its reason.
            drop(self.inputs[shard].send(input));
        }
        self.wait_for_shards(RESTORE_QUEUE_BLOCKS)
    }

    fn wait_for_shards(&mut self, blocks_max: u64) -> Result<(), String> {
        while self
            .blocks_in_flight
            .iter()
            .any(|blocks| *blocks > blocks_max)
        {
            self.blocks_in_flight[self.acknowledgements.recv().map_err(|_| PANIC_ERROR)??] -= 1;
        }
        for part in self.shard_digests.try_iter() {
            self.samples.add_shard_digest(part, 0);
        }
        Ok(())
    }

    pub fn finish(mut self) -> Result<GroupState, String> {
        self.send_deliveries()?;
        self.wait_for_shards(0)?;
        let (threads, failures) = (
            std::mem::take(&mut self.threads),
            self.acknowledgements.clone(),
        );
        let mark = self.samples.mark();
        drop(self);
        let ended = threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| PANIC_ERROR));
        let (keyspaces, mut catalogs): (Vec<_>, Vec<_>) = ended.collect::<Result<_, _>>()?;
        failures
            .try_iter()
            .try_for_each(|failure| failure.map(drop))?;
        Ok(GroupState {
            keyspaces,
            catalog: catalogs.swap_remove(0),
            mark,
        })
    }
}

impl Drop for Replay {
    fn drop(&mut self) {
        self.inputs
            .iter()
            .for_each(|shard| drop(shard.send(Input::End)));
    }
}

/// A host without clients.
struct ReplayHost {
    shards: Vec<Sender<Input>>,
    acknowledge: Sender<Acknowledgement>,
    report_digest: Sender<DigestSample>,
}

impl ReplayHost {
    fn run(&mut self, shard: &mut Shard, inputs: &Receiver<Input>) -> Result<(), String> {
        // The number of deliveries up to the end of each unfinished block.
        let (mut block_ends, mut delivered) = (VecDeque::new(), 0);
        loop {
            match inputs.recv().unwrap_or(Input::End) {
                Input::Chunk(chunk) => {
                    shard
                        .install_chunk(&chunk)
                        .map_err(|reason| format!("cannot load the base: {reason}"))?;
                    block_ends.push_back(delivered);
                }
                Input::Deliveries(deliveries) => {
                    delivered += deliveries.len();
                    deliveries
                        .into_iter()
                        .for_each(|delivery| shard.deliver(delivery));
                    block_ends.push_back(delivered);
                }
                Input::Message(message) => shard.receive(message),
                // A shard returns its loans before it acknowledges the block.
                Input::End if shard.can_read_any_key() => return Ok(()),
                Input::End => return Err("a shard has ended with lent keys: this is a bug".into()),
            }
            shard.resume(0, self);
            if let Some(reason) = shard.fatal_error() {
                return Err(format!("entry {}: {reason}", shard.catalog_log_index()));
            }
            while block_ends
                .front()
                .is_some_and(|end| end + shard.backlog() <= delivered)
            {
                block_ends.pop_front();
                shard.keyspace_mut().trim_side_structures();
                drop(self.acknowledge.send(Ok(shard.id())));
            }
        }
    }
}

impl Listener for ReplayHost {}

impl Host for ReplayHost {
    fn send(&mut self, shard: usize, message: ShardMessage) {
        drop(self.shards[shard].send(Input::Message(message)));
    }

    fn should_yield(&self) -> bool {
        false
    }

    fn start_timing(&mut self, _: &Spec, _: Args<'_>) -> Timing {
        Timing::NONE
    }

    fn on_blocked(&mut self, _: usize, _: &Caller, _: WaiterId, _: bool) -> bool {
        false
    }

    fn reply(&mut self, _: usize, _: &Caller, _: &mut dyn FnMut(&mut Vec<u8>)) {}

    fn report_digest(&mut self, index: u64, slice: ScanOrderRange, digest: Digest, _: u64) {
        let _ = self.report_digest.send(DigestSample {
            index,
            slice,
            digest,
        });
    }

    fn record_command(
        &mut self,
        _: &Spec,
        _: Args<'_>,
        _: Option<&Caller>,
        _: Timing,
        _: &Reply<'_>,
    ) {
    }

    fn on_waiter_served(&mut self, _: usize, _: &Caller, _: u64) {}

    fn on_unblock_result(&mut self, _: (usize, u64), _: bool) {}
}
