use crate::command::context::Rng;
use crate::command::golden::Fixture;
use crate::command::golden::grammar::with_args;
use crate::rt::test_rng::scaled_rounds;

use super::sketch::{
    self, HllEncoding, REGISTER_COUNT, REGISTER_VALUE_MAX, RegisterUpdate, Sketch,
};

/// The default of Redis' `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3000;

fn register_values(sketch: &Sketch<'_>) -> Vec<u8> {
    let mut values = Vec::new();
    sketch.for_each_run(|value, length| values.extend(std::iter::repeat_n(value, length)));
    values
}

/// A random update, mostly within a few adjacent registers, so that runs are often split and merged.
fn random_update(rng: &mut Rng) -> RegisterUpdate {
    let register = match rng.below(4) {
        0 => rng.below(REGISTER_COUNT),
        1 => REGISTER_COUNT - 1 - rng.below(3),
        _ => rng.below(400),
    };
    let value = match rng.below(2000) {
        0 => 1 + rng.below(REGISTER_VALUE_MAX),
        _ => 1 + rng.below(3),
    };
    RegisterUpdate {
        register,
        value: value as u8,
    }
}

#[test]
fn sparse_and_dense_encodings_match_a_plain_register_array_under_random_updates() {
    let mut became_dense = 0;
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let mut expected = vec![0; REGISTER_COUNT];
        let (mut sparse, mut dense) = (sketch::empty(), sketch::empty());
        sketch::make_dense(&mut dense);
        for step in 0..4000 {
            let update = random_update(&mut rng);
            let before = expected[update.register];
            expected[update.register] = before.max(update.value);
            for bytes in [&mut sparse, &mut dense] {
                let sketch = Sketch::parse(bytes).unwrap();
                assert_eq!(
                    sketch.register_value(update.register),
                    before,
                    "seed {seed}, {update:?}"
                );
                sketch::add(bytes, update, SPARSE_BYTES_MAX);
            }
            let sketch = Sketch::parse(&sparse).unwrap();
            assert!(sketch.encoding == HllEncoding::Dense || sparse.len() <= SPARSE_BYTES_MAX);
            if step % 200 == 0 {
                assert_eq!(register_values(&sketch), expected, "seed {seed}");
                assert_eq!(register_values(&Sketch::parse(&dense).unwrap()), expected);
            }
        }
        let is_dense = Sketch::parse(&sparse).unwrap().encoding == HllEncoding::Dense;
        became_dense += usize::from(is_dense);
        let values: &[u8; REGISTER_COUNT] = expected[..].try_into().unwrap();
        let written = sketch::encode(values, true, SPARSE_BYTES_MAX);
        assert_eq!(register_values(&Sketch::parse(&written).unwrap()), expected);
        assert_eq!(
            sketch::encode(values, false, SPARSE_BYTES_MAX).len(),
            dense.len()
        );
    }
    assert!(
        (1..12).contains(&became_dense),
        "{became_dense} of 12 sketches became dense"
    );
}

/// A corrupted string is either accepted by every HyperLogLog command, or rejected by every one and left unchanged.
#[test]
fn hll_commands_agree_on_whether_a_corrupted_string_is_valid() {
    let mut rng = Rng::new(5);
    let mut fixture = Fixture::new();
    fixture.run_line("PFADD few a b c d e f g");
    let many: Vec<String> = (0..3000).map(|n| format!("element {n}")).collect();
    let words: Vec<&str> = ["PFADD", "many"]
        .into_iter()
        .chain(many.iter().map(String::as_str))
        .collect();
    with_args(&words, |args| fixture.run(args));
    let mut valid = 0;
    for round in 0..scaled_rounds(3000) {
        let source = ["GET few", "GET many"][usize::from(round % 8 == 0)];
        let reply = fixture.run_line(source);
        let start = memchr::memchr(b'\n', &reply).unwrap() + 1;
        let mut bytes = reply[start..reply.len() - 2].to_vec();
        for _ in 0..1 + rng.below(3) {
            let index = rng.below(bytes.len());
            match rng.below(8) {
                0 => bytes.truncate(index + 1),
                1 => bytes.push(rng.next_u64() as u8),
                2 => bytes[index] ^= 1 << rng.below(8),
                _ => {
                    // Mostly corrupt the registers, so that the header stays valid.
                    let index = index.max(sketch::HEADER_BYTES).min(bytes.len() - 1);
                    bytes[index] = rng.next_u64() as u8;
                }
            }
        }
        with_args(&[&b"SET"[..], b"forged", &bytes[..]], |args| {
            fixture.run(args)
        });
        let count = fixture.run_line("PFCOUNT forged");
        let added = fixture.run_line("PFADD forged x y z");
        let replies = [
            fixture.run_line("PFCOUNT few forged"),
            fixture.run_line("PFMERGE merged forged few"),
            fixture.run_line("PFDEBUG ENCODING forged"),
        ];
        let is_refused = count.starts_with(b"-");
        assert_eq!(added.starts_with(b"-"), is_refused);
        assert!(
            replies
                .iter()
                .all(|reply| reply.starts_with(b"-") == is_refused)
        );
        if is_refused {
            let text = String::from_utf8_lossy(&count);
            assert!(
                text.starts_with("-WRONGTYPE") || text.starts_with("-INVALIDOBJ"),
                "{text}"
            );
            let now = fixture.run_line("GET forged");
            assert!(
                now.ends_with(&[&bytes[..], b"\r\n"].concat()),
                "a rejected string is left unchanged"
            );
            continue;
        }
        valid += 1;
        fixture.run_line("PFDEBUG DECODE forged");
        fixture.run_line("PFDEBUG GETREG forged");
    }
    assert!(
        valid > scaled_rounds(150),
        "only {valid} corrupted strings were accepted"
    );
}
