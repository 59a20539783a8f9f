//! `SORT` with `BY` and `GET` patterns, which read keys of any shard atomically.

use crate::kit::{Server, TestClient, Value, bulk, for_each_core_count, integer, ok};

/// The list's length. The elements' weights and names are spread over all shards.
const ELEMENTS: i64 = 40;

fn fill(server: &Server) {
    let mut wire = server.client();
    for n in 0..ELEMENTS {
        assert_eq!(wire.run(&format!("RPUSH ids {n}")), integer(n + 1));
        assert_eq!(wire.run(&format!("SET weight:{n} {}", -n)), ok());
        assert_eq!(wire.run(&format!("HSET of:{n} name n{n}")), integer(1));
    }
}

/// The names of these elements.
fn names(elements: impl Iterator<Item = i64>) -> Value {
    Value::Array(elements.map(|n| bulk(format!("n{n}"))).collect())
}

#[test]
fn sort_patterns_read_keys_of_every_shard() {
    for_each_core_count(|server| {
        fill(&server);
        let mut wire = server.client();
        let sorted = names((0..ELEMENTS).rev());
        let by = "BY weight:* GET of:*->name";
        assert_eq!(wire.run(&format!("SORT ids {by}")), sorted);
        assert_eq!(wire.run(&format!("SORT_RO ids {by}")), sorted);
        for destination in ["a", "b", "c", "ids:sorted"] {
            let line = format!("SORT ids {by} STORE {destination}");
            assert_eq!(wire.run(&line), integer(ELEMENTS));
            assert_eq!(wire.run(&format!("LRANGE {destination} 0 -1")), sorted);
        }
        // Works in a transaction, and `STORE` invalidates other clients' watches on the destination.
        let mut other = server.client();
        assert_eq!(wire.run("WATCH a"), ok());
        wire.run("MULTI");
        wire.run("SET weight:0 -1000");
        wire.run(&format!("SORT ids {by} LIMIT 0 2 STORE a"));
        wire.run("LRANGE a 0 -1");
        wire.run("DBSIZE");
        let size = 3 * ELEMENTS - ELEMENTS + 5;
        let expected = [ok(), integer(2), names([0, 39].into_iter()), integer(size)];
        assert_eq!(wire.run("EXEC"), Value::Array(expected.to_vec()));
        assert_eq!(wire.run("WATCH b"), ok());
        assert_eq!(
            other.run("SORT ids BY weight:* LIMIT 0 1 STORE b"),
            integer(1)
        );
        wire.run("MULTI");
        wire.run("GET b");
        assert_eq!(wire.run("EXEC"), Value::Nil);
    });
}

#[test]
fn sort_sees_a_consistent_snapshot() {
    for_each_core_count(|server| {
        fill(&server);
        let write = |wire: &mut TestClient, round: usize| {
            let pairs = (0..ELEMENTS).map(|n| format!("weight:{n} {round}"));
            let pairs: Vec<String> = pairs.collect();
            assert_eq!(wire.run(&format!("MSET {}", pairs.join(" "))), ok());
        };
        let mut wire = server.client();
        write(&mut wire, 0);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut wire = server.client();
                (1..100).for_each(|round| write(&mut wire, round));
            });
            while !writer.is_finished() {
                let read = wire.run("SORT_RO ids BY nosort GET weight:*");
                let stored = wire.run("SORT ids BY nosort GET weight:* STORE seen");
                assert_eq!(stored, integer(ELEMENTS));
                for seen in [read, wire.run("LRANGE seen 0 -1")] {
                    let seen = seen.elements();
                    assert_eq!(seen.len(), ELEMENTS as usize);
                    assert!(seen.iter().all(|one| *one == seen[0]), "{seen:?}");
                }
            }
        });
    });
}

#[test]
fn info_counts_keys_while_sort_borrows_them() {
    for_each_core_count(|server| {
        fill(&server);
        let mut wire = server.client();
        let keys = format!("db0:keys={},", 2 * ELEMENTS + 1);
        std::thread::scope(|scope| {
            let sorter = scope.spawn(|| {
                let mut wire = server.client();
                for _ in 0..100 {
                    wire.run("SORT_RO ids BY weight:* GET of:*->name");
                }
            });
            while !sorter.is_finished() {
                let info = wire.run("INFO keyspace").text();
                assert!(info.contains(&keys), "{info}");
            }
        });
    });
}
