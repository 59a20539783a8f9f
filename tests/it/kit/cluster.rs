//! Several nodes that are to be one cluster.
//!
//! They live together in a network namespace of their own, or each in one, joined by a switch that
//! the test controls; on the machine's loopback where no namespace can be made. A node keeps its
//! port and its directory over its lives. Nodes must be started by the thread that outlives them:
//! they end with it.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::network::{Namespace, Network, host};
use super::{Connection, Node, NodeExit, TEST_TIMEOUT, Value, field};

/// Small files, so that a node that was away for a while needs a checkpoint.
pub const SMALL_LOG: [&str; 4] = ["--checkpoint-log-size", "1mb", "--log-segment-size", "1mb"];

/// Port of the first node, in a namespace of its own.
const PORT: u16 = 7001;

/// Where the clients of a node reach it: beside it.
#[derive(Clone)]
pub struct NodeEndpoint {
    namespace: Option<Arc<Namespace>>,
    address: SocketAddr,
}

impl NodeEndpoint {
    /// # Errors
    /// When nobody accepts.
    pub fn open(&self, timeout: Duration) -> io::Result<Connection> {
        Connection::from_stream(self.stream()?, timeout)
    }

    /// # Errors
    /// When nobody accepts.
    pub fn stream(&self) -> io::Result<TcpStream> {
        self.in_namespace(|| TcpStream::connect_timeout(&self.address, Duration::from_secs(1)))
    }

    /// Another address beside the node.
    pub fn at(&self, address: SocketAddr) -> NodeEndpoint {
        NodeEndpoint {
            namespace: self.namespace.clone(),
            address,
        }
    }

    /// Listens on a free port beside the node.
    pub fn listen(&self) -> TcpListener {
        self.in_namespace(|| TcpListener::bind(("127.0.0.1", 0)))
            .expect("a free port")
    }

    fn in_namespace<T>(&self, action: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        match &self.namespace {
            Some(namespace) => namespace.inside(action),
            None => action(),
        }
    }
}

struct Member {
    host: String,
    port: u16,
    namespace: Option<Arc<Namespace>>,
    node: Option<Node>,
    directory: PathBuf,
    cores: usize,
}

/// The nodes, by number from 0 on.
pub struct Cluster {
    members: Vec<Member>,
    network: Option<Network>,
    program: PathBuf,
    env_var: Option<(&'static str, &'static str)>,
    args: Vec<String>,
    root: Option<tempfile::TempDir>,
}

impl Cluster {
    /// Room for nodes that share a loopback.
    pub fn on_loopback(count: usize, cores: usize, args: &[&str]) -> Cluster {
        let namespace = match Namespace::create() {
            Ok(namespace) => Some(Arc::new(namespace)),
            Err(error) => {
                eprintln!("on the machine's loopback: no network namespace: {error}");
                None
            }
        };
        let port_of = |node: usize| match &namespace {
            Some(_) => PORT + node as u16,
            None => super::free_port(),
        };
        let members = (0..count).map(|node| ("127.0.0.1".into(), port_of(node), namespace.clone()));
        Cluster::of(members.collect(), None, cores, args)
    }

    /// Three nodes that share a loopback, begun, with one core each.
    pub fn of_three(args: &[&str]) -> Cluster {
        let mut cluster = Cluster::on_loopback(3, 1, args);
        cluster.bootstrap(3);
        cluster
    }

    /// Room for nodes with a network between them that can be cut; none where that cannot be made.
    pub fn with_network(count: usize, cores: usize, args: &[&str]) -> Option<Cluster> {
        match Network::create(count) {
            Ok(network) => {
                let member = |node| (host(node), PORT, Some(network.namespace(node)));
                let members = (0..count).map(member).collect();
                Some(Cluster::of(members, Some(network), cores, args))
            }
            Err(error) => {
                super::skip(&format!("cannot create a network namespace: {error}"));
                None
            }
        }
    }

