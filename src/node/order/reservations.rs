//! Reserves the memory that admitted requests will allocate when they are applied.
//!
//! A request is checked against `maxmemory` before it enters the log, and allocates only once it has committed. Without
//! reservations, any number of small requests for large values would pass in between.
//!
//! Invariants
//! - A reservation only delays other such requests. The leader's verdict alone refuses a write (`core/oom.rs`).
//! - A request is admitted while this node's reservations are within its share of the free memory, so only the last
//!   one of each node exceeds the limit, as far as the estimates hold.
//! - This node's clients and the calls that it serves may each have one reservation whatever the others hold. Otherwise
//!   the clients, who ask more often, would take all the room.
//! - A reservation ends with its request's reply, or with its client.
//! - Only a node that holds a request's keys estimates it. For a request from another group, that is the leader that
//!   serves it (`groups/reserve.rs`).
//! - No request waits for a usage that does not fall: after `RESERVATION_SETTLE_MS`, that usage counts as the limit.
//!
//! The estimates miss a script that allocates more than it used to and, on a follower, the values that were written
//! through other nodes within the last `RESERVATION_LAG_MS_MAX`.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::clock;
use crate::base::limits::{
    BLOOM_RESERVED_BYTES_PER_ITEM, JSON_DOCUMENT_BYTES_MAX, LARGE_ENTRY_BYTES_MIN,
    RESERVATION_BYTES_MIN, RESERVATION_KEYS_MAX, RESERVATION_LAG_MS_MAX, RESERVATION_SETTLE_MS,
    RESERVATION_SLACK_DIVISOR, RESERVATION_WORST_CASE_DIVISOR,
};
use crate::base::sync::Mutex;
use crate::catalog::Catalog;
use crate::client::Clients;
use crate::command::{Growth, ScriptId, Spec, decode_queued_command, names_unknown_script};
use crate::data::keyspace::{Keyspace, large_entry_bytes, size_hint};
use crate::net::resp::Args;

use super::memory_usage::MemoryUsage;
use super::script_growth::ScriptGrowth;

/// What a node's cores share.
pub struct SharedReservations {
    ledger: Mutex<Ledger>,
    /// The sum of the falls in usage that were seen between reserved requests.
    freed_bytes: AtomicU64,
    /// For each core, a bound on the size of its shard's values.
    value_bytes_max: Vec<AtomicUsize>,
    /// The hash seed of the shards' keyspaces.
    hash_seed: AtomicU64,
    /// On a follower: about the timestamp of the last entry that the shards have been sent.
    sent_ms: AtomicU64,
    /// For each core, the last `sent_ms` that it has caught up with. Its size hints are at least that recent.
    applied_ms: Vec<AtomicU64>,
    pub script_growth: ScriptGrowth,
}

impl SharedReservations {
    pub fn new(cores: usize) -> Arc<SharedReservations> {
        Arc::new(SharedReservations {
            ledger: Mutex::default(),
            freed_bytes: AtomicU64::new(0),
            value_bytes_max: (0..cores).map(|_| AtomicUsize::new(0)).collect(),
            hash_seed: AtomicU64::new(0),
            sent_ms: AtomicU64::new(0),
            applied_ms: (0..cores).map(|_| AtomicU64::new(0)).collect(),
            script_growth: ScriptGrowth::default(),
        })
    }
}

/// The memory of this node's group.
#[derive(Clone, Copy)]
pub struct Room {
    pub used_bytes: u64,
    pub limit_bytes: u64,
    /// Each admits requests, and sees those of the others only once they are applied.
    pub other_members: u64,
}

/// What the estimates need to know of this node.
pub struct Outlook<'a> {
    pub catalog: &'a Catalog,
    pub memory: &'a MemoryUsage,
    pub limit_bytes: u64,
    /// The leader's verdict. A script is then refused as soon as it needs memory.
    pub is_memory_full: bool,
    /// On a follower, whose values may be outdated: the Unix time.
    pub follower_now_ms: Option<u64>,
}

