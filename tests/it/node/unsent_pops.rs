//! Popped elements whose replies never left the server go back, and no others.

use crate::kit::{Server, TestClient, Value, Volume, eventually, for_each_core_count, integer};

const JOBS: usize = 240;
const JOB_BYTES: usize = 100_000;

/// Lists on several shards, so that replies also wait for older ones.
const QUEUES: [&str; 4] = ["a", "b", "c", "d"];

fn number_of(job: &Value) -> usize {
    job.text().trim_end().parse().unwrap()
}

fn queued_jobs(client: &mut TestClient) -> Vec<usize> {
    let lists = QUEUES.map(|queue| client.run(&format!("LRANGE {queue} 0 -1")));
    let mut jobs = Vec::from_iter(lists.iter().flat_map(Value::elements).map(number_of));
    jobs.sort_unstable();
    jobs
}

/// A worker that has popped more than its socket holds, and reads nothing.
fn stalled_worker(server: &Server) -> TestClient {
    let (mut client, mut worker, mut pops) = (server.client(), server.client(), String::new());
    for (number, queue) in (0..JOBS).zip(QUEUES.iter().cycle()) {
        client.call(&[
            "RPUSH",
            queue,
            &format!("{number:03}{}", " ".repeat(JOB_BYTES)),
        ]);
        pops += &format!("LPOP {queue}\r\n");
    }
    worker.send(pops);
    eventually("the pops to run", || {
        client.run("EXISTS a b c d") == integer(0)
    });
    let mut sent = String::new();
    eventually("the socket to fill", || {
        std::thread::sleep(std::time::Duration::from_millis(300));
        let now = client.info_field("total_net_output_bytes");
        let before = std::mem::replace(&mut sent, now);
        before
            .parse::<usize>()
            .is_ok_and(|before| sent.parse::<usize>().unwrap() < before + JOB_BYTES)
    });
    worker
}

#[test]
fn the_unsent_pops_of_a_broken_connection_go_back() {
    for_each_core_count(|server| {
        let (mut worker, mut client) = (stalled_worker(&server), server.client());
        (0..5).for_each(|number| assert_eq!(number_of(&worker.reply()), number));
        drop(worker);
        eventually("the jobs to go back", || {
            client.run("EXISTS a b c d") == integer(4)
        });
        // The jobs in between were in the sockets' buffers.
        let jobs = queued_jobs(&mut client);
        assert!((5..JOBS / 2).contains(&jobs[0]), "{jobs:?}");
        assert_eq!(jobs, Vec::from_iter(jobs[0]..JOBS));
    });
}

#[test]
fn a_stopping_node_does_not_discard_the_pops_in_a_sockets_buffer() {
    let mut server = Server::with_cores(3, &[]);
    let mut worker = stalled_worker(&server);
    server.stop(libc::SIGTERM);
    let delivered = delivered_count(&mut worker);
    server.launch();
    let mut client = server.client();
    eventually("the jobs to go back", || {
        client.run("EXISTS a b c d") == integer(4)
    });
    assert_eq!(queued_jobs(&mut client), Vec::from_iter(delivered..JOBS));
}

/// How many whole replies reach a worker whose connection is closed.
fn delivered_count(worker: &mut TestClient) -> usize {
    let reply_bytes = format!("${}\r\n\r\n", JOB_BYTES + 3).len() + JOB_BYTES + 3;
    worker.read_to_end().len() / reply_bytes
}

#[test]
fn the_unsent_pops_of_a_killed_node_go_back_once() {
    for (cores, cores_after) in [(1, 4), (5, 1)] {
        check_kill(Server::with_cores(cores, &[]), cores_after);
    }
}

#[test]
fn the_unsent_pops_of_a_killed_node_go_back_on_an_overlay_file_system() {
    if let Some(volume) = Volume::mount_overlay() {
        let server = Server::with_cores(3, &["--dir", volume.path().to_str().unwrap()]);
        assert!(volume.path().join("pops").exists());
        check_kill(server, 1);
    }
}

fn check_kill(mut server: Server, cores_after: usize) {
    let mut worker = stalled_worker(&server);
    server.kill();
    let delivered = delivered_count(&mut worker);
    server.launch_with_cores(cores_after);
    let mut client = server.client();
    eventually("the jobs to go back", || {
        client.run("EXISTS a b c d") == integer(4)
    });
    // The send in flight may have had the ends of three replies.
    let jobs = queued_jobs(&mut client);
    assert!(
        (delivered..=delivered + 3).contains(&jobs[0]),
        "{delivered}, {jobs:?}"
    );
    assert_eq!(jobs, Vec::from_iter(jobs[0]..JOBS));

    let taken = number_of(&client.run("LPOP a"));
    server.kill();
    server.launch();
    std::thread::sleep(std::time::Duration::from_millis(500));
    let rest = Vec::from_iter(jobs.into_iter().filter(|job| *job != taken));
    assert_eq!(queued_jobs(&mut server.client()), rest);
}

