//! Nodes that run with the arguments of `packaging/kubernetes.yaml`.

use std::fs::{self, Permissions};
use std::net::{Ipv6Addr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;

use serde::Deserialize;

use super::{can_create_namespaces, root};
use crate::api::http::HttpClient;
use crate::clients::run_program;
use crate::kit::{
    Cluster, Node, PEER_OFFSET, Value, bulk, eventually, free_port, ok, program, skip,
};

/// The node's arguments in the manifest of an earlier release (commit `1286908`).
const OLD_MANIFEST_ARGS: &str = "--dir /var/lib/quorate --bind * --port 6379 --announce-address $(NAME).quorate-nodes:6379 \
                        --discover dns:quorate-nodes --expect 3 --http-port 8379 --http-bind *";

const HTTP_PORT: u16 = 8379;

#[derive(Deserialize)]
struct Manifest {
    args: Vec<String>,
    probes: Vec<String>,
}

impl Manifest {
    /// Parses the manifest with `manifest.py`, which also runs static checks on it.
    fn read() -> Manifest {
        let paths = ["tests/it/packages/manifest.py", "packaging/kubernetes.yaml"];
        let args = paths.map(|path| root().join(path).display().to_string());
        serde_json::from_str(&run_program(Path::new("python3"), &args, None)).unwrap()
    }

    /// The manifest's bind address options, such as `--bind` and `--http-bind`, with their values.
    fn bind_args(&self) -> Vec<&str> {
        let options = self.args.chunk_by(|_, next| !next.starts_with("--"));
        let binds = options.filter(|words| words[0].ends_with("bind"));
        binds.flatten().map(String::as_str).collect()
    }
}

/// Makes pod names resolve for the nodes, through a hosts file in a mount namespace.
fn set_up_pod_hostnames(cluster: &mut Cluster, folder: &Path) {
    let line = |node: usize| {
        let address = cluster.address(node);
        let (host, name) = (
            address.split(':').next().unwrap(),
            format!("quorate-{node}.quorate-nodes"),
        );
        format!("{host} quorate-nodes\n{host} {name}\n{host} {name}.shop.svc\n")
    };
    let (hosts, wrapper) = (folder.join("hosts"), folder.join("pod"));
    fs::write(&hosts, String::from_iter((0..3).map(line))).unwrap();
    let script = format!(
        "#!/bin/sh\nRESOLV_MULTI=on exec unshare --mount \
         sh -c 'mount --bind \"$0\" /etc/hosts && exec \"$@\"' '{}' '{}' \"$@\"\n",
        hosts.display(),
        program().display()
    );
    // Write the script from a subprocess. If this process wrote it, a child forked by a concurrent test could inherit
    // the descriptor, and executing the script would fail with `ETXTBSY`.
    let write = [
        "-c",
        "printf %s \"$1\" >\"$0\"",
        wrapper.to_str().unwrap(),
        &script,
    ];
    run_program(Path::new("sh"), &write.map(String::from), None);
    fs::set_permissions(&wrapper, Permissions::from_mode(0o755)).unwrap();
    cluster.set_program(wrapper);
}

/// Starts a node with a manifest's arguments, substituting the test's data directory and client port.
fn start_pod(cluster: &mut Cluster, node: usize, args: &[String]) {
    let address = cluster.address(node);
    let args = args.iter().map(|word| {
        word.replace("$(NAME)", &format!("quorate-{node}"))
            .replace("$(NAMESPACE)", "shop")
            .replace("6379", address.rsplit(':').next().unwrap())
            .replace(
                "/var/lib/quorate",
                cluster.directory(node).to_str().unwrap(),
            )
    });
    let args = Vec::from_iter(args);
    cluster.start(node, &Vec::from_iter(args.iter().map(String::as_str)));
}

fn query_eventually_consistent_db(cluster: &Cluster, node: usize, line: &str) -> Value {
    let mut connection = cluster.connect(node);
    assert_eq!(connection.run("SELECT 15"), ok());
    connection.run(line)
}

#[test]
fn a_rolling_update_from_an_earlier_manifest_works_and_pods_serve_without_a_quorum() {
    let manifest = Manifest::read();
    let cluster = Cluster::with_network(3, &["--eventual-databases", "15"]);
    let Some(mut cluster) = cluster.filter(|_| can_create_namespaces()) else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    set_up_pod_hostnames(&mut cluster, folder.path());
    let released = Vec::from_iter(OLD_MANIFEST_ARGS.split_whitespace().map(String::from));
    (0..3).for_each(|node| start_pod(&mut cluster, node, &released));
    cluster.await_writable_voters(3);
    eventually("a write succeeds", || {
        cluster.try_run(0, "SET a 1") == Some(ok())
    });
    eventually("an eventually consistent write succeeds", || {
        query_eventually_consistent_db(&cluster, 0, "SET session 1") == ok()
    });
    let await_session = |cluster: &Cluster, node| {
        eventually("the eventually consistent key is replicated", || {
            query_eventually_consistent_db(cluster, node, "GET session") == bulk("1")
        });
    };
    let voters = cluster.raft_field(0, "raft_voters");
    let http =
        |cluster: &Cluster, node| HttpClient::in_namespace_of(&cluster.endpoint(node), HTTP_PORT);

    // Update the pods as a StatefulSet does: in reverse order, waiting for each pod to become available.
    for node in (0..3).rev() {
        cluster.stop(node);
        start_pod(&mut cluster, node, &manifest.args);
        cluster.connect(node);
        for path in &manifest.probes {
            let probe = || http(&cluster, node).request(&format!("GET {path}"));
            eventually(path, || probe().status == 200);
        }
        // Wait for the eventually consistent database to sync. In Kubernetes, `minReadySeconds` leaves time for that.
        await_session(&cluster, node);
    }
    cluster.await_writable_voters(3);
    for node in 0..3 {
        eventually("all members have their new names", || {
            let info = cluster.try_run(node, "INFO raft").unwrap().text();
            (0..3).all(|pod| info.contains(&format!("=quorate-{pod}.quorate-nodes.shop.svc:")))
        });
        assert_eq!(cluster.raft_field(node, "raft_voters"), voters);
        eventually("the key is readable", || {
            cluster.try_run(node, "GET a") == Some(bulk("1"))
        });
    }
    let memory = |name| {
        cluster
            .info_field(0, "memory", name)
            .parse::<u64>()
            .unwrap()
    };
    assert!((1..memory("total_system_memory")).contains(&memory("maxmemory")));

    // Without a quorum, the pod is not ready (so it leaves the Service `quorate`) but is still live (so it is not
    // restarted). It still serves the clients of the Service `quorate-any`, which includes pods that are not ready.
    (1..3).for_each(|node| cluster.kill(node));
    let client = http(&cluster, 0);
    eventually("the pod is not ready", || {
        client.request("GET /readyz").status == 503
    });
    assert_eq!(client.request("GET /healthz").status, 200);
    assert_eq!(
        client.request("GET /v1/keys/a?consistency=stale").text(),
        "1"
    );
    assert_eq!(
        query_eventually_consistent_db(&cluster, 0, "SET session 2"),
        ok()
    );
}

#[test]
fn clients_peers_and_http_are_served_over_both_ip_versions() {
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        return skip("this machine has no IPv6");
    }
    let manifest = Manifest::read();
    let mut cluster = Cluster::on_loopback(2, &manifest.bind_args());
    let port = |cluster: &Cluster, node| cluster.address(node).rsplit(':').next().unwrap().parse();
    let ports: [u16; 2] = [0, 1].map(|node| port(&cluster, node).unwrap());
    let addresses = ports.map(|port| format!("[::1]:{port}"));
    let http_ports = [free_port(), free_port()];
    for node in 0..2 {
        let (peers, announced, http) = (addresses.join(","), &addresses[node], http_ports[node]);
        let args =
            format!("--cluster-peers {peers} --announce-address {announced} --http-port {http}");
        cluster.start(node, &Vec::from_iter(args.split(' ')));
    }
    cluster.await_writable_voters(2);
    for host in ["127.0.0.1", "[::1]"] {
        for port in [ports[0], ports[0] + PEER_OFFSET, http_ports[0]] {
            let address = format!("{host}:{port}").parse().unwrap();
            let connected = cluster.endpoint(0).with_address(address).stream();
            assert!(connected.is_ok(), "{address}: {connected:?}");
        }
    }
}