/// Whose requests a [`Reservations`] admits.
#[derive(Clone, Copy)]
pub enum Requester {
    Clients,
    OtherGroups,
}

#[derive(Default)]
struct Ledger {
    /// By [`Requester`].
    reserved_bytes: [u64; 2],
    /// The lowest usage since reservations resumed after a pause.
    baseline_bytes: u64,
    /// When the last reservation ended, on the monotonic clock.
    released_ms: Option<u64>,
    /// The highest usage at the end of a reservation, less the falls that have been counted since.
    peak_bytes: u64,
}

impl Ledger {
    /// Reserves `bytes`, unless the request must wait. The first `leading_bytes` of them must fit.
    fn reserve(
        &mut self,
        (requester, bytes): (Requester, u64),
        leading_bytes: u64,
        room: Room,
        now_ms: u64,
    ) -> bool {
        let Room {
            used_bytes,
            limit_bytes,
            other_members,
        } = room;
        // Until then, the verdict or the eviction that the last request has caused may still be on its way.
        let is_settled = |released_ms| now_ms >= released_ms + RESERVATION_SETTLE_MS;
        let total_bytes: u64 = self.reserved_bytes.iter().sum();
        let is_idle = total_bytes == 0 && self.released_ms.is_none_or(is_settled);
        if is_idle || used_bytes < self.baseline_bytes {
            self.baseline_bytes = used_bytes;
        }
        let ceiling_bytes = limit_bytes
            .max(self.baseline_bytes)
            .saturating_add(limit_bytes / RESERVATION_SLACK_DIVISOR);
        let own_bytes = &mut self.reserved_bytes[requester as usize];
        let counted_bytes = match (*own_bytes, leading_bytes) {
            (0, 0) => 0,
            _ => total_bytes.saturating_add(leading_bytes),
        };
        let reserved_by_all = counted_bytes.saturating_mul(1 + other_members);
        let has_room = used_bytes.saturating_add(reserved_by_all) <= ceiling_bytes;
        if has_room {
            *own_bytes += bytes;
        }
        has_room
    }

    fn release(&mut self, (requester, bytes): (Requester, u64), now_ms: u64) {
        self.reserved_bytes[requester as usize] -= bytes;
        self.released_ms = Some(now_ms);
    }
}

/// What one request may allocate, or several that are admitted together.
#[derive(Default)]
pub struct Demand {
    /// What the requests before the current one need.
    earlier_bytes: usize,
    /// What the current one needs.
    bytes: usize,
    /// The part of the total before the last request that needs any. Only that request may exceed the limit.
    leading_bytes: usize,
    /// The hash of each key that it extends, with the new size.
    sizes: HashMap<u64, usize>,
    size_max: usize,
    /// The hashes of the keys for whose imminent layer it reserves.
    layers: HashSet<u64>,
    /// The scripts in it that have not run on this node.
    first_runs: Vec<ScriptId>,
}

impl Demand {
    pub fn is_empty(&self) -> bool {
        self.total_bytes() == 0
    }

    fn total_bytes(&self) -> usize {
        self.earlier_bytes.saturating_add(self.bytes)
    }

    /// Ends one of several requests. Returns whether that one needs memory.
    pub fn end_request(&mut self) -> bool {
        let needs_memory = self.bytes > 0;
        if needs_memory {
            self.leading_bytes = self.earlier_bytes;
            (self.earlier_bytes, self.bytes) = (self.total_bytes(), 0);
        }
        needs_memory
    }
}

/// Memory that is reserved until [`Reservations::release`].
#[must_use]
pub struct Reservation {
    bytes: u64,
    layers: HashSet<u64>,
    first_runs: Vec<ScriptId>,
}

/// The reservation of the request whose reply has sequence number `seq`.
struct ClientReservation {
    client_id: u64,
    seq: u32,
    reservation: Reservation,
}

impl ClientReservation {
    fn is_answered(&self, clients: &mut impl Clients) -> bool {
        // A request that was refused at once has left its `seq` to the next, which may block forever.
        let client = clients.client(self.client_id);
        client.is_none_or(|one| !one.is_reply_pending(self.seq) || one.is_blocked())
    }
}

