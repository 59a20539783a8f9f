//! Tests that patches make a copy equal to a value that changes meanwhile.

use super::*;
use crate::data::value::parts::tests::{Run, Subject, grown, serialized};
use crate::data::value::type_tag::TYPE_STRING;
use crate::data::value::{
    Bloom, EncodingLimits, Hash, Json, List, Patch, Set, SortedSet, Stream, StreamId, Text, Value,
    ValueVariant,
};
use crate::rt::test_rng::{TestRng, scaled_rounds};

struct Transfer {
    writer: Option<PatchWriter>,
    copy: Value,
    sent_bytes: usize,
}

fn patchable(value: &mut Value) -> Option<&mut dyn Patchable> {
    Some(match value {
        Value::String(text) => text,
        Value::List(list) => list,
        Value::Set(set) => set,
        Value::Hash(hash) => hash,
        Value::SortedSet(set) => set,
        Value::Stream(stream) => &mut **stream,
        Value::Json(json) => json,
        Value::Bloom(filter) => &mut **filter,
        Value::Custom(_) => return None,
    })
}

impl Transfer {
    fn new() -> Transfer {
        Transfer {
            writer: None,
            copy: Text::from_int(0).into_value(),
            sent_bytes: 0,
        }
    }

    /// Sends a patch of at most `items` items. Returns whether the sweep has ended.
    fn step(&mut self, value: &mut dyn Patchable, items: usize) -> bool {
        let writer = self.writer.take().filter(|writer| writer.is_for(value));
        let writer = self
            .writer
            .insert(writer.or_else(|| PatchWriter::start(value)).unwrap());
        let (mut out, out_bytes) = (Vec::new(), 20_000);
        writer.write(value, &mut PatchBudget { items, out_bytes }, &mut out);
        self.sent_bytes += out.len();
        let patch = Patch::parse(&out).unwrap();
        if patch.is_first {
            self.copy = patch.empty_value().unwrap();
        }
        patch.apply_to(patchable(&mut self.copy)).unwrap();
        !writer.is_sweeping()
    }

    /// Replaces the copy by what a restart would load.
    fn reload(&mut self) {
        self.copy = Value::deserialize(&mut ByteReader::new(&serialized(&self.copy))).unwrap();
    }

    fn expect_equal_after_sweep<K: Patchable + ValueVariant + Clone>(&mut self, value: &mut K) {
        while !self.step(value, 50) {}
        assert!(serialized(&self.copy) == serialized(&value.clone().into_value()));
    }
}

fn check_copy_during_changes<K: Subject + Patchable>() {
    for seed in 0..scaled_rounds(2) {
        let mut rng = TestRng(seed);
        let (mut value, mut transfer) = (grown::<K>(&mut rng), Transfer::new());
        for (grows, commands_per_step) in [(true, 3), (false, 4), (true, 60), (false, 9), (true, 1)]
        {
            let checkpoint = (
                serialized(&value.clone().into_value()),
                Run::start(&mut value),
            );
            for step in 0.. {
                (0..commands_per_step).for_each(|_| value.mutate(&mut rng, grows || step > 40));
                while value.container().is_none() {
                    value.mutate(&mut rng, true);
                }
                if transfer.step(&mut value, 1 + rng.below(150) as usize) {
                    break;
                }
                if rng.below(20) == 0 {
                    transfer.reload();
                }
            }
            assert!(serialized(&checkpoint.1.finish()) == checkpoint.0);
            transfer.expect_equal_after_sweep(&mut value);
        }
    }
}

#[test]
fn a_changing_string_is_copied() {
    check_copy_during_changes::<Text>();
}

#[test]
fn a_changing_list_is_copied() {
    check_copy_during_changes::<List>();
}

#[test]
fn a_changing_set_is_copied() {
    check_copy_during_changes::<Set>();
}

#[test]
fn a_changing_hash_is_copied() {
    check_copy_during_changes::<Hash>();
}

#[test]
fn a_changing_sorted_set_is_copied() {
    check_copy_during_changes::<SortedSet>();
}

#[test]
fn a_changing_stream_is_copied() {
    check_copy_during_changes::<Stream>();
}

#[test]
fn a_changing_document_is_copied() {
    check_copy_during_changes::<Json>();
}

#[test]
fn a_changing_bloom_filter_is_copied() {
    check_copy_during_changes::<Bloom>();
}

#[test]
fn a_new_item_of_a_bloom_filter_costs_a_few_words() {
    let (mut filter, mut transfer) = (Bloom::new(), Transfer::new());
    transfer.expect_equal_after_sweep(&mut filter);
    let sent_bytes = transfer.sent_bytes;
    for item in 0..100u8 {
        filter.insert(crate::data::value::BloomHash::of(&[item]), None);
    }
    transfer.expect_equal_after_sweep(&mut filter);
    assert!(transfer.sent_bytes - sent_bytes < 100 * 8 * 16 + 200);
}

#[test]
fn a_change_during_a_checkpoint_is_sent_without_the_rest() {
    let (mut text, mut transfer) = (Text::from_bytes(&[7; 200_000]), Transfer::new());
    transfer.expect_equal_after_sweep(&mut text);
    let (sent_bytes, checkpoint) = (transfer.sent_bytes, Run::start(&mut text));
    text.update(5000..5001, |bytes| bytes.fill(1));
    checkpoint.finish();
    text.append(b"tail");
    transfer.expect_equal_after_sweep(&mut text);
    assert!(transfer.sent_bytes - sent_bytes < 2000);
}

#[test]
fn a_stream_block_that_outgrows_deleted_blocks_is_copied() {
    let limits = EncodingLimits::default();
    let id = |ms| StreamId { ms, seq: 0 };
    let append = |stream: &mut Stream, ms| {
        stream.append(id(ms), [(&b"f"[..], &b"v"[..])].into_iter(), &limits)
    };
    let (mut stream, mut transfer) = (Stream::default(), Transfer::new());
    (1..=300).for_each(|ms| append(&mut stream, ms));
    transfer.expect_equal_after_sweep(&mut stream);
    (110..=300).for_each(|ms| assert!(stream.delete(id(ms))));
    append(&mut stream, 301);
    while !transfer.step(&mut stream, 1) {
        transfer.reload();
    }
    transfer.expect_equal_after_sweep(&mut stream);
}

#[test]
fn a_truncated_or_misplaced_patch_leaves_a_valid_value() {
    fn check<K: Subject + Patchable>() {
        let mut value = grown::<K>(&mut TestRng(1));
        let mut writer = PatchWriter::start(&mut value).unwrap();
        let [first, second] = [(); 2].map(|()| {
            let (mut out, out_bytes) = (Vec::new(), usize::MAX);
            writer.write(
                &value,
                &mut PatchBudget {
                    items: 1,
                    out_bytes,
                },
                &mut out,
            );
            out
        });
        for bytes in [&first[..first.len() - 1], &second] {
            let (patch, mut transfer) = (Patch::parse(bytes).unwrap(), Transfer::new());
            assert!(
                patch.apply_to(patchable(&mut transfer.copy)).is_err() || bytes[1] == TYPE_STRING
            );
            transfer.copy = patch.empty_value().unwrap();
            assert!(patch.apply_to(patchable(&mut transfer.copy)).is_err());
            transfer.reload();
        }
    }
    check::<Text>();
    check::<List>();
    check::<Set>();
    check::<Hash>();
    check::<SortedSet>();
    check::<Stream>();
}
