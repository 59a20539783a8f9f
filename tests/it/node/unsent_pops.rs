//! Popped elements whose replies never left the server go back, and no others.

use crate::kit::{Server, TestClient, Value, eventually, for_each_core_count, integer};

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
fn the_unsent_pops_of_a_killed_node_go_back_once() {
    for (cores, cores_after) in [(1, 4), (5, 1)] {
        let mut server = Server::with_cores(cores, &[]);
        let mut worker = stalled_worker(&server);
        server.kill();
        let reply_bytes = format!("${}\r\n\r\n", JOB_BYTES + 3).len() + JOB_BYTES + 3;
        let delivered = worker.read_to_end().len() / reply_bytes;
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
}