/// The reservations of one core's clients, or of the calls that a leader serves.
pub struct Reservations {
    shared: Arc<SharedReservations>,
    requester: Requester,
    /// Oldest first, which is about the order of the replies.
    of_clients: VecDeque<ClientReservation>,
    /// The reservations that have not ended.
    held_count: usize,
    /// The sizes that were reserved for keys in this tick, by hash. Writes within them need no reservation, or every
    /// `SETBIT` on a large bitmap would reserve all of it.
    recent_sizes: HashMap<u64, usize>,
    /// The highest usage after a reserved request in this tick. If the usage has fallen since, a key may be gone.
    recent_peak_bytes: u64,
    /// The shared `freed_bytes` at the start of this tick. It shows a fall that other requests have since filled.
    freed_before_tick_bytes: u64,
    /// The largest size that a request with a reservation may create, which a later one may copy.
    held_size_max: usize,
    /// The `layers` of the reservations that have not ended.
    held_layers: HashSet<u64>,
}

impl Reservations {
    pub fn new(shared: Arc<SharedReservations>, requester: Requester) -> Reservations {
        Reservations {
            shared,
            requester,
            of_clients: VecDeque::new(),
            held_count: 0,
            recent_sizes: HashMap::new(),
            recent_peak_bytes: 0,
            freed_before_tick_bytes: 0,
            held_size_max: 0,
            held_layers: HashSet::new(),
        }
    }

    /// Adds a command in database `db` to a request's demand.
    pub fn add_command(
        &self,
        demand: &mut Demand,
        (spec, db, args): (&Spec, u8, Args<'_>),
        outlook: &Outlook<'_>,
    ) {
        let is_behind = |now_ms: u64| {
            let mut cores = self.shared.applied_ms.iter();
            cores.any(|applied_ms| now_ms > applied_ms.load(Acquire) + RESERVATION_LAG_MS_MAX)
        };
        match Growth::of(spec, args, outlook.catalog) {
            None => {}
            // A script that will be refused needs nothing, and must not count as a small one afterwards.
            Some(Growth::Script(script))
                if outlook.is_memory_full
                    || self.shared.script_growth.estimate_bytes(script).is_none()
                        && names_unknown_script(outlook.catalog, spec, args) => {}
            Some(growth) => {
                let key = (db, args.try_get(1).unwrap_or_default());
                let memory = (|| outlook.memory.bytes(), outlook.limit_bytes);
                self.add_to(demand, growth, key, memory, || {
                    self.largest_key_bytes(spec, args)
                });
                // Such requests run alone until every shard has caught up.
                if growth.depends_on_values() && outlook.follower_now_ms.is_some_and(is_behind) {
                    demand.bytes = usize::MAX;
                }
            }
        }
    }

    /// Adds the encoded commands of a transaction to its demand.
    pub fn add_transaction<'a>(
        &self,
        demand: &mut Demand,
        commands: impl Iterator<Item = &'a [u8]>,
        outlook: &Outlook<'_>,
    ) {
        let mut spans = Vec::new();
        for queued in commands.filter(|queued| Growth::may_be_in(queued)) {
            if let Some(command) = decode_queued_command(queued, &mut spans) {
                self.add_command(demand, command, outlook);
            }
        }
    }

    /// A bound on the values at a command's keys; `None` if they are all small.
    fn largest_key_bytes(&self, spec: &Spec, args: Args<'_>) -> Option<usize> {
        let (seed, mut bytes) = (self.shared.hash_seed.load(Relaxed), None);
        spec.for_each_key(args, |at| {
            bytes = bytes.max(large_entry_bytes(seed, args.get(at)))
        });
        bytes
    }

