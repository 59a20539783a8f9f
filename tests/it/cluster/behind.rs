//! A node that comes back to a cluster in which much was written meanwhile says how far it is.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::kit::{Cluster, Value, eventually, field, ok};

/// Writes while a node is down: several times what its apply backlog holds, in entries and in bytes.
const WRITES: usize = 400;
const PADDING_BYTES: usize = 45_000;

/// Takes some milliseconds to apply. Lua is optimized in every build, so the time to catch up is the same in all.
const SLOW_SET: &str = "for _ = 1, 1000000 do end return redis.call('SET', KEYS[1], ARGV[1])";

/// What a client waits for at the very most, on a busy machine.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// How long a node may need for what it has missed before it says that it is behind.
const BEHIND_AFTER: Duration = Duration::from_millis(500);

const READY: &str = "ready to accept connections";

fn write_much(cluster: &Cluster, node: usize) {
    let mut connection = cluster.connect(node);
    let padding = "x".repeat(PADDING_BYTES);
    for write in 0..WRITES {
        let words = ["EVAL", SLOW_SET, "1", "key", &write.to_string(), &padding];
        let done = || connection.call(&words).expect("a reply") == ok();
        // A busy machine may lose its leader.
        eventually("the key is written", done);
    }
}

#[test]
fn a_node_that_is_behind_says_so_until_it_is_ready() {
    let mut cluster = Cluster::of_three(&[]);
    let away = cluster.follower();
    assert!(cluster.said(away).contains(READY));
    cluster.stop(away);
    write_much(&cluster, cluster.leader());
    cluster.start(away, &[]);
    // Asked apart: what is read below may have to wait until all is here.
    let (entrance, is_ready) = (cluster.entrance(away), Arc::new(AtomicBool::new(false)));
    let until = is_ready.clone();
    let loading = std::thread::spawn(move || {
        let (mut loading, mut longest) = (0, Duration::ZERO);
        while !until.load(Ordering::SeqCst) {
            let asked = Instant::now();
            let info = entrance.open(ANSWER_MAX);
            let info = info.and_then(|mut asked| asked.call(&["INFO", "persistence"]));
            let is_loading = |info: Value| field(&info.text(), "loading") == Some("1");
            loading += usize::from(info.is_ok_and(is_loading));
            longest = longest.max(asked.elapsed());
        }
        (loading, longest)
    });
    let mut refused = 0;
    let begun = Instant::now();
    loop {
        // What it had said before it was asked holds.
        let ready = cluster.said(away).contains(READY);
        let asked = Instant::now();
        let answer = cluster.ask(away, "GET key");
        assert!(asked.elapsed() < ANSWER_MAX, "{answer:?}");
        let flag = cluster.info(away, "persistence", "loading");
        match answer {
            Some(Value::Error(text)) => {
                assert!(text.starts_with("LOADING "), "{text}");
                assert!(!ready, "it said that it was ready");
                refused += 1;
            }
            Some(value) => {
                assert_eq!(value.text(), (WRITES - 1).to_string());
                if ready {
                    assert_eq!(flag, "0");
                    break;
                }
            }
            // Its port is not open yet.
            None => {}
        }
        assert!(begun.elapsed() < Duration::from_secs(120), "never ready");
    }
    is_ready.store(true, Ordering::SeqCst);
    let (loading, longest) = loading.join().expect("it ends");
    let said = cluster.said(away);
    eprintln!(
        "ready after {:?}: {refused} refused, {loading} times loading",
        begun.elapsed()
    );
    // Where all of it came at once, the node answers once that is applied, and is ready then.
    assert!(loading > 0 || longest > BEHIND_AFTER, "{said}");
    assert!(said.contains("catching up: applied log entry "), "{said}");
}
