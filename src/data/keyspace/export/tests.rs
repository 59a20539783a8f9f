//! Tests of an export into another keyspace.

use super::*;
use crate::data::keyspace::{AccessTracking, ChangeSink, ScanOrderRange, WriteHandle};
use crate::data::value::chunk::{ChunkReader, Record};

const NOW_MS: u64 = 1_800_000_000_000;
const LARGE_BYTES: usize = 4 * MOVE_STEP_BYTES;

struct Move {
    source: Keyspace,
    target: Keyspace,
    step_bytes_max: usize,
    sent_bytes: usize,
    digest: u64,
}

impl Move {
    /// Starts the export of one large string.
    fn start(format: ExportFormat) -> Move {
        let [mut source, mut target] = [1, 2].map(Keyspace::new);
        source.set_access_tracking(AccessTracking::Recency, 0);
        target.set_access_tracking(AccessTracking::Recency, 0);
        source
            .db_mut(0)
            .set_string(b"large", &vec![1; LARGE_BYTES], 1);
        source.start_export(1, &SlotSet::all(), format);
        Move {
            source,
            target,
            step_bytes_max: 0,
            sent_bytes: 0,
            digest: 0,
        }
    }

    fn write(&mut self, change: impl FnOnce(WriteHandle<'_>)) {
        let mut sink = ChangeSink::default();
        change(WriteHandle::new(
            self.source.db_mut(0),
            &mut sink,
            0,
            NOW_MS - 60_000,
            2,
        ));
    }

    fn step(&mut self, step: ExportStep) -> ExportProgress {
        let (mut out, at, scratch) = (vec![chunk::CHUNK_VERSION], (3, NOW_MS), &mut Vec::new());
        let progress = self.source.export_step((1, NOW_MS), (step, 512), &mut out);
        self.step_bytes_max = self.step_bytes_max.max(out.len());
        self.sent_bytes += out.len();
        let mut reader = ChunkReader::new(&out).unwrap();
        while let Some((record, _)) = reader.next_record().unwrap() {
            let change = match record {
                Record::Entry(entry) => self.target.import_entry(&entry, at, scratch),
                Record::Patch(head, patch) => self.target.import_patch((head, patch), at, scratch),
                Record::RemovedKey { db, key } => self.target.import_removal(db, key, scratch),
                other => panic!("{other:?}"),
            };
            self.digest = self.digest.wrapping_add(change.unwrap());
        }
        progress.unwrap()
    }

    /// Ends the scan and runs a pass, after which the target must have the source's strings.
    fn complete(&mut self) {
        while self.step(ExportStep::Scan).unscanned_keys > 0 {}
        self.step(ExportStep::StartPass);
        while self.step(ExportStep::ContinuePass).pass_keys > 0 {}
        let all = ScanOrderRange::starting_at(0, 0);
        assert_eq!(self.source.move_digest(all, &SlotSet::all()).0, self.digest);
        let [source, target] = [&self.source, &self.target].map(|keyspace| keyspace.db(0));
        assert_eq!(source.len(), target.len());
        for entry in source.table().iter() {
            let copy = target.peek(entry.key(), 0).unwrap();
            assert!(entry.string().unwrap().as_bytes() == copy.string().unwrap().as_bytes());
            assert_eq!(entry.expires_at_ms(), copy.expires_at_ms());
        }
        let counted: usize = target.table().iter().map(EntryRef::allocated_bytes).sum();
        assert_eq!(target.entry_bytes(), counted);
    }
}

#[test]
fn a_large_value_is_sent_once_in_small_steps_if_the_target_reads_patches() {
    for format in [ExportFormat::Patches, ExportFormat::WholeValues] {
        let mut moving = Move::start(format);
        moving.complete();
        moving.write(|handle| {
            handle
                .change_or_create_string(b"large")
                .unwrap()
                .append(b"!")
        });
        moving.write(|mut handle| assert!(handle.set_expiry(b"large", NOW_MS + 1)));
        moving.complete();
        let has_patches = format == ExportFormat::Patches;
        assert_eq!(moving.step_bytes_max < 2 * MOVE_STEP_BYTES, has_patches);
        assert_eq!(moving.sent_bytes < 2 * LARGE_BYTES, has_patches);
    }
}

#[test]
fn a_value_that_is_replaced_at_every_step_does_not_prolong_its_pass() {
    for len in [LARGE_BYTES, LARGE_BYTES + 1, 3] {
        let mut moving = Move::start(ExportFormat::Patches);
        moving.step(ExportStep::Scan);
        assert_eq!(moving.step(ExportStep::Scan).pass_keys, 1);
        moving.write(|mut handle| handle.set_string(b"large", &vec![2; len]));
        assert_eq!(moving.step(ExportStep::ContinuePass).pass_keys, 0);
        moving.complete();
    }
}

#[test]
fn a_half_copied_key_that_is_renamed_arrives_only_under_its_new_name() {
    let mut moving = Move::start(ExportFormat::Patches);
    moving.step(ExportStep::Scan);
    moving.step(ExportStep::Scan);
    moving.write(|mut handle| {
        let (value, _) = handle.take(b"large").unwrap().into_value();
        handle.set(b"renamed", value, 0);
    });
    moving.complete();
}

#[test]
fn changed_keys_overtake_a_long_sweep() {
    let mut moving = Move::start(ExportFormat::Patches);
    moving.step(ExportStep::Scan);
    for number in 0..=MOVE_CHANGED_BYTES_SOFT / 1000 {
        moving.write(|mut handle| handle.set_string(format!("{number:1000}").as_bytes(), b"v"));
    }
    assert_eq!(moving.step(ExportStep::ContinuePass).changed_bytes, 0);
    moving.complete();
}

#[test]
fn keys_keep_their_idle_time() {
    let mut moving = Move::start(ExportFormat::Patches);
    moving.write(|mut handle| handle.set_string(b"small", b"value"));
    moving.write(|mut handle| handle.set_string(b"large", &vec![2; LARGE_BYTES]));
    moving.complete();
    for entry in moving.target.db(0).table().iter() {
        assert_eq!(entry.clock().unwrap().idle_s(NOW_MS), 60);
    }
}