    /// Adds the estimate for `growth`. `key` is the command's first argument.
    fn add_to(
        &self,
        demand: &mut Demand,
        growth: Growth,
        (db, key): (u8, &[u8]),
        (used_bytes, limit_bytes): (impl FnOnce() -> u64, u64),
        largest_key_bytes: impl FnOnce() -> Option<usize>,
    ) {
        let pending_bytes = self.held_size_max.max(demand.size_max);
        let worst_case_min = (limit_bytes / RESERVATION_WORST_CASE_DIVISOR) as usize;
        let unless_small = |bytes| if bytes < worst_case_min { 0 } else { bytes };
        let bytes = match growth {
            Growth::Copies(count) => {
                let stored = self.shared.value_bytes_max.iter();
                let stored_max = stored.fold(0, |max, one| max.max(one.load(Relaxed)));
                let large_bytes = largest_key_bytes().map_or(0, |bytes| bytes.min(stored_max));
                demand.size_max = demand.size_max.max(large_bytes);
                // A pipelined write may add a layer to the copy of a filter, which has no hint yet.
                let layer_bytes = size_hint(key).unwrap_or(0);
                count
                    .saturating_mul(large_bytes.max(pending_bytes))
                    .max(unless_small(count * stored_max.min(LARGE_ENTRY_BYTES_MIN)))
                    .saturating_add(layer_bytes)
            }
            Growth::Script(script) => {
                let estimate = self.shared.script_growth.estimate_bytes(script);
                demand
                    .first_runs
                    .extend(estimate.is_none().then_some(script));
                estimate.unwrap_or(usize::MAX)
            }
            Growth::To(size) => self.bytes_to_extend(demand, size, (db, key), used_bytes),
            Growth::Filter { new_bytes, items } => {
                self.bytes_for_layer(demand, key)
                    + unless_small(items * BLOOM_RESERVED_BYTES_PER_ITEM as usize)
                    + self.bytes_to_extend(demand, new_bytes, (db, key), used_bytes)
            }
            Growth::Json {
                once,
                per_match,
                document_bytes,
            } => {
                demand.size_max = demand.size_max.max(once);
                // A value takes at least a byte.
                let matches_max = document_bytes.max(pending_bytes);
                once + unless_small(
                    JSON_DOCUMENT_BYTES_MAX.min(per_match.saturating_mul(matches_max)),
                )
            }
        };
        if bytes >= RESERVATION_BYTES_MIN {
            demand.bytes = demand.bytes.saturating_add(bytes);
        }
    }

    /// The size of the filter's imminent layer, unless a request in flight has reserved it.
    fn bytes_for_layer(&self, demand: &mut Demand, key: &[u8]) -> usize {
        let Some(bytes) = size_hint(key).filter(|bytes| *bytes >= RESERVATION_BYTES_MIN) else {
            return 0;
        };
        let hash = xxh3_64(key);
        let is_new = !self.held_layers.contains(&hash) && demand.layers.insert(hash);
        if is_new { bytes } else { 0 }
    }

    /// What it takes to extend a key to `size`, beyond the size that was recently reserved for it.
    fn bytes_to_extend(
        &self,
        demand: &mut Demand,
        size: usize,
        (db, key): (u8, &[u8]),
        used_bytes: impl FnOnce() -> u64,
    ) -> usize {
        if size < RESERVATION_BYTES_MIN {
            return 0;
        }
        let hash = xxh3_64_with_seed(key, db.into());
        let freed_bytes = self.recent_peak_bytes.saturating_sub(used_bytes())
            + (self.shared.freed_bytes.load(Relaxed) - self.freed_before_tick_bytes);
        let recent = self.recent_sizes.get(&hash);
        let recent = recent.filter(|size| freed_bytes < **size as u64 / 2);
        let known = demand.sizes.get(&hash).or(recent);
        let bytes = size.saturating_sub(known.copied().unwrap_or(0));
        if bytes >= RESERVATION_BYTES_MIN {
            demand.sizes.insert(hash, size);
            demand.size_max = demand.size_max.max(size);
        }
        bytes
    }

