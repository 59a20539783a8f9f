//! `CLUSTER COUNTKEYSINSLOT` and `GETKEYSINSLOT`. There is no index by slot, so the shard that owns the slot is
//! scanned, a bounded number of keys per event loop iteration.
//!
//! Keys that exist throughout the scan are seen exactly once. Keys added or removed during it may be missed.

use crate::base::limits::SLOT_SCAN_KEYS;
use crate::base::slot::slot_of;
use crate::shard::Shard;

use super::outbox::Outboxes;
use super::scatter_gather::{CoreResponse, ScatterGather};

/// A scan of this core's shard for the keys of one slot. Any core may have requested it.
pub(in crate::node) struct SlotScan {
    /// The requesting core.
    pub origin_core: usize,
    pub request_id: u64,
    pub db: u8,
    pub slot: u16,
    /// The maximum number of keys to return; with `None`, the keys are only counted.
    pub keys_max: Option<usize>,
    /// The id of the delivery (a set of committed writes) that the shard must finish before the scan starts.
    pub fence: u64,
    /// The scan position at which to resume.
    pub cursor: u64,
    pub keys: Vec<Vec<u8>>,
    pub count: usize,
}

impl ScatterGather {
    /// Advances the oldest scan by up to `SLOT_SCAN_KEYS` keys. Returns whether it did any work.
    pub(in crate::node) fn scan_slot(
        &mut self,
        shard: Option<&Shard>,
        now_ms: u64,
        outbox: &mut Outboxes,
    ) -> bool {
        let Some(scan) = self.scans.front_mut() else {
            return false;
        };
        let Some(shard) = shard else {
            return false;
        };
        // Wait while another shard has borrowed some of this shard's keys for a multi-shard command, or while the
        // delivery `scan.fence` is not fully applied. No polling is needed: the message that ends either wait wakes
        // this core.
        if !shard.can_read_any_key() || !shard.has_passed_fence(scan.fence) {
            return false;
        }
        let wanted = scan.keys_max.unwrap_or(usize::MAX);
        let (slot, keys, count) = (scan.slot, &mut scan.keys, &mut scan.count);
        let count_only = scan.keys_max.is_none();
        let mut is_done = wanted == 0;
        if !is_done {
            let table = shard.keyspace().db(scan.db as usize).table();
            scan.cursor = table.scan(scan.cursor, SLOT_SCAN_KEYS, |entry| {
                let key = entry.key();
                if *count < wanted && slot_of(key) == slot && !entry.is_expired(now_ms) {
                    *count += 1;
                    if !count_only {
                        keys.push(key.to_vec());
                    }
                }
            });
            is_done = scan.cursor == 0 || scan.count >= wanted;
        }
        if is_done && let Some(scan) = self.scans.pop_front() {
            let response = match scan.keys_max {
                None => CoreResponse::Count(scan.count),
                Some(_) => CoreResponse::Keys(scan.keys),
            };
            outbox.respond(scan.origin_core, scan.request_id, response);
        }
        true
    }
}
