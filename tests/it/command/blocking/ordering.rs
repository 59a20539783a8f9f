//! The order in which blocked clients (waiters) are served, and what other clients can observe.

use crate::kit::{TestClient, Value, bulk, for_each_core_count, integer, ok};

use super::{await_blocked, blocked_client, clients_stat, pop_reply};

#[test]
fn waiters_are_served_in_fifo_order() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let mut waiters: Vec<TestClient> = (0..20)
            .map(|n| blocked_client(&server, &mut control, "BLPOP other q 0", n + 1))
            .collect();
        assert_eq!(clients_stat(&mut control, "total_blocking_keys"), 2);
        assert_eq!(clients_stat(&mut control, "clients_in_timeout_table"), 0);
        // Pushes several elements in one command, then several in one pipeline, and finally one when no waiter is left.
        assert_eq!(control.run("RPUSH q 0 1 2 3"), integer(4));
        let pushes: String = (4..20).map(|n| format!("RPUSH q {n}\r\n")).collect();
        control.send(pushes);
        control.replies(16);
        for (n, waiter) in waiters.iter_mut().enumerate() {
            assert_eq!(waiter.reply(), pop_reply(&["q", &n.to_string()]));
        }
        assert_eq!(control.run("RPUSH q last"), integer(1));
        assert_eq!(clients_stat(&mut control, "total_blocking_keys"), 0);
    });
}

/// As in Redis, the client that pushes gets its reply only after all `BLMOVE` commands that the push unblocks have run.
#[test]
fn a_blmove_chain_completes_before_the_push_is_acknowledged() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let links = 12;
        let mut movers: Vec<TestClient> = (0..links)
            .map(|n| {
                let request = format!("BLMOVE link:{n} link:{} LEFT RIGHT 0", n + 1);
                blocked_client(&server, &mut control, &request, n + 1)
            })
            .collect();
        let lengths: String = (0..=links).map(|n| format!("LLEN link:{n}\r\n")).collect();
        for (round, push) in ["LPUSH link:0 x", "RPUSH link:0 x"].into_iter().enumerate() {
            assert_eq!(control.run(push), integer(1));
            control.send(&lengths);
            let mut expected = vec![integer(0); links as usize];
            expected.push(integer(round as i64 + 1));
            assert_eq!(control.replies(links as i64 + 1), expected);
            for (n, mover) in movers.iter_mut().enumerate() {
                assert_eq!(mover.reply(), bulk("x"));
                mover.send(format!("BRPOPLPUSH link:{n} link:{} 0\r\n", n + 1));
            }
            await_blocked(&mut control, links);
        }
    });
}

#[test]
fn commands_pipelined_after_a_blocked_one_wait() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let mut client = server.client();
        client.send("SET before 1\r\nBLPOP a 0\r\nINCR behind\r\nBRPOP a b 0\r\nBLPOP a 0.01\r\nINCR behind\r\n");
        assert_eq!(client.reply(), ok());
        await_blocked(&mut control, 1);
        assert_eq!(control.run("EXISTS behind"), integer(0));
        control.run("RPUSH a 1");
        assert_eq!(client.reply(), pop_reply(&["a", "1"]));
        assert_eq!(client.reply(), integer(1));
        await_blocked(&mut control, 1);
        assert_eq!(control.run("GET behind"), bulk("1"));
        control.run("RPUSH b 2");
        assert_eq!(client.reply(), pop_reply(&["b", "2"]));
        assert_eq!(client.reply(), Value::Nil);
        assert_eq!(client.reply(), integer(2));
        // Many pipelined pops, with enough elements for all.
        let numbers: Vec<String> = (0..100).map(|n| n.to_string()).collect();
        control.run(&format!("RPUSH a {}", numbers.join(" ")));
        client.send("BLPOP a 0\r\n".repeat(100));
        for n in &numbers {
            assert_eq!(client.reply(), pop_reply(&["a", n]));
        }
    });
}

/// The waiter's keys span all shards. A push to any of the keys serves the waiter, and removes it from the wait queues
/// of all its keys.
#[test]
fn any_of_a_waiters_keys_unblocks_it() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let keys: Vec<String> = (0..16).map(|n| format!("many:{n}")).collect();
        let request = format!("BLPOP {} 0", keys.join(" "));
        for key in &keys {
            let mut first = blocked_client(&server, &mut control, &request, 1);
            let mut second = blocked_client(&server, &mut control, &request, 2);
            assert_eq!(clients_stat(&mut control, "total_blocking_keys"), 16);
            assert_eq!(control.run(&format!("LPUSH {key} 1")), integer(1));
            assert_eq!(first.reply(), pop_reply(&[key, "1"]));
            assert_eq!(control.run(&format!("LPUSH {} 2 3", keys[0])), integer(2));
            assert_eq!(second.reply(), pop_reply(&[&keys[0], "3"]));
            assert_eq!(control.run(&format!("LPOP {}", keys[0])), bulk("2"));
            assert_eq!(clients_stat(&mut control, "total_blocking_keys"), 0);
        }
        // If several keys are ready, the first in the request wins.
        control.run("MULTI");
        for key in keys.iter().rev() {
            control.run(&format!("LPUSH {key} x"));
        }
        let mut client = blocked_client(&server, &mut server.client(), &request, 1);
        control.run("EXEC");
        assert_eq!(client.reply(), pop_reply(&["many:0", "x"]));
    });
}

#[test]
fn concurrent_workers_pop_each_job_exactly_once() {
    for_each_core_count(|server| {
        let (workers, jobs) = (12, 150);
        let done: Vec<String> = std::thread::scope(|scope| {
            let work = |worker: usize| {
                let mut client = server.client();
                let pop = [
                    "BLPOP jobs more 0",
                    "BRPOP more jobs 0",
                    "BLMPOP 0 2 jobs more LEFT",
                ];
                let mut done = Vec::new();
                loop {
                    let reply = client.run(pop[worker % 3]);
                    let job = match &reply.elements()[1] {
                        Value::Array(jobs) => jobs[0].text(),
                        job => job.text(),
                    };
                    if job == "end" {
                        return done;
                    }
                    done.push(job);
                }
            };
            let working: Vec<_> = (0..workers).map(|n| scope.spawn(move || work(n))).collect();
            let push = |pusher: usize| {
                let mut client = server.client();
                for job in 0..jobs {
                    let queue = ["jobs", "more"][job % 2];
                    client.run(&format!("LPUSH {queue} {pusher}-{job}")).int();
                }
            };
            let pushing: Vec<_> = (0..4).map(|n| scope.spawn(move || push(n))).collect();
            pushing
                .into_iter()
                .for_each(|thread| thread.join().unwrap());
            // Let the workers drain the queues before sending the end markers.
            let mut control = server.client();
            await_blocked(&mut control, workers as u64);
            control.run(&format!("RPUSH jobs{}", " end".repeat(workers)));
            working
                .into_iter()
                .flat_map(|thread| thread.join().unwrap())
                .collect()
        });
        let mut done = done;
        done.sort();
        let mut all: Vec<String> = (0..4)
            .flat_map(|pusher| (0..jobs).map(move |job| format!("{pusher}-{job}")))
            .collect();
        all.sort();
        assert_eq!(done, all, "each job is popped exactly once");
    });
}
