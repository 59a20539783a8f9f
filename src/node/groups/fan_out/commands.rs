//! Builds the reply to each keyspace-wide command from the parts of all groups.

use std::rc::Rc;
use std::time::Duration;

use crate::base::error::ErrorCode;
use crate::base::limits::{
    INFO_KEY_COUNTS_PREFIX_BITS_MAX, INFO_KEY_COUNTS_TIMEOUT_MS, KEYSPACE_WALK_STEP_KEYS_MAX,
};
use crate::base::metrics::KeyspaceInfo;
use crate::base::slot::SlotRange;
use crate::base::slot_set::SlotSet;
use crate::catalog::Feature;
use crate::command::fan_out::{COUNT_ID, FLUSH_ID, RANDOM_KEY_ID, SCAN_ID, take_key_counts};
use crate::command::{decode_queued_command, merge_scan_parts};
use crate::data::keyspace::ScanOrderRange;
use crate::net::resp::{
    Args, Error, Failure, Protocol, Reply, encode, encode_array_header, encode_bulk, parse_int,
};
use crate::node::groups::calls::Forwarding;
use crate::node::groups::local_node::LocalNode;
use crate::node::groups::transactions::Transactions;
use crate::rt::net;

use super::{FanOut, Part};

/// The result of one step of a scan.
struct ScanStep {
    parts: Vec<Part>,
    /// The lowest cursor that any shard has reached; 0 if all are at their end.
    next_cursor: u64,
}

impl ScanStep {
    fn new(parts: Vec<Part>) -> ScanStep {
        let next_cursor = merge_scan_parts(shards(&parts)).0;
        ScanStep { parts, next_cursor }
    }

    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        merge_scan_parts(shards(&self.parts)).1
    }

    fn encode_keys(&self, out: &mut Vec<u8>) {
        encode_array_header(self.keys().count(), out);
        self.keys().for_each(|key| encode_bulk(key, out));
    }
}

fn shards(parts: &[Part]) -> impl Iterator<Item = (u64, &[u8])> + Clone {
    let shards = parts.iter().flat_map(|part| &part.shards);
    shards.map(|(number, string)| (*number, &string[..]))
}

impl FanOut {
    /// Runs a client's command, which is encoded as a mutation. Returns the encoded reply.
    pub(super) async fn run(
        &mut self,
        transactions: &Rc<Transactions>,
        command: &[u8],
        protocol: Protocol,
    ) -> Result<Vec<u8>, Failure> {
        let (mut spans, mut out, all) = (Vec::new(), Vec::new(), SlotSet::all());
        let (spec, db, args) = decode_queued_command(command, &mut spans).ok_or(Error::SYNTAX)?;
        self.db = db;
        let is_one_instant = self.forwarding.node.catalog().supports(Feature::OneInstant);
        let reply = match spec.name {
            "scan" => {
                let step = self.scan(&all, &Vec::from_iter(args.iter_from(1))).await?;
                encode_array_header(2, &mut out);
                encode_bulk(step.next_cursor.to_string().as_bytes(), &mut out);
                step.encode_keys(&mut out);
                return Ok(out);
            }
            "keys" => {
                let count = i64::MAX.to_string();
                let arguments = [b"0", &b"MATCH"[..], args.get(1), b"COUNT", count.as_bytes()];
                let keys = async |fan_out: &mut FanOut| fan_out.keys(&arguments[1..]).await;
                let step = match is_one_instant {
                    true => ScanStep::new(self.at_one_instant(transactions, keys).await?),
                    false => self.scan(&all, &arguments).await?,
                };
                step.encode_keys(&mut out);
                return Ok(out);
            }
            "dbsize" if is_one_instant => {
                let size = async |fan_out: &mut FanOut| fan_out.size().await;
                Reply::Int(self.at_one_instant(transactions, size).await? as i64)
            }
            "dbsize" => {
                let counts = self.count_keys(u8::MAX).await?;
                Reply::Int(
                    counts
                        .get(usize::from(db))
                        .map_or(0, |info| info.keys as i64),
                )
            }
            "randomkey" => {
                let pick = async |fan_out: &mut FanOut| {
                    let parts = fan_out.cover(&all, RANDOM_KEY_ID, &[]).await?;
                    Ok((pick_by_weight(&parts), fan_out.size().await?.1))
                };
                match pick_by_weight(&self.cover(&all, RANDOM_KEY_ID, &[]).await?) {
                    // The groups may have been empty at different times.
                    Reply::Null if is_one_instant => {
                        self.at_one_instant(transactions, pick).await?
                    }
                    reply => reply,
                }
            }
            "flushall" | "flushdb" => self.flush(command).await?,
            "cluster|countkeysinslot" | "cluster|getkeysinslot" => self.keys_in_slot(args).await?,
            name => unreachable!("{name} does not cover all slots"),
        };
        encode(&reply, protocol, &mut out);
        Ok(out)
    }

    async fn scan(&mut self, slots: &SlotSet, arguments: &[&[u8]]) -> Result<ScanStep, Failure> {
        self.cover(slots, SCAN_ID, arguments)
            .await
            .map(ScanStep::new)
    }

