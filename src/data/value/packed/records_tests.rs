use super::*;

/// Checks iteration, access by index and lookup against the model.
fn assert_matches_model<const HAS_VALUES: bool>(block: &Block, model: &[(Vec<u8>, Vec<u8>)]) {
    let pairs = model.iter().map(|(name, value)| (&name[..], &value[..]));
    assert!(iter::<HAS_VALUES>(block).eq(pairs.clone()));
    for (index, (name, wanted)) in pairs.enumerate() {
        assert_eq!(get::<HAS_VALUES>(block, index), Some((name, wanted)));
        let found = find::<HAS_VALUES>(block, name).unwrap();
        assert_eq!((found.index, value(block, found)), (index, wanted));
    }
    assert_eq!(get::<HAS_VALUES>(block, model.len()), None);
    assert!(
        block.bytes().len() <= bytes_max::<HAS_VALUES>(PACKED_FIELDS_MAX) + 3 * INDEX_GROUP_BYTES
    );
}

fn check_against_model<const HAS_VALUES: bool>(names: usize, max_len: usize) {
    let mut rng_state = names as u64;
    let mut random_below = |bound: usize| {
        rng_state = rng_state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (rng_state >> 33) as usize % bound
    };
    let (mut block, mut model) = (Block::new(0), Vec::<(Vec<u8>, Vec<u8>)>::new());
    let (mut full_errors, mut peak_len) = (0, 0);
    for step in 0..6_000 {
        let mut name = format!("{}", random_below(names)).into_bytes();
        name.resize(name.len() + random_below(2) * random_below(max_len), b'.');
        let value = vec![
            b'v';
            if HAS_VALUES {
                random_below(2) * random_below(max_len)
            } else {
                0
            }
        ];
        let position = model.iter().position(|(found, _)| *found == name);
        if random_below(10) < if step % 2000 < 1250 { 8 } else { 3 } {
            match insert::<HAS_VALUES>(&mut block, &name, &value) {
                Ok(is_new) => {
                    assert_eq!(is_new, position.is_none());
                    match position {
                        Some(position) => model[position].1 = value,
                        None => model.push((name, value)),
                    }
                }
                Err(BlockFull) => full_errors += 1,
            }
        } else if step % 2 == 0 {
            assert_eq!(remove::<HAS_VALUES>(&mut block, &name), position.is_some());
            position.map(|position| model.swap_remove(position));
        } else if !model.is_empty() {
            let position = random_below(model.len());
            remove_at::<HAS_VALUES>(&mut block, position);
            model.swap_remove(position);
        }
        peak_len = peak_len.max(model.len());
        if step % 25 == 0 || model.len().abs_diff(UNINDEXED_MEMBERS_MAX) < 2 {
            assert_matches_model::<HAS_VALUES>(&block, &model);
        }
    }
    assert!(peak_len > UNINDEXED_MEMBERS_MAX && (full_errors > 0 || names < 500));
}

#[test]
fn records_without_values_match_a_vector_model() {
    check_against_model::<false>(20, 4);
    check_against_model::<false>(50, 30);
    check_against_model::<false>(3000, 3);
    check_against_model::<false>(3000, 600);
}

#[test]
fn records_with_values_match_a_vector_model() {
    check_against_model::<true>(20, 4);
    check_against_model::<true>(40, 20);
    check_against_model::<true>(3000, 10);
    check_against_model::<true>(3000, 900);
}
