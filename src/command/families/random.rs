//! Random sampling of a collection's indexes.

use std::collections::HashSet;

use crate::base::limits::RANDOM_MEMBERS_MAX;
use crate::command::context::Rng;
use crate::net::resp::Error;

/// Samples indexes below `len`, in no particular order. Returns up to `count` distinct indexes or, if `count` is
/// negative, exactly `-count` indexes that may repeat.
///
/// # Errors
/// `ERR value is out of range` if `count` is negative and asks for more than [`RANDOM_MEMBERS_MAX`] indexes.
pub fn sample_indexes(len: usize, count: i64, rng: &mut Rng) -> Result<Vec<usize>, Error> {
    if count >= 0 {
        return Ok(sample_distinct(len, count as usize, rng));
    }
    let wanted = count.unsigned_abs();
    if wanted > RANDOM_MEMBERS_MAX {
        return Err(Error::from_static("ERR value is out of range"));
    }
    Ok((0..wanted).map(|_| rng.below(len)).collect())
}

fn sample_distinct(len: usize, wanted: usize, rng: &mut Rng) -> Vec<usize> {
    if wanted >= len {
        return (0..len).collect();
    }
    if wanted > len / 4 {
        // A partial Fisher-Yates shuffle.
        let mut all: Vec<usize> = (0..len).collect();
        for position in 0..wanted {
            all.swap(position, position + rng.below(len - position));
        }
        all.truncate(wanted);
        return all;
    }
    let mut sampled = HashSet::with_capacity(wanted);
    let mut order = Vec::with_capacity(wanted);
    while order.len() < wanted {
        let index = rng.below(len);
        if sampled.insert(index) {
            order.push(index);
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sampled_indexes_are_distinct_unless_count_is_negative() {
        let mut rng = Rng::new(1);
        for len in [1, 2, 10, 100] {
            for count in [0, 1, 3, 9, 50, 99, 100, 200] {
                let sampled = sample_indexes(len, count, &mut rng).unwrap();
                assert_eq!(sampled.len(), (count as usize).min(len));
                assert_eq!(sampled.iter().collect::<HashSet<_>>().len(), sampled.len());
                assert!(sampled.iter().all(|index| *index < len));
                let repeated = sample_indexes(len, -count, &mut rng).unwrap();
                assert_eq!(repeated.len(), count as usize);
            }
        }
        assert!(sample_indexes(3, i64::MIN, &mut rng).is_err());
    }
}
