//! A node that restarts far behind its cluster reports that it is catching up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::kit::{Cluster, Value, eventually, field, ok};

/// The number of writes made while a node is down. They exceed, several times over, the number of log entries and of
/// bytes that the node may queue for applying.
const MISSED_WRITES: usize = 400;
const PADDING_BYTES: usize = 45_000;

/// A script that takes some milliseconds to apply. Lua is optimized in every build, so catching up takes equally long
/// in debug and release builds.
const SLOW_SET_SCRIPT: &str =
    "for _ = 1, 1000000 do end return redis.call('SET', KEYS[1], ARGV[1])";

/// The longest time that a reply may take, allowing for a busy machine.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node may catch up before it reports that it is loading.
const LOADING_REPORT_DELAY: Duration = Duration::from_millis(500);

const READY_LOG_LINE: &str = "ready to accept connections";

fn write_backlog(cluster: &Cluster, node: usize) {
    let mut connection = cluster.connect(node);
    let padding = "x".repeat(PADDING_BYTES);
    for write in 0..MISSED_WRITES {
        let words = [
            "EVAL",
            SLOW_SET_SCRIPT,
            "1",
            "key",
            &write.to_string(),
            &padding,
        ];
        let done = || connection.call(&words).expect("a reply") == ok();
        // Retry: on a busy machine, the cluster may briefly have no leader.
        eventually("the key is written", done);
    }
}

#[test]
fn a_lagging_node_reports_loading_until_it_is_ready() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let lagging = cluster.follower();
    assert!(cluster.output(lagging).contains(READY_LOG_LINE));
    cluster.stop(lagging);
    write_backlog(&cluster, cluster.leader());
    cluster.start(lagging, &[]);
    // Poll INFO on another thread, because the GET below may block until the node has caught up.
    let (endpoint, is_ready) = (cluster.endpoint(lagging), Arc::new(AtomicBool::new(false)));
    let stop_flag = is_ready.clone();
    let loading = std::thread::spawn(move || {
        let (mut loading, mut longest) = (0, Duration::ZERO);
        while !stop_flag.load(Ordering::SeqCst) {
            let started = Instant::now();
            let info = endpoint.open(REPLY_TIMEOUT);
            let info = info.and_then(|mut started| started.call(&["INFO", "persistence"]));
            let is_loading = |info: Value| field(&info.text(), "loading") == Some("1");
            loading += usize::from(info.is_ok_and(is_loading));
            longest = longest.max(started.elapsed());
        }
        (loading, longest)
    });
    let mut refused = 0;
    let begun = Instant::now();
    loop {
        // If the node logged that it is ready before the request was sent, it must serve the request.
        let ready = cluster.output(lagging).contains(READY_LOG_LINE);
        let started = Instant::now();
        let reply = cluster.try_run(lagging, "GET key");
        assert!(started.elapsed() < REPLY_TIMEOUT, "{reply:?}");
        let flag = cluster.info_field(lagging, "persistence", "loading");
        match reply {
            Some(Value::Error(text)) => {
                assert!(text.starts_with("LOADING "), "{text}");
                assert!(!ready, "LOADING after the node logged that it is ready");
                refused += 1;
            }
            Some(value) => {
                assert_eq!(value.text(), (MISSED_WRITES - 1).to_string());
                if ready {
                    assert_eq!(flag, "0");
                    break;
                }
            }
            // The node's port is not open yet.
            None => {}
        }
        assert!(
            begun.elapsed() < Duration::from_secs(120),
            "the node never became ready"
        );
    }
    is_ready.store(true, Ordering::SeqCst);
    let (loading, longest) = loading.join().expect("the polling thread does not panic");
    let output = cluster.output(lagging);
    eprintln!(
        "ready after {:?}: {refused} refused, {loading} times loading",
        begun.elapsed()
    );
    // If all log entries arrived at once, the node replies to INFO only after applying them. Then no reply shows
    // `loading:1`, but one reply is slow.
    assert!(loading > 0 || longest > LOADING_REPORT_DELAY, "{output}");
    assert!(
        output.contains("catching up: applied log entry "),
        "{output}"
    );
}