    fn of(
        members: Vec<(String, u16, Option<Arc<Namespace>>)>,
        network: Option<Network>,
        cores: usize,
        args: &[&str],
    ) -> Cluster {
        let root = tempfile::tempdir().expect("a directory");
        let members = members.into_iter().enumerate();
        let members = members.map(|(number, (host, port, namespace))| Member {
            host,
            port,
            namespace,
            node: None,
            directory: root.path().join(format!("node{number}")),
            cores,
        });
        Cluster {
            members: members.collect(),
            network,
            program: super::program().into(),
            env_var: None,
            args: args.iter().map(ToString::to_string).collect(),
            root: Some(root),
        }
    }

    /// Gives each node its own number of cores.
    pub fn with_cores(mut self, cores: &[usize]) -> Cluster {
        for (member, cores) in self.members.iter_mut().zip(cores) {
            member.cores = *cores;
        }
        self
    }

    /// Nodes run this binary from their next start on.
    pub fn set_program(&mut self, program: PathBuf) {
        self.program = program;
    }

    /// Nodes have this in their environment from their next start on.
    pub fn set_env_var(&mut self, env_var: Option<(&'static str, &'static str)>) {
        self.env_var = env_var;
    }

    pub fn count(&self) -> usize {
        self.members.len()
    }

