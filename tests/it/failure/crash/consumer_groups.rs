//! A consumer group across crashes: each stream entry goes to one consumer, is redelivered to that consumer until it is
//! acknowledged with `XACK`, and is never delivered after that.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{KeepOnFailure, SEED_VARIABLE};
use crate::kit::{
    Connection, Node, SMALL_LOG_ARGS, SeededRng, Value, eventually, ok, seed_from_env,
};

const CONSUMER_COUNT: usize = 4;
const ROUNDS: u64 = 4;

/// The minimum number of entries that the consumers acknowledge before each crash.
const ACKS_PER_ROUND_MIN: usize = 15;

/// The state of the stream and its consumer group, as far as the node's replies have confirmed it.
#[derive(Default)]
struct ConfirmedState {
    /// Ids of entries that were added.
    added: BTreeSet<String>,
    /// The consumer to which each entry was delivered.
    delivered: BTreeMap<String, usize>,
    acknowledged: BTreeSet<String>,
}

/// The entry ids in the reply to an `XREADGROUP` on one stream.
fn entry_ids(reply: &Value) -> Vec<String> {
    let Value::Array(streams) = reply else {
        return Vec::new();
    };
    let entries = streams[0].elements()[1].elements().iter();
    entries.map(|entry| entry.elements()[0].text()).collect()
}

fn produce(connection: &mut Connection, confirmed: &Mutex<ConfirmedState>) -> io::Result<()> {
    loop {
        let id = connection.call(&["XADD", "jobs", "*", "job", "1"])?;
        if let Value::Bulk(_) = id {
            confirmed.lock().unwrap().added.insert(id.text());
        }
        std::thread::sleep(Duration::from_micros(300));
    }
}

/// Reads the consumer's pending entries, then new ones. Leaves some entries unacknowledged, so that they are read again
/// after the crash.
fn consume(
    connection: &mut Connection,
    number: usize,
    confirmed: &Mutex<ConfirmedState>,
    rng: &mut SeededRng,
) -> io::Result<()> {
    let name = format!("c{number}");
    let mut after_id = "0".to_string();
    loop {
        let mut request = vec!["XREADGROUP", "GROUP", "g", &name, "COUNT", "5"];
        request.extend(["BLOCK", "50", "STREAMS", "jobs", &after_id]);
        let reply = connection.call(&request)?;
        if let Value::Error(error) = &reply {
            assert!(
                error.starts_with("SHUTDOWN") || error.starts_with("UNCERTAIN"),
                "{error}"
            );
            return Ok(());
        }
        let ids = entry_ids(&reply);
        for id in &ids {
            let owner = {
                let mut confirmed = confirmed.lock().unwrap();
                assert!(
                    !confirmed.acknowledged.contains(id),
                    "{id} was redelivered to {name} after its XACK"
                );
                *confirmed.delivered.entry(id.clone()).or_insert(number)
            };
            assert_eq!(owner, number, "{id} was delivered to two consumers");
            if rng.below(10) < 8 && connection.call(&["XACK", "jobs", "g", id])? == Value::Int(1) {
                confirmed.lock().unwrap().acknowledged.insert(id.clone());
            }
        }
        after_id = match ids.last() {
            Some(last) if after_id != ">" => last.clone(),
            _ => ">".to_string(),
        };
    }
}

/// Runs the producer and the consumers, then kills the node.
fn crash_round(node: Node, confirmed: &Mutex<ConfirmedState>, rng: &mut SeededRng) {
    let port = node.port;
    let stopping = AtomicBool::new(false);
    let enough = confirmed.lock().unwrap().acknowledged.len() + ACKS_PER_ROUND_MIN;
    std::thread::scope(|scope| {
        for number in 0..=CONSUMER_COUNT {
            let mut rng = SeededRng::new(rng.next());
            let stopping = &stopping;
            scope.spawn(move || {
                let connection = Connection::open(port, Duration::from_secs(30));
                let result = connection.and_then(|mut connection| match number {
                    CONSUMER_COUNT => produce(&mut connection, confirmed),
                    _ => consume(&mut connection, number, confirmed, &mut rng),
                });
                assert!(stopping.load(Ordering::SeqCst), "{number}: {result:?}");
            });
        }
        std::thread::sleep(Duration::from_millis(200 + rng.below(800)));
        // On a loaded machine, that sleep may be too short for any entry to be acknowledged.
        let done = || confirmed.lock().unwrap().acknowledged.len();
        eventually("enough acknowledged entries", || done() >= enough);
        stopping.store(true, Ordering::SeqCst);
        node.kill();
    });
}

/// The ids of a consumer's pending entries.
fn pending_ids(connection: &mut Connection, number: usize) -> BTreeSet<String> {
    let reply = connection.run(&format!("XREADGROUP GROUP g c{number} STREAMS jobs 0"));
    entry_ids(&reply).into_iter().collect()
}

#[test]
fn each_stream_entry_is_delivered_to_only_one_consumer_across_crashes() {
    let seed = seed_from_env(SEED_VARIABLE);
    eprintln!("consumer groups: {SEED_VARIABLE}={seed}");
    let mut rng = SeededRng::new(seed);
    for cores in ["1", "4"] {
        let directory = KeepOnFailure(Some(tempfile::tempdir().expect("a directory")));
        let args = [
            &SMALL_LOG_ARGS[..],
            &["--cores", cores, "--durability", "high"],
        ]
        .concat();
        let confirmed = Mutex::new(ConfirmedState::default());
        let mut node = Node::start(directory.path(), &args);
        assert_eq!(node.connect().run("XGROUP CREATE jobs g 0 MKSTREAM"), ok());
        for _ in 0..ROUNDS {
            crash_round(node, &confirmed, &mut rng);
            node = Node::start(directory.path(), &args);
            node.connect();
        }
        let mut connection = node.connect();
        let rest = connection.run("XREADGROUP GROUP g late STREAMS jobs >");
        let rest: BTreeSet<String> = entry_ids(&rest).into_iter().collect();
        let pending: Vec<BTreeSet<String>> = (0..CONSUMER_COUNT)
            .map(|number| pending_ids(&mut connection, number))
            .collect();
        let confirmed = confirmed.into_inner().unwrap();
        for (id, owner) in &confirmed.delivered {
            let is_pending = pending[*owner].contains(id);
            let holders = pending
                .iter()
                .filter(|pending| pending.contains(id))
                .count();
            assert_eq!(
                holders,
                usize::from(is_pending),
                "{id} is pending for another consumer"
            );
            assert!(
                !rest.contains(id),
                "{id} was delivered again as a new entry"
            );
            assert!(
                !(is_pending && confirmed.acknowledged.contains(id)),
                "{id} is pending again after its XACK"
            );
        }
        for id in &confirmed.added {
            let is_somewhere = confirmed.delivered.contains_key(id)
                || rest.contains(id)
                || pending.iter().any(|pending| pending.contains(id));
            assert!(is_somewhere, "{id} is lost");
        }
        let done = confirmed.acknowledged.len();
        eprintln!(
            "{} entries added, {done} acknowledged",
            confirmed.added.len()
        );
        assert!(done >= ROUNDS as usize * ACKS_PER_ROUND_MIN);
    }
}