    /// Returns `None` if the requests must wait, or need too much to be admitted together.
    pub fn reserve(&mut self, demand: Demand, room: Room, now_ms: u64) -> Option<Reservation> {
        // More than the limit would delay no further request.
        let bytes = (demand.total_bytes() as u64).min(room.limit_bytes.saturating_mul(2));
        let mut ledger = self.shared.ledger.lock();
        let freed_bytes = ledger.peak_bytes.saturating_sub(room.used_bytes);
        ledger.peak_bytes -= freed_bytes;
        self.shared.freed_bytes.fetch_add(freed_bytes, Relaxed);
        let leading_bytes = demand.leading_bytes as u64;
        if !ledger.reserve((self.requester, bytes), leading_bytes, room, now_ms) {
            return None;
        }
        drop(ledger);
        self.held_count += 1;
        self.held_size_max = self.held_size_max.max(demand.size_max);
        self.held_layers.extend(&demand.layers);
        if self.recent_sizes.len() < RESERVATION_KEYS_MAX {
            self.recent_sizes.extend(demand.sizes);
        }
        Some(Reservation {
            bytes,
            layers: demand.layers,
            first_runs: demand.first_runs,
        })
    }

    /// Ends a reservation whose requests have run, or will not. `used_bytes` is the usage now.
    pub fn release(&mut self, reservation: Reservation, used_bytes: u64) {
        for script in reservation.first_runs {
            self.shared.script_growth.settle(script);
        }
        for hash in &reservation.layers {
            self.held_layers.remove(hash);
        }
        let mut ledger = self.shared.ledger.lock();
        ledger.release((self.requester, reservation.bytes), clock::monotonic_ms());
        ledger.peak_bytes = ledger.peak_bytes.max(used_bytes);
        self.recent_peak_bytes = self.recent_peak_bytes.max(used_bytes);
        self.held_count -= 1;
        if self.held_count == 0 {
            self.held_size_max = 0;
        }
    }

    /// Keeps a reservation until a client has its reply `seq`.
    pub fn hold_until_reply(&mut self, reservation: Reservation, client_id: u64, seq: u32) {
        self.of_clients.push_back(ClientReservation {
            client_id,
            seq,
            reservation,
        });
    }

    /// Ends the reservations of the clients that have their replies.
    #[inline]
    pub fn release_answered(&mut self, clients: &mut impl Clients, memory: &MemoryUsage) {
        while let Some(oldest) = self.of_clients.pop_front_if(|one| one.is_answered(clients)) {
            self.release(oldest.reservation, memory.bytes());
        }
    }

    /// Publishes the timestamp of the last entry that the shards have been sent, unless it has hardly changed. Returns
    /// whether it did, so that the cores must be woken to [catch up](Reservations::on_caught_up).
    #[inline]
    pub fn publish_sent_time(&self, stamp_ms: u64) -> bool {
        let has_changed = stamp_ms.abs_diff(self.sent_ms()) > RESERVATION_LAG_MS_MAX / 8;
        if has_changed {
            self.shared.sent_ms.store(stamp_ms, Release);
        }
        has_changed
    }

    #[inline]
    pub fn sent_ms(&self) -> u64 {
        self.shared.sent_ms.load(Acquire)
    }

    /// Records that `core` has applied all that it had been sent when it read `sent_ms`.
    #[inline]
    pub fn on_caught_up(&self, core: usize, sent_ms: u64) {
        let published = &self.shared.applied_ms[core];
        // The cores share a cache line, so an unchanged value is not written.
        if sent_ms != published.load(Relaxed) {
            published.store(sent_ms, Release);
        }
    }

    /// Publishes the size of the largest value in this core's shard. O(databases).
    pub fn publish_largest_value(&self, core: usize, keyspace: &Keyspace) {
        let sizes = keyspace.databases().map(|db| db.largest_entry_bytes());
        let (bytes, published) = (sizes.max().unwrap_or(0), &self.shared.value_bytes_max[core]);
        // The cores share a cache line, so an unchanged value is not written.
        if bytes != published.load(Relaxed) {
            published.store(bytes, Relaxed);
        }
        let seed = keyspace.databases().next().map_or(0, |db| db.hash_seed());
        if seed != self.shared.hash_seed.load(Relaxed) {
            self.shared.hash_seed.store(seed, Relaxed);
        }
    }

