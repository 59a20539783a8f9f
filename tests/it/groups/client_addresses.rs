//! The command logs and `ACL LOG` name a command's client, whichever node runs it. Of two groups, the key `b` is in the
//! first and `a` in the second.

use super::moves::two_groups;
use super::{await_reply, expect_replies};
use crate::kit::{Cluster, Connection, eventually, format_reply};

/// Starts two groups of one node with several shards, which log every command.
fn start(args: &[&str]) -> (Cluster, [usize; 2]) {
    let logs = "--slowlog-log-slower-than 0 --slowlog-max-len 10000 \
        --commandlog-request-larger-than 0 --commandlog-large-request-max-len 10000";
    let scope = ["--keyspace-scope", "cluster"];
    let args = Vec::from_iter(logs.split(' ').chain(scope).chain(args.iter().copied()));
    let mut cluster = Cluster::on_loopback(2, &args).with_cores(&[4, 4]);
    let nodes = two_groups(&mut cluster);
    (cluster, nodes)
}

/// Waits until both logs of `node` have `command`, and asserts that its entries have the address and name `client`, and
/// that all entries have a port.
#[track_caller]
fn expect_client(cluster: &Cluster, node: usize, command: &str, client: &str) {
    for line in ["SLOWLOG GET -1", "COMMANDLOG GET -1 large-request"] {
        let clients = cluster.poll_until_some(command, |cluster| {
            let mut clients = Vec::new();
            for entry in cluster.try_run(node, line)?.elements() {
                let [.., arguments, address, name] = entry.elements() else {
                    panic!("{entry:?}");
                };
                let address = address.text();
                let port = address
                    .rsplit_once(':')
                    .map(|(_, port)| port.parse::<u16>());
                assert!(matches!(port, Some(Ok(_))), "{}", format_reply(entry));
                if format_reply(arguments).starts_with(&format!("[{command}")) {
                    clients.push(format!("{address} {}", name.text()));
                }
            }
            (!clients.is_empty()).then_some(clients)
        });
        assert!(
            clients.iter().all(|one| one == client),
            "{command}: {clients:?}, not {client}"
        );
    }
}

/// Names the connection, and returns its address and name.
fn rename(connection: &mut Connection, name: &str) -> String {
    expect_replies(connection, &[(&format!("CLIENT SETNAME {name}"), "OK")]);
    format!("{} {name}", connection.stream().local_addr().unwrap())
}

#[test]
fn forwarded_commands_and_their_parts_are_logged_with_their_client() {
    let (cluster, [near, far]) = start(&[]);
    let mut connection = cluster.connect(near);
    let script = "EVAL return(redis.call('strlen',KEYS[1])) 1 a";
    for (number, (lines, logged)) in [
        (&["SET a 1"][..], &[(far, "SET a 1")][..]),
        (&["GET a"], &[(far, "GET a")]),
        (&[script], &[(far, "EVAL"), (far, "strlen a")]),
        (&["MSET a 2 b 2"], &[(near, "mset b 2"), (far, "mset a 2")]),
        (&["MGET a b"], &[(near, "mget b"), (far, "mget a")]),
        (
            &["MULTI", "INCR a", "INCR b", "EXEC"],
            &[(near, "INCR b"), (far, "INCR a")],
        ),
        (
            &["RPUSH {a}list x", "BLPOP {b}list {a}list 0"],
            &[(far, "blpop {a}list")],
        ),
        (&["FLUSHALL"], &[(near, "FLUSHALL"), (far, "FLUSHALL")]),
    ]
    .into_iter()
    .enumerate()
    {
        let client = rename(&mut connection, &format!("name{number}"));
        connection.pipeline(lines).unwrap();
        for (node, command) in logged {
            expect_client(&cluster, *node, command, &client);
        }
    }

    await_reply(&cluster, near, "ACL SETUSER default -strlen", "OK");
    let client = rename(&mut connection, "denied").replace(' ', " name=");
    eventually("the denial", || connection.run(script).is_error(""));
    let log = format_reply(&cluster.connect(far).run("ACL LOG"));
    assert!(log.contains(&format!("addr={client}")), "{log}");
}

#[test]
fn each_client_of_a_shared_call_has_its_own_address() {
    let (cluster, [near, far]) = start(&[]);
    std::thread::scope(|scope| {
        for number in 0..8 {
            let cluster = &cluster;
            scope.spawn(move || {
                let mut connection = cluster.connect(near);
                let client = rename(&mut connection, &format!("name{number}"));
                let lines = ["INCR", "GET"].map(|name| format!("{name} {{a}}{number}"));
                for _ in 0..20 {
                    connection.pipeline(&lines).unwrap();
                }
                for line in lines {
                    expect_client(cluster, far, &line, &client);
                }
            });
        }
    });
}

#[test]
fn below_cluster_version_4_a_forwarded_command_has_the_unknown_address() {
    let (cluster, [near, far]) = start(&["--cluster-version-max", "3"]);
    await_reply(&cluster, near, "SET a 1", "OK");
    expect_client(&cluster, far, "SET a 1", "?:0 ");
}