    /// The network between the nodes.
    ///
    /// # Panics
    /// Where the nodes live together.
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("nodes that live apart")
    }

    pub fn address(&self, node: usize) -> String {
        format!("{}:{}", self.members[node].host, self.members[node].port)
    }

    /// The addresses of the first `count` nodes, as `--cluster-peers` has them.
    pub fn peers(&self, count: usize) -> String {
        let peers: Vec<String> = (0..count).map(|node| self.address(node)).collect();
        peers.join(",")
    }

    pub fn endpoint(&self, node: usize) -> NodeEndpoint {
        let member = &self.members[node];
        NodeEndpoint {
            namespace: member.namespace.clone(),
            address: SocketAddr::from(([127, 0, 0, 1], member.port)),
        }
    }

    /// Starts the first `count` nodes as a cluster, and waits until all serve.
    pub fn bootstrap(&mut self, count: usize) {
        let (peers, expected) = (self.peers(count), count.to_string());
        for node in 0..count {
            self.start(node, &["--cluster-peers", &peers, "--expect", &expected]);
        }
        self.wait_for_all(count);
    }

    /// Starts a node on what it has, with `args` behind those of all.
    pub fn start(&mut self, node: usize, args: &[&str]) {
        self.start_with(node, args, self.env_var);
    }

    /// As [`Cluster::start`], with a variable in its environment.
    pub fn start_with(&mut self, node: usize, args: &[&str], env_var: Option<(&str, &str)>) {
        let cores = self.members[node].cores.to_string();
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let core = (node % cpus).to_string();
        let member = &mut self.members[node];
        assert!(member.node.is_none(), "node {node} runs");
        let mut all = vec!["--cores", &cores];
        if self.network.is_some() {
            // Peers come from elsewhere, clients from beside it.
            all.extend(["--bind", &member.host, "127.0.0.1"]);
            all.extend(["--cluster-secret", "of the test"]);
        }
        if member.cores == 1 {
            // Spread over the machine, and in every run alike.
            all.extend(["--core-list", &core]);
        }
        all.extend(self.args.iter().map(String::as_str));
        all.extend(args);
        await_ports_free(member);
        let enter_hook = member.namespace.as_ref().map(|one| one.enter_hook());
        let prepare = |command: &mut Command| {
            command.envs(env_var);
            if let Some(enter_hook) = enter_hook {
                // SAFETY: a system call that is allowed between fork and exec.
                unsafe { command.pre_exec(enter_hook) };
            }
        };
        member.node = Some(Node::start_at(
            &self.program,
            member.port,
            &member.directory,
            &all,
            prepare,
        ));
    }

    /// Starts a node that ends by itself, and answers how.
    pub fn run_to_exit(&mut self, node: usize, args: &[&str]) -> NodeExit {
        self.start(node, args);
        self.take(node).wait_for_exit()
    }

    /// Runs a program beside a node.
    pub fn set_namespace(&self, node: usize, command: &mut Command) {
        if let Some(namespace) = &self.members[node].namespace {
            // SAFETY: a system call that is allowed between fork and exec.
            unsafe { command.pre_exec(namespace.enter_hook()) };
        }
    }

    /// The process of a node that runs.
    pub fn process_id(&self, node: usize) -> u32 {
        let running = self.members[node].node.as_ref();
        running.expect("a node that runs").process_id()
    }

    pub fn is_running(&self, node: usize) -> bool {
        self.members[node].node.is_some()
    }

    fn node(&mut self, node: usize) -> &mut Node {
        self.members[node].node.as_mut().expect("a node that runs")
    }

    fn take(&mut self, node: usize) -> Node {
        self.members[node].node.take().expect("a node that runs")
    }

    /// Ends a node as a power switch for processes does.
    pub fn kill(&mut self, node: usize) {
        self.take(node).kill();
    }

    /// Kills a node, and has its next start find that the machine has rebooted. No byte is lost.
    pub fn reboot(&mut self, node: usize) {
        self.kill(node);
        let path = self.directory(node).join("log/mark");
        let marker = std::fs::read_to_string(&path).expect("the shutdown marker");
        std::fs::write(path, marker.replace("\nboot ", "\nboot earlier-")).expect("a write");
    }

    /// Stops a node as a service manager does.
    pub fn stop(&mut self, node: usize) -> String {
        self.take(node).stop()
    }

    /// Waits until a node has ended by itself, which is no clean stop, and has said this.
    pub fn expect_failure(&mut self, node: usize, text: &str) {
        let exit = self.take(node).wait_for_exit();
        let refused = !exit.status.success() && exit.output.contains(text);
        assert!(refused, "no refusal:\n{}", exit.output);
    }

    /// Halts a node in the midst of whatever it does.
    pub fn pause(&mut self, node: usize) {
        self.node(node).pause();
    }

    pub fn resume(&mut self, node: usize) {
        self.node(node).signal(libc::SIGCONT);
    }

    pub fn directory(&self, node: usize) -> &Path {
        &self.members[node].directory
    }

    /// Gives a node that does not run another directory.
    pub fn move_directory(&mut self, node: usize, to: &Path) {
        self.members[node].directory = to.to_path_buf();
    }

    /// Gives a node that does not run another port.
    pub fn move_port(&mut self, node: usize) {
        self.members[node].port = match &self.members[node].namespace {
            Some(_) => self.members[node].port + 100,
            None => super::free_port(),
        };
    }

    /// Gives each of two nodes that do not run the port of the other one.
    pub fn swap_ports(&mut self, one: usize, other: usize) {
        let port = self.members[one].port;
        self.members[one].port = std::mem::replace(&mut self.members[other].port, port);
    }

    /// Takes all data of a node that does not run.
    pub fn wipe(&mut self, node: usize) {
        assert!(!self.is_running(node), "node {node} runs");
        std::fs::remove_dir_all(&self.members[node].directory).expect("the data go");
    }

    /// What a node wrote so far in this life.
    pub fn output(&self, node: usize) -> String {
        let member = &self.members[node];
        member.node.as_ref().map(Node::output).unwrap_or_default()
    }

    /// A connection to a node that serves by then.
    pub fn connect(&self, node: usize) -> Connection {
        let endpoint = self.endpoint(node);
        let started = Instant::now();
        loop {
            if let Ok(mut connection) = endpoint.open(TEST_TIMEOUT)
                && connection.call(&["PING"]).ok() == Some(Value::Simple("PONG".into()))
            {
                return connection;
            }
            let timed_out = started.elapsed() > TEST_TIMEOUT;
            assert!(
                !timed_out,
                "node {node} does not serve:\n{}",
                self.output(node)
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Asks a node once, whatever state it is in.
    pub fn try_run(&self, node: usize, line: &str) -> Option<Value> {
        let mut connection = self.endpoint(node).open(Duration::from_secs(10)).ok()?;
        let words: Vec<&str> = line.split(' ').collect();
        connection.call(&words).ok()
    }

    /// A line of INFO; empty where the node does not answer.
    pub fn info(&self, node: usize, section: &str, name: &str) -> String {
        match self.try_run(node, &format!("INFO {section}")) {
            Some(text @ Value::Bulk(_)) => field(&text.text(), name).unwrap_or_default().into(),
            _ => String::new(),
        }
    }

    /// A line of `INFO raft`; empty where the node does not answer.
    pub fn field(&self, node: usize, name: &str) -> String {
        self.info(node, "raft", name)
    }

    /// How many shards a node has: one on each core that is not Raft's own.
    pub fn shards(&self, node: usize) -> u64 {
        let number = |name| self.info(node, "server", name).parse::<u64>();
        let both = number("cores").and_then(|cores| Ok(cores - number("raft_core_dedicated")?));
        both.expect("a node that answers")
    }

    pub fn number(&self, node: usize, name: &str) -> u64 {
        self.field(node, name).parse().unwrap_or(0)
    }

    /// The node that leads and has a quorum, as soon as there is one.
    pub fn leader(&self) -> usize {
        self.await_some("a leader", |cluster| {
            let leads = |node: &usize| {
                // Of one reply: a leader that is replaced meanwhile has a quorum as a follower.
                let text = cluster.try_run(*node, "INFO raft")?.text();
                let is = |name, value| field(&text, name) == Some(value);
                Some(is("raft_role", "leader") && is("raft_has_quorum", "1"))
            };
            (0..cluster.count()).find(|node| cluster.is_running(*node) && leads(node) == Some(true))
        })
    }

    /// A node that runs and does not lead.
    pub fn follower(&self) -> usize {
        let leader = self.leader();
        let mut others = (0..self.count()).map(|step| (leader + 1 + step) % self.count());
        let found = others.find(|node| *node != leader && self.is_running(*node));
        found.expect("a node beside the leader")
    }

    /// Waits until each of the first `count` nodes is a voter and takes writes.
    pub fn wait_for_all(&self, count: usize) {
        for node in 0..count {
            self.await_some(&format!("node {node} takes writes"), |cluster| {
                let written = match cluster.try_run(node, "SET kit:alive 1") {
                    // It knows whom to ask.
                    Some(Value::Error(text)) => text.starts_with("MOVED "),
                    reply => reply == Some(super::ok()),
                };
                let voters = cluster.field(node, "raft_voters");
                let node_id = cluster.field(node, "raft_node_id");
                (written && voters.split(',').any(|voter| voter == node_id)).then_some(())
            });
        }
    }

    /// Waits until every node knows to which cluster it belongs: one that is removed can come back then.
    pub fn await_cluster_id(&self) {
        self.await_some("all know their cluster", |cluster| {
            let id_of = |node| cluster.field(node, "raft_cluster_id");
            let first = id_of(0);
            let all = (1..cluster.members.len()).all(|node| id_of(node) == first);
            (first.bytes().any(|digit| digit != b'0') && all).then_some(())
        });
    }

    /// Waits until `check` finds something.
    ///
    /// # Panics
    /// When that takes longer than [`TEST_TIMEOUT`].
    pub fn await_some<T>(&self, what: &str, check: impl Fn(&Cluster) -> Option<T>) -> T {
        let started = Instant::now();
        loop {
            if let Some(check) = check(self) {
                return check;
            }
            assert!(
                started.elapsed() < TEST_TIMEOUT,
                "waited in vain for: {what}"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Checks that all nodes hold the same, once they are equally far.
    pub fn expect_equal_digests(&self) {
        self.await_some("equal digests", |cluster| {
            let digests: Vec<_> = (0..cluster.count())
                .filter(|node| cluster.is_running(*node))
                .map(|node| cluster.try_run(node, "DEBUG DIGEST"))
                .collect();
            digests
                .windows(2)
                .all(|pair| pair[0] == pair[1] && pair[0].is_some())
                .then_some(())
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for (number, member) in self.members.iter().enumerate() {
            if let Some(node) = &member.node {
                eprintln!("--- what node {number} said ---\n{}", node.output());
            }
        }
        if let Some(root) = self.root.take() {
            eprintln!("the files are kept in {}", root.keep().display());
        }
    }
}

/// Waits until the kernel has let go of the ports of a node that was killed: rings are taken down
/// after their process is gone.
fn await_ports_free(member: &Member) {
    let is_free = || super::port::is_free(member.port);
    super::eventually("the ports are free", || match &member.namespace {
        Some(namespace) => namespace.inside(|| Ok(is_free())).expect("the namespace"),
        None => is_free(),
    });
}