/// A worker that sends `pops` behind a read whose reply fills its socket, and reads nothing.
fn worker_with_unsent(server: &Server, pops: &str) -> TestClient {
    let fill = "for i = redis.call('llen', 'filler'), 100 do redis.call('rpush', 'filler', (' '):rep(1e5)) end";
    server.client().call(&["EVAL", fill, "0"]);
    let mut worker = server.client();
    // The write delays that reply until the server has taken the pops.
    worker.send(format!("SET delay 1\r\nLRANGE filler 0 -1\r\n{pops}"));
    worker
}

#[test]
fn any_number_of_unsent_pops_go_back_after_a_kill() {
    const POPS: i64 = 40_000;
    const POPS_PER_WORKER: i64 = 2000;
    let mut server = Server::with_cores(1, &[]);
    let mut client = server.client();
    let fill = format!("for i = 1, {POPS} do redis.call('rpush', 'a', i) end");
    client.call(&["EVAL", &fill, "0"]);
    let (pops, mut workers) = ("LPOP a\r\n".repeat(POPS_PER_WORKER as usize), Vec::new());
    while let length @ 1.. = client.run("LLEN a").int() {
        workers.push(worker_with_unsent(&server, &pops));
        eventually("pops to run", || client.run("LLEN a").int() < length);
    }
    server.kill();
    server.launch();
    let mut client = server.client();
    eventually("the jobs to go back", || {
        client.run("LLEN a") == integer(POPS)
    });
}

#[test]
fn a_purged_queue_stays_purged() {
    // What happens to the queue `@` after its only job is popped, and its length once that pop is returned.
    let cases: [(&[&str], i64); 16] = [
        (&[], 1),
        (&["DEL @"], 0),
        (&["UNLINK x y z @"], 0),
        (&["DEL @", "RPUSH @ new"], 1),
        (&["RPUSH @ new", "PEXPIREAT @ 1"], 0),
        (&["RPUSH @ new", "LTRIM @ 0 0"], 2),
        (&["RPUSH @ new", "LTRIM @ 1 -1"], 1),
        (&["LTRIM @ 1 0"], 0),
        (&["RPUSH x@ new", "RENAME x@ @"], 1),
        (&["RPUSH x@ new", "COPY x@ @ REPLACE"], 1),
        (&["RPUSH x@ new", "RENAMENX x@ @"], 2),
        (&["SORT absent STORE @"], 0),
        (&["SELECT 1", "DEL @", "SELECT 0"], 1),
        (&["MULTI", "RPUSH x@ new", "RENAME x@ @", "EXEC"], 1),
        (&["EVAL redis.call('del','x','y','@') 0"], 0),
        (&["EVAL redis.call('del','@')redis.call('info') 0"], 1),
    ];
    // With several shards, the second pop often runs on one that has borrowed the queue.
    let pops = ["LPOP @", "LMPOP 3 none@ nothing@ @ LEFT"];
    let cases = cases.iter().flat_map(|case| pops.map(|pop| (pop, case)));
    let cases = Vec::from_iter(cases.enumerate().map(|(n, case)| (format!("q{n}"), case)));
    for_each_core_count(|server| {
        let (mut client, mut pops) = (server.client(), String::new());
        for (queue, (pop, _)) in &cases {
            assert_eq!(client.run(&format!("RPUSH {queue} job")), integer(1));
            pops += &(pop.replace('@', queue) + "\r\n");
        }
        let worker = worker_with_unsent(&server, &pops);
        for (queue, (_, (lines, _))) in &cases {
            eventually("the pop to run", || {
                client.run(&format!("EXISTS {queue}")) == integer(0)
            });
            for line in *lines {
                client.run(&line.replace('@', queue));
            }
        }
        drop(worker);
        eventually("the jobs to go back", || {
            client.run("EXISTS q0") == integer(1)
        });
        for (queue, (pop, (lines, length))) in &cases {
            let found = client.run(&format!("LLEN {queue}"));
            assert_eq!(found, integer(*length), "{pop}, {lines:?}");
        }
    });
}

#[test]
fn a_sorted_set_stays_empty_once_its_whole_range_is_removed() {
    let cases = [
        ("ZREMRANGEBYSCORE a -inf 0", 1),
        ("ZREMRANGEBYSCORE b -inf +inf", 0),
        ("ZREMRANGEBYRANK c 0 -1", 0),
        ("ZREMRANGEBYLEX d - +", 0),
    ];
    let server = Server::with_cores(3, &[]);
    let (mut client, mut pops) = (server.client(), String::new());
    for queue in QUEUES {
        client.run(&format!("ZADD {queue} 1 job"));
        pops += &format!("ZPOPMIN {queue}\r\n");
    }
    let worker = worker_with_unsent(&server, &pops);
    eventually("the pops to run", || {
        client.run("EXISTS a b c d") == integer(0)
    });
    for (line, _) in cases {
        assert_eq!(client.run(line), integer(0));
    }
    drop(worker);
    eventually("a job to go back", || client.run("EXISTS a") == integer(1));
    for (queue, (line, count)) in QUEUES.iter().zip(cases) {
        assert_eq!(
            client.run(&format!("ZCARD {queue}")),
            integer(count),
            "{line}"
        );
    }
}
