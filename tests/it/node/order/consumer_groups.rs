//! Concurrent consumers in a stream's consumer group: new entries are delivered in order, and each entry is
//! acknowledged by exactly one consumer, even if it was claimed.

use std::collections::BTreeMap;
use std::thread;

use super::for_each_core_layout;
use crate::kit::{SeededRng, Server, Value};

const CONSUMERS: usize = 6;
const PRODUCERS: usize = 3;
const ENTRIES_PER_PRODUCER: usize = 400;

/// An entry's id and, if it was claimed, its previous delivery count.
type DeliveredEntry = (String, i64);

/// Parses an `XREADGROUP` reply for one stream.
fn parse_entries(reply: &Value) -> Vec<DeliveredEntry> {
    let Value::Array(streams) = reply else {
        return Vec::new();
    };
    let entries = streams[0].elements()[1].elements().iter();
    entries
        .map(|entry| {
            let parts = entry.elements();
            (parts[0].text(), parts.get(3).map_or(0, Value::int))
        })
        .collect()
}

fn produce(server: &Server) {
    let mut client = server.client();
    for n in 0..ENTRIES_PER_PRODUCER {
        client.run(&format!("XADD jobs * n {n}"));
    }
}

/// Consumes until a read times out, and returns the entries that this consumer acknowledged. Leaves about one in ten
/// entries unacknowledged, so that they are claimed later.
fn consume(server: &Server, number: usize) -> Vec<DeliveredEntry> {
    let (mut client, mut rng) = (server.client(), SeededRng::new(number as u64));
    let read = format!("XREADGROUP GROUP g c{number} COUNT 7 BLOCK 900 CLAIM 300 STREAMS jobs >");
    let mut acked = Vec::new();
    loop {
        let delivered = parse_entries(&client.run(&read));
        if delivered.is_empty() {
            return acked;
        }
        for (id, deliveries) in delivered {
            if rng.below(10) == 0 {
                continue;
            }
            // `XACK` returns 0 if another consumer has claimed and acknowledged the entry meanwhile.
            if client.run(&format!("XACK jobs g {id}")).int() == 1 {
                acked.push((id, deliveries));
            }
        }
    }
}

#[test]
fn concurrent_consumers_acknowledge_each_stream_entry_exactly_once() {
    for_each_core_layout(&[], |server| {
        let mut control = server.client();
        control.run("XGROUP CREATE jobs g 0 MKSTREAM");
        let acked: Vec<Vec<DeliveredEntry>> = thread::scope(|scope| {
            let work = |number| scope.spawn(move || consume(server, number));
            let working: Vec<_> = (0..CONSUMERS).map(work).collect();
            (0..PRODUCERS).for_each(|_| drop(scope.spawn(|| produce(server))));
            working.into_iter().map(|one| one.join().unwrap()).collect()
        });
        let mut times = BTreeMap::new();
        for acked in &acked {
            let new = acked.iter().filter(|(_, deliveries)| *deliveries == 0);
            let order: Vec<(u64, u64)> = new.map(|(id, _)| parse_id(id)).collect();
            assert!(order.is_sorted(), "new entries are out of order");
            for (id, _) in acked {
                *times.entry(id.clone()).or_insert(0) += 1;
            }
        }
        assert_eq!(times.len(), PRODUCERS * ENTRIES_PER_PRODUCER);
        assert!(times.values().all(|times| *times == 1));
        let claimed = acked.iter().flatten().filter(|(_, times)| *times > 0);
        assert!(claimed.count() > 20, "too few entries were claimed");
        assert_eq!(control.run("XPENDING jobs g").elements()[0].int(), 0);
    });
}

fn parse_id(text: &str) -> (u64, u64) {
    let (ms, seq) = text.split_once('-').expect("an id");
    (ms.parse().unwrap(), seq.parse().unwrap())
}