    /// Forgets the sizes of keys, which may have been deleted since.
    pub fn tick(&mut self) {
        (self.recent_sizes, self.recent_peak_bytes) = (HashMap::new(), 0);
        self.freed_before_tick_bytes = self.shared.freed_bytes.load(Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::resolve;
    use crate::net::resp::OwnedArgs;

    const EMPTY: Room = Room {
        used_bytes: 0,
        limit_bytes: 1 << 30,
        other_members: 0,
    };

    impl Room {
        fn alone(used_bytes: u64) -> Room {
            Room {
                used_bytes,
                limit_bytes: 640,
                other_members: 0,
            }
        }
    }

    #[test]
    fn members_share_the_free_memory() {
        let (mut ledger, room) = (
            Ledger::default(),
            Room {
                other_members: 2,
                ..Room::alone(50)
            },
        );
        assert_eq!(
            (0..30)
                .filter(|_| ledger.reserve((Requester::Clients, 130), 0, room, 0))
                .count(),
            2
        );
    }

    #[test]
    fn only_the_last_admitted_request_exceeds_the_limit() {
        let mut ledger = Ledger::default();
        let admitted =
            (0..30).filter(|_| ledger.reserve((Requester::Clients, 130), 0, Room::alone(50), 0));
        assert_eq!(admitted.count(), 5);
        ledger.release((Requester::Clients, 650), 10);
        // The requests have allocated what they reserved, and the verdict has not arrived yet.
        assert!(!ledger.reserve((Requester::Clients, 130), 0, Room::alone(700), 11));
        // They have not.
        assert!(ledger.reserve((Requester::Clients, 130), 0, Room::alone(50), 11));
    }

    #[test]
    fn clients_that_hold_all_the_room_leave_one_reservation_to_other_groups() {
        let mut ledger = Ledger::default();
        let mut count_admitted = |requester| {
            let is_admitted = |_: &_| ledger.reserve((requester, 130), 0, Room::alone(50), 0);
            (0..30).filter(is_admitted).count()
        };
        assert_eq!(count_admitted(Requester::Clients), 5);
        assert_eq!(count_admitted(Requester::OtherGroups), 1);
    }

    #[test]
    fn a_usage_that_stays_above_the_limit_delays_requests_only_once() {
        let mut ledger = Ledger::default();
        assert!(ledger.reserve((Requester::Clients, 1), 0, Room::alone(600), 0));
        ledger.release((Requester::Clients, 1), 0);
        assert!(!ledger.reserve(
            (Requester::Clients, 1),
            0,
            Room::alone(700),
            RESERVATION_SETTLE_MS - 1
        ));
        for _ in 0..100 {
            assert!(ledger.reserve(
                (Requester::Clients, 1),
                0,
                Room::alone(700),
                RESERVATION_SETTLE_MS
            ));
            ledger.release((Requester::Clients, 1), RESERVATION_SETTLE_MS);
        }
    }

    #[test]
    fn a_script_runs_alone_at_first_and_then_reserves_what_it_has_lately_added() {
        let shared = SharedReservations::new(1);
        let reservations = Reservations::new(shared.clone(), Requester::Clients);
        let request = OwnedArgs::new([&b"fcall"[..], b"f", b"0"]);
        let script = ScriptId::of(resolve(request.args()).unwrap(), request.args()).unwrap();
        let demand = || {
            let mut demand = Demand::default();
            reservations.add_to(
                &mut demand,
                Growth::Script(script),
                (0, b""),
                (|| 0, 640),
                || None,
            );
            demand.bytes
        };
        assert_eq!(demand(), usize::MAX);
        shared.script_growth.record(script, 16 << 20);
        shared.script_growth.settle(script);
        assert_eq!(demand(), 16 << 20);
        shared.script_growth.record(script, 0);
        assert_eq!(demand(), 15 << 20);
        (0..90).for_each(|_| shared.script_growth.record(script, 1000));
        assert_eq!(demand(), 0);
    }

    #[test]
    fn a_follower_trusts_its_values_only_once_every_core_has_caught_up() {
        let reservations = Reservations::new(SharedReservations::new(2), Requester::Clients);
        let request = OwnedArgs::new([&b"bf.add"[..], b"unhinted", b"item"]);
        let runs_alone = || {
            let outlook = Outlook {
                catalog: &Catalog::default(),
                memory: &MemoryUsage::Process,
                limit_bytes: 1 << 30,
                is_memory_full: false,
                follower_now_ms: Some(10_000),
            };
            let (mut demand, spec) = (Demand::default(), resolve(request.args()).unwrap());
            reservations.add_command(&mut demand, (spec, 0, request.args()), &outlook);
            demand.bytes == usize::MAX
        };
        assert!(reservations.publish_sent_time(10_000));
        for core in 0..2 {
            assert!(runs_alone());
            reservations.on_caught_up(core, reservations.sent_ms());
        }
        assert!(!runs_alone());
    }

    #[test]
    fn of_several_requests_only_the_last_may_exceed_the_limit() {
        let is_admitted = |sizes: &[usize]| {
            let mut reservations =
                Reservations::new(SharedReservations::new(1), Requester::Clients);
            let mut demand = Demand::default();
            for (key, size) in (0..).zip(sizes) {
                let growth = Growth::To(size << 20);
                reservations.add_to(&mut demand, growth, (0, &[key]), (|| 0, 1 << 30), || None);
                assert_eq!(demand.end_request(), *size > 0);
            }
            reservations.reserve(demand, EMPTY, 0).is_some()
        };
        assert!(is_admitted(&[5000, 0, 0]));
        assert!(is_admitted(&[500, 500, 500]));
        assert!(!is_admitted(&[500, 500, 500, 1]));
    }

    #[test]
    fn a_key_reserves_its_size_again_if_another_core_has_refilled_the_freed_memory() {
        let shared = SharedReservations::new(2);
        let mut cores = [(); 2].map(|()| Reservations::new(shared.clone(), Requester::Clients));
        let demand = |core: &Reservations, used_bytes| {
            let mut demand = Demand::default();
            core.add_to(
                &mut demand,
                Growth::To(3 << 20),
                (0, b"key"),
                (|| used_bytes, 1 << 30),
                || None,
            );
            demand
        };
        let first = demand(&cores[0], 0);
        assert!(cores[0].reserve(first, EMPTY, 0).is_some());
        (cores[0].recent_peak_bytes, shared.ledger.lock().peak_bytes) = (3 << 20, 3 << 20);
        assert!(demand(&cores[0], 3 << 20).is_empty());
        let after_flush = demand(&cores[1], 0);
        assert!(cores[1].reserve(after_flush, EMPTY, 0).is_some());
        assert_eq!(demand(&cores[0], 3 << 20).bytes, 3 << 20);
    }

    #[test]
    fn a_key_reserves_its_size_once_per_tick_unless_memory_was_freed() {
        let mut reservations = Reservations::new(SharedReservations::new(1), Requester::Clients);
        let demand = |reservations: &Reservations, sizes: &[usize]| {
            let mut demand = Demand::default();
            for size in sizes {
                reservations.add_to(
                    &mut demand,
                    Growth::To(size << 20),
                    (0, b"key"),
                    (|| 0, 1 << 30),
                    || None,
                );
            }
            demand
        };
        let first = demand(&reservations, &[2, 1, 3]);
        assert_eq!(first.bytes, 3 << 20);
        assert!(reservations.reserve(first, EMPTY, 0).is_some());
        assert!(demand(&reservations, &[3]).is_empty());
        assert_eq!(demand(&reservations, &[4]).bytes, 1 << 20);
        reservations.recent_peak_bytes = 3 << 20;
        assert_eq!(demand(&reservations, &[3]).bytes, 3 << 20);
        reservations.tick();
        assert_eq!(demand(&reservations, &[3]).bytes, 3 << 20);
    }
}
