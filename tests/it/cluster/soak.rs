//! Starts a cluster on the data directories of each earlier release, and runs `redis-benchmark` through rounds of
//! overlapping disk, pause and partition faults. Every acknowledged write is then read back from every node.
//!
//! `QUORATE_SOAK_BINARY` names the build under test. `QUORATE_SOAK_ROUNDS` sets the number of rounds, and
//! `QUORATE_SOAK_SEED` the random seed.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{sleep, spawn};
use std::time::Duration;

use crate::kit::{
    Cluster, NodeEndpoint, SeededRng, Value, Volume, bulk, ok, program, seed_from_env,
};
use crate::releases::{RELEASES, release_binary};

/// The maximum number of writes that one writer sends, regardless of the number of rounds.
const WRITES_MAX: u64 = 1_000_000;

/// Keys whose `SET` was acknowledged. Each key's value is its name.
#[derive(Default)]
struct AckedWrites {
    acknowledged: Mutex<Vec<String>>,
    stop: AtomicBool,
}

impl AckedWrites {
    fn count(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    fn run_writer(&self, endpoint: &NodeEndpoint, writer: usize) {
        let mut connection = None;
        for number in (0..WRITES_MAX).take_while(|_| !self.stop.load(Ordering::Relaxed)) {
            sleep(Duration::from_millis(5));
            connection = connection.or_else(|| endpoint.open(Duration::from_secs(15)).ok());
            let key = format!("soak:{writer}:{number}");
            match connection
                .as_mut()
                .map(|open| open.call(&["SET", &key, &key]))
            {
                Some(Ok(reply)) if reply == ok() => self.acknowledged.lock().unwrap().push(key),
                Some(Ok(_refused)) => {}
                _ => connection = None,
            }
        }
    }

    /// Checks with stale reads that the node itself has every acknowledged write.
    fn expect_all_on_node(&self, cluster: &Cluster, node: usize) {
        let mut connection = cluster.connect(node);
        assert_eq!(connection.run("CLIENT CONSISTENCY stale"), ok());
        for keys in self.acknowledged.lock().unwrap().chunks(500) {
            let values = Value::Array(keys.iter().map(|key| bulk(key.as_str())).collect());
            assert_eq!(
                connection.run(&format!("MGET {}", keys.join(" "))),
                values,
                "node {node}"
            );
        }
    }
}

struct StopWritersOnDrop(Arc<AckedWrites>);

impl Drop for StopWritersOnDrop {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

/// A `redis-benchmark` process; killed when dropped. It exits at the first error reply, so each round starts a new one.
struct Benchmark(Child);

impl Benchmark {
    fn start(cluster: &Cluster, node: usize, requests: u64) -> Benchmark {
        let address = cluster.address(node);
        let (_, port) = address.split_once(':').unwrap();
        let line =
            format!("-h 127.0.0.1 -p {port} -t set,get -c 4 -r 1000 -d 2000 -q -n {requests}");
        let mut command = Command::new("redis-benchmark");
        command
            .args(line.split(' '))
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        cluster.set_namespace(node, &mut command);
        Benchmark(command.spawn().unwrap())
    }
}

impl Drop for Benchmark {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Injects a disk fault, a partition and a pause, each while the previous ones are still active.
fn run_fault_round(cluster: &mut Cluster, volumes: &[Volume], rng: &mut SeededRng) {
    let wait = |rng: &mut SeededRng, ms: u64| sleep(Duration::from_millis(rng.below(ms)));
    let leader = cluster.leader();
    let victim = |rng: &mut SeededRng| {
        if rng.one_in(2) { leader } else { rng.below(3) }
    };
    let _load = Benchmark::start(cluster, rng.below(3), 100_000);
    wait(rng, 200);
    let disks = match rng.one_in(2) {
        true => vec![(leader + 1) % 3, (leader + 2) % 3],
        false => vec![victim(rng)],
    };
    let degrade = *rng.pick(&[Volume::fill, Volume::fill, Volume::freeze]);
    disks.iter().for_each(|node| degrade(&volumes[*node]));
    wait(rng, 1200);
    let (partitioned, kind) = (victim(rng), rng.below(3u64));
    for other in (0..3).filter(|other| *other != partitioned) {
        match kind {
            0 => cluster.network().partition_one_way(partitioned, other),
            1 => cluster.network().partition_one_way(other, partitioned),
            _ => cluster.network().partition(partitioned, other),
        }
    }
    let paused = victim(rng);
    // Send the signal directly: `Cluster::pause` would wait for threads that are stuck on a frozen disk.
    // SAFETY: kill takes no pointers, and the pid belongs to a child that has not been reaped.
    unsafe { libc::kill(cluster.process_id(paused) as i32, libc::SIGSTOP) };
    wait(rng, 2500);
    cluster.resume(paused);
    wait(rng, 300);
    cluster.network().heal();
    wait(rng, 500);
    volumes.iter().for_each(Volume::thaw);
    // Sometimes kill all nodes, which loses the log appends that wait for disk space. The followers restart first, and
    // so elect a new leader without the old one.
    if rng.one_in(3) {
        (0..3).for_each(|node| cluster.kill(node));
        volumes.iter().for_each(Volume::free);
        (1..3).for_each(|step| cluster.start((leader + step) % 3, &[]));
        cluster.leader();
        cluster.start(leader, &[]);
    }
    volumes.iter().for_each(Volume::free);
    cluster.await_writable_voters(3);
}

fn run_soak_from_release(release: &str) {
    let args = [
        "--log-segment-size",
        "1mb",
        "--checkpoint-log-size",
        "8mb",
        "--durability",
        "high",
    ];
    let Some(cluster) = Cluster::with_network(3, &args) else {
        return;
    };
    let mut cluster = cluster.with_cores(&[1, 2, 4]);
    let volumes: Option<Vec<Volume>> = (0..3).map(|_| Volume::mount(512)).collect();
    let Some(volumes) = volumes else { return };
    (0..3).for_each(|node| cluster.set_directory(node, &volumes[node].path().join("data")));
    cluster.set_program(release_binary(release));
    cluster.bootstrap(3);
    let writes = Arc::new(AckedWrites::default());
    let stop = StopWritersOnDrop(writes.clone());
    let writers = [0, 1, 2].map(|node| {
        let (writes, endpoint) = (writes.clone(), cluster.endpoint(node));
        spawn(move || writes.run_writer(&endpoint, node))
    });
    let progress = |cluster: &Cluster, count: usize| {
        let goal = writes.count() + count;
        cluster.poll_until_some("more acknowledged writes", |_| {
            (writes.count() >= goal).then_some(())
        });
    };
    progress(&cluster, 200);
    assert_eq!(cluster.connect(0).run("SAVE"), ok());
    progress(&cluster, 200);
    (0..3).for_each(|node| cluster.kill(node));

    let tested = std::env::var_os("QUORATE_SOAK_BINARY");
    cluster.set_program(tested.map_or_else(|| program().into(), PathBuf::from));
    (0..3).for_each(|node| cluster.start(node, &[]));
    cluster.await_writable_voters(3);
    let rounds = std::env::var("QUORATE_SOAK_ROUNDS").map_or(100, |text| text.parse().unwrap());
    let mut rng = SeededRng::new(seed_from_env("QUORATE_SOAK_SEED"));
    for number in 1..=rounds {
        run_fault_round(&mut cluster, &volumes, &mut rng);
        progress(&cluster, 10);
        eprintln!(
            "{release}: round {number}, {} writes acknowledged",
            writes.count()
        );
    }
    assert!(
        Benchmark::start(&cluster, cluster.leader(), 2000)
            .0
            .wait()
            .unwrap()
            .success()
    );
    drop(stop);
    writers
        .into_iter()
        .for_each(|writer| writer.join().unwrap());
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start(node, &[]));
    cluster.await_writable_voters(3);
    cluster.expect_equal_digests();
    (0..3).for_each(|node| writes.expect_all_on_node(&cluster, node));
    eprintln!(
        "{release}: all {} writes read back from each node",
        writes.count()
    );
}

#[test]
#[ignore = "about ten minutes, and builds the releases"]
fn no_acknowledged_write_is_lost_under_overlapping_faults_after_an_upgrade() {
    let test = std::thread::current().name().unwrap().to_string();
    std::thread::scope(|scope| {
        for release in RELEASES {
            // A skipped test is reported under the current thread's name, so give each thread the test's name.
            let thread = std::thread::Builder::new().name(test.clone());
            thread
                .spawn_scoped(scope, || run_soak_from_release(release))
                .unwrap();
        }
    });
}