    async fn flush(&mut self, command: &[u8]) -> Result<Reply<'static>, Failure> {
        // With a group down, fail before any other has been flushed.
        let all = SlotSet::all();
        self.scan(&all, &[b"0", b"COUNT", b"1"]).await?;
        match self.cover(&all, FLUSH_ID, &[command]).await {
            Ok(_) => Ok(Reply::Ok),
            Err(error) if self.remaining == all && !error.is_uncertain() => Err(error),
            Err(reason) => Err(ErrorCode::Uncertain
                .with(format!(
                    "slots {} may not have been flushed, so repeat the command ({reason})",
                    self.remaining
                ))
                .into()),
        }
    }

    /// `CLUSTER COUNTKEYSINSLOT slot` or `CLUSTER GETKEYSINSLOT slot count`, with valid arguments.
    async fn keys_in_slot(&mut self, args: Args<'_>) -> Result<Reply<'static>, Failure> {
        let start = parse_int(args.get(2)).ok_or(Error::NOT_INTEGER)? as u16;
        let slot = SlotSet::from(SlotRange {
            start,
            end: start + 1,
        });
        let keys_max = args
            .try_get(3)
            .and_then(parse_int)
            .map(|count| count as usize);
        let step_keys = KEYSPACE_WALK_STEP_KEYS_MAX.to_string();
        let (mut cursor, mut keys, mut count) = (0, Vec::new(), 0);
        loop {
            let text = cursor.to_string();
            let step = self
                .scan(&slot, &[text.as_bytes(), b"COUNT", step_keys.as_bytes()])
                .await?;
            count += step.keys().count();
            let missing = keys_max.map_or(0, |keys_max| keys_max - keys.len());
            keys.extend(step.keys().take(missing).map(<[u8]>::to_vec));
            cursor = step.next_cursor;
            if cursor == 0 || keys_max == Some(keys.len()) {
                return Ok(keys_max.map_or(Reply::count(count), |_| Reply::bulks(keys)));
            }
        }
    }

    /// Counts the keys of each database. A group that also stores keys of other groups is counted in slices.
    ///
    /// # Errors
    /// As [`FanOut::cover`], or the slices would need prefixes longer than `prefix_bits_max`.
    async fn count_keys(&mut self, prefix_bits_max: u8) -> Result<Vec<KeyspaceInfo>, Failure> {
        let mut sums = Vec::new();
        for part in self
            .count_slice(&SlotSet::all(), ScanOrderRange::ALL)
            .await?
        {
            let slots = part.covered.clone();
            let mut prefix_bits = add_counts(&[part], &mut sums);
            let mut next = (prefix_bits > 0).then_some(0);
            while let Some(start) = next {
                if prefix_bits > prefix_bits_max {
                    return Err(ErrorCode::TryAgain
                        .with(format!(
                            "a split or move makes slots {slots} slow to count: use INFO keyspace"
                        ))
                        .into());
                }
                let slice = ScanOrderRange::starting_at(start, prefix_bits);
                match add_counts(&self.count_slice(&slots, slice).await?, &mut sums) {
                    0 => next = slice.end(),
                    needed => prefix_bits = needed,
                }
            }
        }
        Ok(sums)
    }

    async fn count_slice(
        &mut self,
        slots: &SlotSet,
        slice: ScanOrderRange,
    ) -> Result<Vec<Part>, Failure> {
        let slice = slice.to_u64().to_string();
        self.cover(slots, COUNT_ID, &[slice.as_bytes()]).await
    }
}

/// Adds the replies to `__count` to `sums`, and returns 0. If a shard needs a smaller slice, adds nothing and returns the
/// length of its prefix.
fn add_counts(parts: &[Part], sums: &mut Vec<KeyspaceInfo>) -> u8 {
    let prefix_bits = shards(parts).map(|(bits, _)| bits as u8).max().unwrap_or(0);
    for (_, mut counts) in shards(parts).filter(|_| prefix_bits == 0) {
        while let Some(info) = take_key_counts(&mut counts) {
            info.add_to(sums);
        }
    }
    prefix_bits
}

fn pick_by_weight(parts: &[Part]) -> Reply<'static> {
    let total: u64 = shards(parts).map(|(weight, _)| weight).sum();
    let mut sample = rand::random::<u64>() % total.max(1);
    for (weight, key) in shards(parts) {
        match sample.checked_sub(weight) {
            Some(rest) => sample = rest,
            None => return Reply::bulk_owned(key.to_vec()),
        }
    }
    Reply::Null
}

/// Counts the keys of each database in all groups, for `INFO`. Unless `may_wait` is set, it gives up rather than wait
/// for a quorum or visit many keys.
///
/// # Errors
/// Some slots could not be counted.
pub async fn count_keys(
    forwarding: &Rc<Forwarding>,
    may_wait: bool,
) -> Result<Vec<KeyspaceInfo>, Failure> {
    let mut fan_out = FanOut::new(forwarding);
    if may_wait {
        return fan_out.count_keys(u8::MAX).await;
    }
    if let Some(group) = group_without_leader(&forwarding.node) {
        return Err(ErrorCode::ClusterDown
            .with(format!("no leader is known for group {group}"))
            .into());
    }
    let timeout = Duration::from_millis(INFO_KEY_COUNTS_TIMEOUT_MS);
    let counts =
        net::with_timeout(timeout, fan_out.count_keys(INFO_KEY_COUNTS_PREFIX_BITS_MAX)).await;
    counts.unwrap_or_else(|| {
        Err(ErrorCode::TryAgain
            .with("a group is slow to respond: use INFO keyspace")
            .into())
    })
}

/// A group that has slots, but no known leader.
fn group_without_leader(node: &LocalNode) -> Option<u16> {
    let map = node.map();
    map.ids()
        .find(|id| node.leader_of(*id).is_none() && !map.routed_slots(*id).is_empty())
}
