//! Readers see only what a single Redis could show: writes in their order, and no expired key that returns.

use std::thread::sleep;
use std::time::Duration;

use quorate::base::clock::now_ms;

use crate::kit::{Cluster, Connection, LinkFaults, Server, TEST_TIMEOUT, Value, bulk, command, ok};

#[test]
fn a_popped_job_exists_although_its_shard_is_busy() {
    let server = Server::with_cores(5, &[]);
    let connect = || Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    let (mut producer, mut workers) = (connect(), [(); 5].map(|()| connect()));
    let members = String::from_iter((0..2000).map(|number| format!(" {number} {number}")));
    for job in 0..20 {
        let (tag, queue) = (format!("{{{}}}", job % 4), format!("queue:{}", job % 7));
        producer.run(&format!("ZADD {tag}scores{members}"));
        let worker = &mut workers[job % 5];
        worker.send(&command(&["BRPOP", &queue, "0"])).unwrap();
        let mut lines = vec![format!("ZUNIONSTORE {tag}top 1 {tag}scores"); 20];
        lines.extend([
            format!("SET {tag}{job} payload"),
            format!("LPUSH {queue} {tag}{job}"),
        ]);
        std::thread::scope(|scope| {
            scope.spawn(|| producer.pipeline(&lines).unwrap());
            let key = worker.reply().unwrap().elements()[1].text();
            assert_eq!(worker.run(&format!("GET {key}")), bulk("payload"));
        });
    }
}

#[test]
fn a_key_that_was_read_as_expired_is_not_renewed() {
    const DELAY_MS: u64 = 30;
    let Some(mut cluster) = Cluster::with_network(3, &[]).map(|cluster| cluster.with_cores(&[3]))
    else {
        return;
    };
    cluster.bootstrap(3);
    cluster.network().set_all_links(LinkFaults {
        delay: Duration::from_millis(DELAY_MS),
        ..LinkFaults::default()
    });
    let mut owner = cluster.connect(cluster.leader());
    let mut readers = [cluster.leader(), cluster.follower()].map(|node| cluster.connect(node));
    for round in 0..20 {
        if round == 12 {
            assert_eq!(owner.run("CONFIG SET read-lease yes"), ok());
        }
        let (key, expiry_ms) = (format!("lock:{round}"), now_ms() + 300);
        assert_eq!(owner.run(&format!("SET {key} mine PXAT {expiry_ms}")), ok());
        sleep(Duration::from_millis(
            (expiry_ms - DELAY_MS / 2).saturating_sub(now_ms()),
        ));
        owner.send(&command(&["PEXPIRE", &key, "60000"])).unwrap();
        let reader = &mut readers[round % 2];
        let first = reader.run(&format!("GET {key}"));
        owner.reply().unwrap();
        let second = reader.run(&format!("GET {key}"));
        assert!(
            first != Value::Nil || second == Value::Nil,
            "{key} has returned"
        );
    }
}

#[test]
fn a_reader_that_finds_a_lock_expired_sees_what_was_written_under_it() {
    const DELAY_MS: u64 = 30;
    let Some(mut cluster) = Cluster::with_network(3, &[]).map(|cluster| cluster.with_cores(&[3]))
    else {
        return;
    };
    cluster.bootstrap(3);
    cluster.network().set_all_links(LinkFaults {
        delay: Duration::from_millis(DELAY_MS),
        ..LinkFaults::default()
    });
    let nodes = [cluster.leader(), cluster.follower()];
    let [mut owners, mut readers] = [(); 2].map(|()| nodes.map(|node| cluster.connect(node)));
    for round in 0..16 {
        let (owner, reader) = (&mut owners[round % 2], &mut readers[round / 2 % 2]);
        let (lock, data, expiry_ms) = (
            format!("lock{round}"),
            format!("data{round}"),
            now_ms() + 400,
        );
        assert_eq!(
            owner.run(&format!("SET {lock} mine PXAT {expiry_ms}")),
            ok()
        );
        // The writes reach the leader shortly before the expiry.
        let lead_ms = DELAY_MS / 2 + DELAY_MS * (round % 2) as u64;
        sleep(Duration::from_millis(
            (expiry_ms - lead_ms).saturating_sub(now_ms()),
        ));
        let check = command(&[["DEL", "EXISTS"][round / 4 % 2], &lock]);
        owner
            .send(&[command(&["SET", &data, "new"]), check].concat())
            .unwrap();
        let travel_ms = DELAY_MS * (round / 2 % 2) as u64;
        sleep(Duration::from_millis(
            (expiry_ms + 2 - travel_ms).saturating_sub(now_ms()),
        ));
        let seen = reader.run(&format!("MGET {lock} {data}"));
        assert_eq!(owner.reply().unwrap(), ok());
        let was_alive = owner.reply().unwrap().int() == 1;
        assert!(
            !was_alive || seen.elements() != [Value::Nil, Value::Nil],
            "round {round}"
        );
    }
}

#[test]
fn the_reads_of_a_pipeline_never_go_back() {
    const PAIRS: usize = 8;
    let server = Server::with_cores(5, &[]);
    let connect = || Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    let (mut writer, mut reader) = (connect(), connect());
    let lines = |names: [&str; 2], line: &dyn Fn(String) -> String| {
        Vec::from_iter((0..PAIRS).flat_map(|pair| names.map(|name| line(format!("{name}{pair}")))))
    };
    let reads = vec![lines(["flag", "data"], &|key| format!("GET {key}")); 20].concat();
    // Every other value is large enough to be sent without a copy.
    let value = |round: usize| format!("{round:05}{}", "x".repeat(round % 2 * 40_000));
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            for round in 0..300 {
                let writes = lines(["data", "flag"], &|key| {
                    format!("SET {key} {}", value(round))
                });
                writer.pipeline(&writes).unwrap();
            }
        });
        while !writing.is_finished() {
            for pair in reader.pipeline(&reads).unwrap().chunks(2) {
                let [flag, data] = [0, 1].map(|at| pair[at].bytes().first_chunk::<5>());
                assert!(
                    flag <= data,
                    "the flag of round {flag:?}, and then the data of {data:?}"
                );
            }
        }
    });
}
