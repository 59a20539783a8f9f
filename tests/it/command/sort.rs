//! `SORT` with `BY` and `GET` patterns, which read keys of any shard atomically.

use crate::kit::{Server, TestClient, Value, bulk, for_each_core_count, integer, ok};

/// The length of the list `ids`. The keys with its elements' weights and names are spread over all shards.
const LIST_LENGTH: i64 = 40;

fn populate(server: &Server) {
    let mut client = server.client();
    for n in 0..LIST_LENGTH {
        assert_eq!(client.run(&format!("RPUSH ids {n}")), integer(n + 1));
        assert_eq!(client.run(&format!("SET weight:{n} {}", -n)), ok());
        assert_eq!(client.run(&format!("HSET of:{n} name n{n}")), integer(1));
    }
}

/// The expected reply of `GET of:*->name` for these elements.
fn expected_names(elements: impl Iterator<Item = i64>) -> Value {
    Value::Array(elements.map(|n| bulk(format!("n{n}"))).collect())
}

#[test]
fn sort_patterns_read_keys_of_every_shard() {
    for_each_core_count(|server| {
        populate(&server);
        let mut client = server.client();
        let sorted = expected_names((0..LIST_LENGTH).rev());
        let by = "BY weight:* GET of:*->name";
        assert_eq!(client.run(&format!("SORT ids {by}")), sorted);
        assert_eq!(client.run(&format!("SORT_RO ids {by}")), sorted);
        for destination in ["a", "b", "c", "ids:sorted"] {
            let line = format!("SORT ids {by} STORE {destination}");
            assert_eq!(client.run(&line), integer(LIST_LENGTH));
            assert_eq!(client.run(&format!("LRANGE {destination} 0 -1")), sorted);
        }
        // `SORT` works in a transaction, and `STORE` invalidates other clients' watches on the destination.
        let mut other = server.client();
        assert_eq!(client.run("WATCH a"), ok());
        client.run("MULTI");
        client.run("SET weight:0 -1000");
        client.run(&format!("SORT ids {by} LIMIT 0 2 STORE a"));
        client.run("LRANGE a 0 -1");
        client.run("DBSIZE");
        let size = 3 * LIST_LENGTH - LIST_LENGTH + 5;
        let expected = [
            ok(),
            integer(2),
            expected_names([0, 39].into_iter()),
            integer(size),
        ];
        assert_eq!(client.run("EXEC"), Value::Array(expected.to_vec()));
        assert_eq!(client.run("WATCH b"), ok());
        assert_eq!(
            other.run("SORT ids BY weight:* LIMIT 0 1 STORE b"),
            integer(1)
        );
        client.run("MULTI");
        client.run("GET b");
        assert_eq!(client.run("EXEC"), Value::Nil);
    });
}

#[test]
fn sort_sees_a_consistent_snapshot() {
    for_each_core_count(|server| {
        populate(&server);
        let write = |client: &mut TestClient, round: usize| {
            let pairs = (0..LIST_LENGTH).map(|n| format!("weight:{n} {round}"));
            let pairs: Vec<String> = pairs.collect();
            assert_eq!(client.run(&format!("MSET {}", pairs.join(" "))), ok());
        };
        let mut client = server.client();
        write(&mut client, 0);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut client = server.client();
                (1..100).for_each(|round| write(&mut client, round));
            });
            while !writer.is_finished() {
                let read = client.run("SORT_RO ids BY nosort GET weight:*");
                let stored = client.run("SORT ids BY nosort GET weight:* STORE seen");
                assert_eq!(stored, integer(LIST_LENGTH));
                for seen in [read, client.run("LRANGE seen 0 -1")] {
                    let seen = seen.elements();
                    assert_eq!(seen.len(), LIST_LENGTH as usize);
                    assert!(seen.iter().all(|one| *one == seen[0]), "{seen:?}");
                }
            }
        });
    });
}

#[test]
fn info_key_count_is_unchanged_while_sort_reads_other_shards() {
    for_each_core_count(|server| {
        populate(&server);
        let mut client = server.client();
        let keys = format!("db0:keys={},", 2 * LIST_LENGTH + 1);
        std::thread::scope(|scope| {
            let sorter = scope.spawn(|| {
                let mut client = server.client();
                for _ in 0..100 {
                    client.run("SORT_RO ids BY weight:* GET of:*->name");
                }
            });
            while !sorter.is_finished() {
                let info = client.run("INFO keyspace").text();
                assert!(info.contains(&keys), "{info}");
            }
        });
    });
}
