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
