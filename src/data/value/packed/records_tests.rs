use super::*;

/// Checks iteration, access by index and lookup against the model.
fn check<const PAIRS: bool>(block: &Block, model: &[(Vec<u8>, Vec<u8>)]) {
    let pairs = model.iter().map(|(name, value)| (&name[..], &value[..]));
    assert!(iter::<PAIRS>(block).eq(pairs.clone()));
    for (index, (name, wanted)) in pairs.enumerate() {
        assert_eq!(at::<PAIRS>(block, index), Some((name, wanted)));
        let found = find::<PAIRS>(block, name).unwrap();
        assert_eq!((found.index, value(block, found)), (index, wanted));
    }
    assert_eq!(at::<PAIRS>(block, model.len()), None);
    assert!(block.bytes().len() <= PACKED_BYTES_MAX + 3 * GROUP_BYTES);
}

fn check_against_model<const PAIRS: bool>(names: usize, longest: usize) {
    let mut draw = names as u64;
    let mut below = |bound: usize| {
        draw = draw.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (draw >> 33) as usize % bound
    };
    let (mut block, mut model) = (Block::new(0), Vec::<(Vec<u8>, Vec<u8>)>::new());
    let (mut full, mut most) = (0, 0);
    for step in 0..6_000 {
        let mut name = format!("{}", below(names)).into_bytes();
        name.resize(name.len() + below(2) * below(longest), b'.');
        let value = vec![b'v'; if PAIRS { below(2) * below(longest) } else { 0 }];
        let position = model.iter().position(|(found, _)| *found == name);
        if below(10) < if step % 2000 < 1250 { 8 } else { 3 } {
            match insert::<PAIRS>(&mut block, &name, &value) {
                Ok(is_new) => {
                    assert_eq!(is_new, position.is_none());
                    match position {
                        Some(position) => model[position].1 = value,
                        None => model.push((name, value)),
                    }
                }
                Err(Full) => full += 1,
            }
        } else if step % 2 == 0 {
            assert_eq!(remove::<PAIRS>(&mut block, &name), position.is_some());
            position.map(|position| model.swap_remove(position));
        } else if !model.is_empty() {
            let position = below(model.len());
            remove_at::<PAIRS>(&mut block, position);
            model.swap_remove(position);
        }
        most = most.max(model.len());
        if step % 25 == 0 || model.len().abs_diff(UNINDEXED_MAX) < 2 {
            check::<PAIRS>(&block, &model);
        }
    }
    assert!(most > UNINDEXED_MAX && (full > 0 || names < 500));
}

#[test]
fn names_match_a_vector_model() {
    check_against_model::<false>(20, 4);
    check_against_model::<false>(50, 30);
    check_against_model::<false>(3000, 3);
    check_against_model::<false>(3000, 600);
}

#[test]
fn pairs_match_a_vector_model() {
    check_against_model::<true>(20, 4);
    check_against_model::<true>(40, 20);
    check_against_model::<true>(3000, 10);
    check_against_model::<true>(3000, 900);
}
