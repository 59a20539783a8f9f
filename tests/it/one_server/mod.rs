//! At the default settings, any deployment gives the replies of one sequential server (`tests/model/`), through every
//! interface. `QUORATE_SEED` selects the pipelines; how they interleave is up to the machine.

mod clients;
mod wrong_histories;

use std::time::{Duration, Instant};

use crate::api::embedded::register_custom_commands;
use crate::api::http::HttpClient;
use crate::groups::split_off;
use crate::kit::{
    Cluster, Connection, SeededRng, Server, TEST_TIMEOUT, eventually, free_port, ok, seed_from_env,
};
use crate::model::workload::{CONNECTIONS, Mix, Workload};
use crate::model::{Coverage, History, Operation};
use clients::Client;

/// Histories are recorded until they contain every kind of event, but no more than these.
const HISTORIES_MAX: u64 = 20;

const LAST_MESSAGE: &str = "last";

struct Test {
    /// How many pipelines of each mix a connection sends in one history.
    pipeline_count: usize,
    /// A node refuses blocking commands.
    has_faults: bool,
}

impl Test {
    fn new(pipeline_count: usize) -> Test {
        Test {
            pipeline_count,
            has_faults: false,
        }
    }

    /// `connect` takes the number of a connection. `observe` connects to a healthy node in the group of the key `a`.
    fn check<C: Client>(&self, connect: impl Fn(usize) -> C, observe: impl Fn() -> Connection) {
        let seed = seed_from_env("QUORATE_SEED");
        let workload = Workload {
            name: "model".into(),
            has_faults: self.has_faults,
            is_stateless: C::IS_STATELESS,
            ttl_ms_max: 10,
        };
        let (mut rng, mut coverage) = (SeededRng::new(seed), Coverage::default());
        for _ in 0..HISTORIES_MAX {
            let (mut operator, mut subscriber) = (observe(), observe());
            assert_eq!(operator.run("FLUSHDB"), ok());
            assert_eq!(operator.run(&workload.create_user()), ok());
            subscriber.run(&format!("SUBSCRIBE {}", workload.name));
            let clients = (0..CONNECTIONS).map(&connect).collect();
            let connections = self.record(&workload, clients, &mut rng);
            operator.pipeline(&workload.publish(LAST_MESSAGE)).unwrap();
            let messages = std::iter::repeat_with(|| subscriber.reply().unwrap());
            let messages = messages.map(|message| message.elements()[2].text());
            let history = History {
                connections,
                messages: messages.take_while(|one| one != LAST_MESSAGE).collect(),
                // `PUBLISH` leaves a slow node out of its count, and a busy machine makes any node slow.
                may_miscount_subscribers: true,
                ..History::default()
            };
            subscriber.run("UNSUBSCRIBE");
            let outcome = history.check(&mut coverage);
            outcome.unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
            if coverage.is_complete() {
                return eprintln!("{coverage:?}");
            }
        }
        panic!("seed {seed}: the histories are trivial: {coverage:?}");
    }

    fn record(
        &self,
        workload: &Workload,
        clients: Vec<impl Client>,
        rng: &mut SeededRng,
    ) -> Vec<Vec<Operation>> {
        let mut clients =
            Vec::from_iter(clients.into_iter().enumerate().map(|(number, mut one)| {
                if let Some(user) = workload.user_of(number) {
                    one.log_in(user);
                }
                let mut rng = SeededRng::new(rng.next());
                let generator = workload.generator(number, move |bound| rng.below(bound));
                (one, generator, Vec::new())
            }));
        for mix in Mix::ALL {
            std::thread::scope(|scope| {
                for (client, generator, operations) in &mut clients {
                    scope.spawn(move || {
                        for _ in 0..self.pipeline_count {
                            operations.extend(run(client, generator.pipeline(mix)));
                        }
                        operations.extend(run(client, generator.last_pipeline()));
                    });
                }
            });
        }
        clients.into_iter().map(|(.., all)| all).collect()
    }
}

fn run(client: &mut impl Client, pipeline: Vec<Vec<String>>) -> Vec<Operation> {
    let lines = pipeline.iter().flatten();
    let commands = Vec::from_iter(lines.map(|line| Vec::from_iter(line.split(' '))));
    let sent = Instant::now();
    let replies = client.run_pipeline(&commands);
    Operation::of_pipeline(pipeline, sent, replies)
}

fn connect(port: u16) -> Connection {
    Connection::open(port, TEST_TIMEOUT).unwrap()
}

fn three_nodes() -> Cluster {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[4, 2, 3]);
    cluster.bootstrap(3);
    cluster
}

#[test]
fn a_node_with_several_shards() {
    let server = Server::with_cores(5, &[]);
    Test::new(80).check(|_| connect(server.port()), || connect(server.port()));
}

#[test]
fn a_leader_and_its_followers() {
    let cluster = three_nodes();
    Test::new(25).check(|number| cluster.connect(number % 3), || cluster.connect(0));
}

#[test]
fn a_follower_that_lags() {
    let cluster = three_nodes();
    let leader = cluster.leader();
    let lagging = (leader + 1) % 3;
    let nodes = [leader, lagging, leader, lagging];
    std::thread::scope(|scope| {
        let test = scope.spawn(|| {
            Test::new(15).check(
                |one| cluster.connect(nodes[one]),
                || cluster.connect(leader),
            );
        });
        while !test.is_finished() {
            for signal in [libc::SIGSTOP, libc::SIGCONT] {
                cluster.signal(lagging, signal);
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    });
}

/// A quarantined node has the leader run its clients' commands.
#[test]
fn a_follower_that_proxies() {
    let cluster = three_nodes();
    let leader = cluster.leader();
    let proxy = (leader + 1) % 3;
    let spoil = ["SELECT 1", "SET spoiled 1", "DEBUG SPOIL spoiled"];
    let mut client = cluster.connect(proxy);
    assert_eq!(spoil.map(|line| client.run(line)), [ok(), ok(), ok()]);
    let is_quarantined = || cluster.raft_field(proxy, "raft_quarantined") == "1";
    eventually("the quarantine", || {
        // Only a write starts a comparison of the replicas.
        cluster.try_run(leader, "INCR writes");
        is_quarantined()
    });
    let test = Test {
        has_faults: true,
        ..Test::new(20)
    };
    let nodes = [leader, proxy, proxy, (leader + 2) % 3];
    test.check(
        |one| cluster.connect(nodes[one]),
        || cluster.connect(leader),
    );
    assert!(is_quarantined());
}

#[test]
fn two_groups() {
    let mut cluster = Cluster::on_loopback(2, &[]).with_cores(&[4, 3]);
    cluster.bootstrap(1);
    split_off(&mut cluster, 1..2, 8192);
    let node_of = |number: usize| number.div_ceil(2) % 2;
    Test::new(20).check(|one| cluster.connect(node_of(one)), || cluster.connect(1));
}

#[test]
fn http_requests() {
    let port = free_port();
    let server = Server::with_cores(4, &["--http-port", &port.to_string()]);
    Test::new(30).check(|_| HttpClient::on_port(port), || connect(server.port()));
}

#[test]
fn embedded_sessions() {
    register_custom_commands();
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let builder = quorate::Node::builder().dir(folder.path()).cores(4);
    let node = builder.port(port).start().unwrap();
    node.ready().wait().unwrap();
    // Only the sessions of guests have a user.
    let open = |number| match number {
        0 => node.session(),
        _ => node.session().of_guest("127.0.0.1:1"),
    };
    Test::new(30).check(open, || connect(port));
    node.stop().wait().unwrap();
}
