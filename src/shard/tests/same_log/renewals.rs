//! Checks the list of writes that a read of an expired key need not wait for.

use crate::command::golden::Fixture;
use crate::command::{Flags, Rng, Route, Spec, may_renew, mutation};
use crate::net::resp::OwnedArgs;

use super::log::encode;
use super::requests::{self, Words};

const TTL_MS: u64 = 10;

/// Runs `request` after `delay_ms` on keys that expire after `TTL_MS`. Returns its reply, and the keys that are left
/// after that time.
fn run(request: &Words, keys: &[Vec<u8>], delay_ms: u64) -> (Vec<u8>, Vec<Vec<u8>>) {
    let mut fixture = Fixture::new();
    let start_ms = fixture.now_ms;
    let mut run = |words: &[Vec<u8>], delay_ms| {
        fixture.now_ms = start_ms + delay_ms;
        fixture.run(OwnedArgs::new(words).args())
    };
    for words in requests::setup()
        .iter()
        .filter(|words| keys.contains(&words[1]))
    {
        run(words, 0);
    }
    for key in keys {
        run(&["SET".into(), key.clone(), "1".into(), "NX".into()], 0);
        run(
            &["PEXPIRE".into(), key.clone(), TTL_MS.to_string().into()],
            0,
        );
    }
    let reply = run(request, delay_ms);
    let dumps = keys
        .iter()
        .map(|key| run(&["DUMP".into(), key.clone()], TTL_MS + 1));
    (reply, dumps.collect())
}

#[test]
fn a_write_that_cannot_renew_leaves_its_keys_expired_or_ignores_them() {
    let (mut rng, mut checked) = (Rng::new(1), 0);
    let is_write = |spec: &&&Spec| spec.route == Route::Write && spec.flags.has(Flags::WRITE);
    for spec in requests::COMMANDS.iter().filter(is_write) {
        for _ in 0..40 {
            let request = requests::request(&mut rng, spec, Fixture::new().now_ms + 5000);
            let bytes = encode(0, &request);
            if may_renew(
                &bytes,
                mutation::parse_header(&bytes).unwrap(),
                &mut Vec::new(),
            ) {
                continue;
            }
            let mut keys = Vec::new();
            spec.for_each_key(OwnedArgs::new(&request).args(), |at| {
                keys.push(request[at].clone())
            });
            let (before, after) = (
                run(&request, &keys, TTL_MS - 1),
                run(&request, &keys, TTL_MS + 1),
            );
            assert!(
                before == after || before.1.iter().all(|dump| dump == b"$-1\r\n"),
                "{}",
                request.join(&b' ').escape_ascii()
            );
            checked += 1;
        }
    }
    assert!(checked > 1000, "{checked}");
}
