//! A node that comes back to a cluster in which much was written meanwhile says how far it is.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::kit::{Cluster, Value, encode, eventually, field, ok};

/// What is written while a node is away: far more than it applies at once.
const WRITES: usize = 400;
const KEYS_A_WRITE: usize = 2000;

/// What a client waits for at the very most, on a busy machine.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// How long a node may need for what it has missed before it says that it is behind.
const BEHIND_AFTER: Duration = Duration::from_millis(500);

const READY: &str = "ready to accept connections";

fn write_much(cluster: &Cluster, node: usize) {
    let mut connection = cluster.connect(node);
    for write in 0..WRITES {
        let mut words = vec!["MSET".to_string()];
        for key in 0..KEYS_A_WRITE {
            words.push(format!("key:{write}:{key}"));
            words.push(write.to_string());
        }
        let mut request = Vec::new();
        encode(&words, &mut request);
        let done = || {
            connection.send(&request).expect("it listens");
            connection.reply().expect("a reply") == ok()
        };
        // A busy machine may lose its leader.
        eventually("the keys are written", done);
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
    let last = format!("GET key:{}:{}", WRITES - 1, KEYS_A_WRITE - 1);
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
        let answer = cluster.ask(away, &last);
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
