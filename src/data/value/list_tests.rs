use super::*;
use crate::data::value::{ByteReader, ValueRef};

/// Asserts that the list has the same elements as `model`, and that its cached byte counts are correct.
fn assert_matches_model(list: &List, model: &[Vec<u8>]) {
    assert_eq!(list.len(), model.len());
    assert!(list.iter().eq(model.iter().map(Vec::as_slice)));
    assert!(list.iter().rev().eq(model.iter().rev().map(Vec::as_slice)));
    let packed: usize = model.iter().map(|e| element_bytes(e.len())).sum();
    match list.0.view() {
        View::Packed(block) => assert_eq!(block.bytes().len(), packed),
        View::Large(large) => {
            let nodes = || large.nodes.iter();
            assert!(nodes().all(|node| node.count() > 0));
            assert!(nodes().all(|node| node.count() == 1 || node.heap_bytes() <= LIST_NODE_BYTES));
            assert_eq!(
                nodes().map(ListNode::heap_bytes).sum::<usize>(),
                large.node_bytes
            );
            assert_eq!(large.packed_bytes, packed);
        }
    }
}

#[test]
fn list_matches_a_vector_model() {
    let mut rng_state = 1u64;
    let mut random_below = |bound: usize| {
        rng_state = rng_state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (rng_state >> 33) as usize % bound
    };
    let mut list = List::default();
    let mut model: Vec<Vec<u8>> = Vec::new();
    for step in 0..20_000 {
        let element = vec![b'a' + random_below(5) as u8; random_below(40)];
        let index = random_below(model.len() + 1);
        match random_below(if step % 4000 < 2500 { 9 } else { 12 }) {
            0..3 => {
                list.push_back(&element);
                model.push(element);
            }
            3..6 => {
                list.push_front(&element);
                model.insert(0, element);
            }
            6..8 => {
                list.insert(index, &element);
                model.insert(index, element);
            }
            8 if index < model.len() => {
                assert!(list.set(index, &element));
                model[index] = element;
            }
            9 => assert_eq!(
                list.pop_back().map(|t| t.as_bytes().into_owned()),
                model.pop()
            ),
            10 => {
                let front = (!model.is_empty()).then(|| model.remove(0));
                assert_eq!(list.pop_front().map(|t| t.as_bytes().into_owned()), front);
            }
            11 if random_below(4) == 0 => {
                let (limit, backward) = (1 + random_below(20), random_below(2) == 0);
                let mut matches: Vec<usize> =
                    (0..model.len()).filter(|i| model[*i] == element).collect();
                if backward {
                    matches.reverse();
                }
                matches.truncate(limit);
                matches.sort_unstable();
                for i in matches.iter().rev() {
                    model.remove(*i);
                }
                assert_eq!(list.remove_equal(&element, limit, backward), matches.len());
            }
            _ => {}
        }
        if step % 50 == 0 {
            assert_matches_model(&list, &model);
            let (a, b) = (random_below(model.len() + 1), random_below(model.len() + 1));
            let (a, b) = (a.min(b), a.max(b));
            let range = list.range(a, b);
            assert!(range.eq(model[a..b].iter().map(Vec::as_slice)));
            assert_eq!(list.get(a), model.get(a).map(Vec::as_slice));
        }
        if step % 5000 == 4999 {
            let (start, end) = (model.len() / 5, model.len() * 3 / 5);
            list.trim(start, end);
            model = model[start..end].to_vec();
        }
    }
    assert_matches_model(&list, &model);
    let mut serialized = Vec::new();
    ValueRef::List(&list).serialize(&mut serialized);
    let Ok(Value::List(restored)) = Value::deserialize(&mut ByteReader::new(&serialized)) else {
        panic!("expected a list");
    };
    assert_matches_model(&restored, &model);
}

#[test]
fn list_converts_between_listpack_and_quicklist_at_the_size_limits() {
    let limits = |list_listpack_size_max| EncodingLimits {
        list_listpack_size_max,
        ..EncodingLimits::default()
    };
    // Each case: the value of `list-max-listpack-size`, the most elements that a listpack holds, and the element count
    // at which a shrinking quicklist converts back to a listpack.
    for (list_listpack_size_max, listpack_max, convert_back_len) in
        [(-1, 97, 48), (-2, 195, 97), (-9, 1560, 780), (7, 7, 3)]
    {
        let limits = limits(list_listpack_size_max);
        let mut list = List::default();
        let mut expect_encoding = |len: usize, expected: &str| {
            while list.len() < len {
                list.push_back(&[b'x'; 40]);
            }
            list.trim(0, len);
            list.update_encoding(&limits);
            assert_eq!(
                list.encoding(),
                expected,
                "{len} for {list_listpack_size_max}"
            );
        };
        expect_encoding(listpack_max, "listpack");
        expect_encoding(listpack_max + 1, "quicklist");
        expect_encoding(convert_back_len + 1, "quicklist");
        expect_encoding(convert_back_len, "listpack");
    }
}
