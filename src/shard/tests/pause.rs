//! Tests that no write changes the data after the freeze of a `CLIENT PAUSE`, with any number of shards.

use crate::data::value::Digest;

use super::generator::{Generator, words};
use super::node::Node;
use super::run_seeds;

const FREEZE: &str = "__pause freeze 1000000 false";

const WRITES: [&str; 8] = [
    "SET a 2",
    "MSET a 3 b 3 c 3 d 3",
    "RENAME b e",
    "LPOP list",
    "EVAL return(redis.call('incr','c')) 0",
    // The version of the first write in the log.
    "__evict d \0\0\0\x01\0\0\0\0",
    "SWAPDB 0 1",
    "FLUSHALL",
];

/// The digest after a log with an entry for each of `lines`, on which several shards and a single one agree.
fn digest_after(seed: u64, shards: usize, lines: &[&str]) -> Digest {
    let mut generator = Generator::new(seed, shards);
    for line in ["MSET a 1 b 1 c 1 d 1", "RPUSH list x y"]
        .iter()
        .chain(lines)
    {
        generator.push(0, &words(line));
        generator.end_batch(0..generator.payload.len());
        generator.end_delivery();
    }
    let (scenario, _, digest) = generator.finish();
    let mut node = Node::new(seed, shards);
    node.run(&scenario);
    assert_eq!(node.digest(), digest);
    digest
}

#[test]
fn writes_have_no_effect_between_the_freeze_and_the_thaw() {
    run_seeds(0..2, [1, 2, 4], |seed, shards| {
        let digest = |lines: &[&str]| digest_after(seed, shards, lines);
        let end = ["__pause thaw", "__pause release"];
        let unchanged = digest(&[FREEZE, end[0], end[1]]);
        for write in WRITES {
            assert_eq!(
                digest(&[FREEZE, write, end[0], end[1]]),
                unchanged,
                "{write}"
            );
            assert_ne!(
                digest(&[FREEZE, end[0], write, end[1]]),
                unchanged,
                "{write}"
            );
        }
    });
}