/// Makes `socket(AF_INET6, ..)` fail in this process, as on a kernel without IPv6.
fn disable_ipv6() -> std::io::Result<()> {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};
    let step = |code: u32, k: u32, jf: u8| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf,
        k,
    };
    let mut steps = [
        step(BPF_LD | BPF_W | BPF_ABS, 0, 0),
        step(BPF_JMP | BPF_JEQ, libc::SYS_socket as u32, 3),
        // Loads the system call's first argument, the address family.
        step(BPF_LD | BPF_W | BPF_ABS, 16, 0),
        step(BPF_JMP | BPF_JEQ, libc::AF_INET6 as u32, 1),
        step(
            BPF_RET,
            libc::SECCOMP_RET_ERRNO | libc::EAFNOSUPPORT as u32,
            0,
        ),
        step(BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
    ];
    let filter = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    // SAFETY: the filter outlives the calls, which are async-signal-safe.
    let failed = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0
            || libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &filter) != 0
    };
    match failed {
        true => Err(std::io::Error::last_os_error()),
        false => Ok(()),
    }
}

#[test]
fn a_node_starts_on_a_host_without_ipv6() {
    let (manifest, folder) = (Manifest::read(), tempfile::tempdir().unwrap());
    let http_port = free_port();
    let others = format!("--cores 1 --cluster-secret test --http-port {http_port}");
    let args = Vec::from_iter(others.split(' ').chain(manifest.bind_args()));
    let mut node = Node::start_with_command_hook(program(), folder.path(), &args, |command| {
        // SAFETY: `disable_ipv6` makes only async-signal-safe calls and does not allocate.
        unsafe { command.pre_exec(disable_ipv6) };
    });
    assert_eq!(node.connect().run("SET a 1"), ok());
    assert_eq!(
        HttpClient::on_port(http_port)
            .request("GET /healthz")
            .status,
        200
    );
    assert!(TcpStream::connect(("127.0.0.1", node.port + PEER_OFFSET)).is_ok());
    let output = node.stop();
    assert!(
        !output.contains("[::]") && !output.contains("ERROR"),
        "{output}"
    );
}
