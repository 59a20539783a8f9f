use crate::command::context::Rng;
use crate::command::golden::Scene;
use crate::command::golden::grammar::with_args;

use super::sketch::{self, HllEncoding, REGISTERS, RegisterUpdate, Sketch, VALUE_MAX};

/// Redis' `hll-sparse-max-bytes`.
const SPARSE_BYTES: usize = 3000;

fn values_of(sketch: &Sketch<'_>) -> Vec<u8> {
    let mut values = Vec::new();
    sketch.each(|value, length| values.extend(std::iter::repeat_n(value, length)));
    values
}

/// A random update, mostly within a few adjacent registers, so that runs are often split and merged.
fn random_update(rng: &mut Rng) -> RegisterUpdate {
    let register = match rng.below(4) {
        0 => rng.below(REGISTERS),
        1 => REGISTERS - 1 - rng.below(3),
        _ => rng.below(400),
    };
    let value = match rng.below(2000) {
        0 => 1 + rng.below(VALUE_MAX),
        _ => 1 + rng.below(3),
    };
    RegisterUpdate {
        register,
        value: value as u8,
    }
}

#[test]
fn sparse_and_dense_match_an_array_model() {
    let mut became_dense = 0;
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let mut expected = vec![0; REGISTERS];
        let (mut sparse, mut dense) = (sketch::empty(), sketch::empty());
        sketch::make_dense(&mut dense);
        for step in 0..4000 {
            let update = random_update(&mut rng);
            let before = expected[update.register];
            expected[update.register] = before.max(update.value);
            for bytes in [&mut sparse, &mut dense] {
                let sketch = Sketch::read(bytes).unwrap();
                assert_eq!(
                    sketch.value(update.register),
                    before,
                    "seed {seed}, {update:?}"
                );
                sketch::add(bytes, update, SPARSE_BYTES);
            }
            let sketch = Sketch::read(&sparse).unwrap();
            assert!(sketch.encoding == HllEncoding::Dense || sparse.len() <= SPARSE_BYTES);
            if step % 200 == 0 {
                assert_eq!(values_of(&sketch), expected, "seed {seed}");
                assert_eq!(values_of(&Sketch::read(&dense).unwrap()), expected);
            }
        }
        let is_dense = Sketch::read(&sparse).unwrap().encoding == HllEncoding::Dense;
        became_dense += usize::from(is_dense);
        let values: &[u8; REGISTERS] = expected[..].try_into().unwrap();
        let written = sketch::write(values, true, SPARSE_BYTES);
        assert_eq!(values_of(&Sketch::read(&written).unwrap()), expected);
        assert_eq!(
            sketch::write(values, false, SPARSE_BYTES).len(),
            dense.len()
        );
    }
    assert!((1..12).contains(&became_dense), "{became_dense}");
}

/// All commands either accept a corrupted string, or reject it and leave it unchanged.
#[test]
fn corrupted_strings_are_handled_consistently() {
    let mut rng = Rng::new(5);
    let mut scene = Scene::new();
    scene.run_line("PFADD few a b c d e f g");
    let many: Vec<String> = (0..3000).map(|n| format!("element {n}")).collect();
    let words: Vec<&str> = ["PFADD", "many"]
        .into_iter()
        .chain(many.iter().map(String::as_str))
        .collect();
    with_args(&words, |args| scene.run(args));
    let mut valid = 0;
    for round in 0..3000 {
        let source = ["GET few", "GET many"][usize::from(round % 8 == 0)];
        let reply = scene.run_line(source);
        let start = memchr::memchr(b'\n', &reply).unwrap() + 1;
        let mut bytes = reply[start..reply.len() - 2].to_vec();
        for _ in 0..1 + rng.below(3) {
            let at = rng.below(bytes.len());
            match rng.below(8) {
                0 => bytes.truncate(at + 1),
                1 => bytes.push(rng.number() as u8),
                2 => bytes[at] ^= 1 << rng.below(8),
                _ => {
                    // Mostly corrupt the registers, so that the header stays valid.
                    let at = at.max(sketch::HEADER_BYTES).min(bytes.len() - 1);
                    bytes[at] = rng.number() as u8;
                }
            }
        }
        with_args(&[&b"SET"[..], b"forged", &bytes[..]], |args| {
            scene.run(args)
        });
        let count = scene.run_line("PFCOUNT forged");
        let added = scene.run_line("PFADD forged x y z");
        let replies = [
            scene.run_line("PFCOUNT few forged"),
            scene.run_line("PFMERGE merged forged few"),
            scene.run_line("PFDEBUG ENCODING forged"),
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
            let now = scene.run_line("GET forged");
            assert!(
                now.ends_with(&[&bytes[..], b"\r\n"].concat()),
                "nothing is changed"
            );
            continue;
        }
        valid += 1;
        scene.run_line("PFDEBUG DECODE forged");
        scene.run_line("PFDEBUG GETREG forged");
    }
    assert!(valid > 150, "{valid}");
}
