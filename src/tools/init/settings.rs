//! The text of the configuration files that `quorate init` writes. A comment line explains each setting.

use std::fmt::Write;

use crate::base::address::NodeAddress;

use super::nodes::Node;

/// Where the Debian package keeps the configuration.
pub const PACKAGE_FOLDER: &str = "/etc/quorate";

/// Resident memory can reach 1.4 times `maxmemory`, and the machine needs some for itself.
const MEMORY_PERCENT: usize = 60;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Database,
    Queue,
    Cache,
}

impl Purpose {
    pub const ALL: [Purpose; 3] = [Purpose::Database, Purpose::Queue, Purpose::Cache];

    pub fn name(self) -> &'static str {
        match self {
            Purpose::Database => "database",
            Purpose::Queue => "queue",
            Purpose::Cache => "cache",
        }
    }
}

/// An explanation, and the line that it explains.
type Setting<'a> = (&'a str, &'a str);

#[rustfmt::skip]
const TLS: &[Setting<'_>] = &[
    ("No client connects without TLS.", "port 0"),
    ("Clients log in with a password, and need no certificate.", "tls-auth-clients no"),
    ("Nodes check each other's certificates.", "tls-cluster yes"),
    ("The console, the metrics and the health checks use HTTPS.", "http-tls yes"),
];

#[rustfmt::skip]
const KEEPS_DATA: &[Setting<'_>] = &[
    ("No client can have a write acknowledged before a majority has synced it.", "min-durability high"),
    ("At maxmemory, writes are refused, and no key is evicted.", "maxmemory-policy noeviction"),
];

#[rustfmt::skip]
const QUEUE: &[Setting<'_>] = &[
    ("A popped job comes back if its node dies before the reply, so a job may run twice.", "pop-redelivery yes"),
    ("Commands wait through an outage of up to a minute. Give clients a longer timeout.", "no-quorum-timeout 60s"),
    ("In a longer outage, workers get an error on which they retry instead of exiting.", "no-quorum-error loading"),
];

#[rustfmt::skip]
const CACHE: &[Setting<'_>] = &[
    ("At maxmemory, the least recently used keys are evicted, with or without a TTL.", "maxmemory-policy allkeys-lru"),
];

#[rustfmt::skip]
const BACKUP_OPTIONS: &[Setting<'_>] = &[
    ("A daily backup, in a bucket or a shared folder. Replication also copies a mistake.", "# backup-dir s3://BUCKET/backups"),
    ("An archive of the log, to restore the moment before a mistake.", "# archive-dir s3://BUCKET/archive"),
];

#[rustfmt::skip]
const CLIENT_OPTIONS: &[Setting<'_>] = &[
    ("Behind a load balancer: a stopping node sends its clients there.", "# handoff-address HOST:PORT"),
    ("For clients that refuse a replica, such as Valkey GLIDE.", "# reported-role master"),
];

fn section(title: &str, settings: &[Setting<'_>]) -> String {
    let mut text = format!("## {title}\n\n");
    for (explanation, line) in settings {
        let _ = writeln!(text, "# {explanation}\n{line}\n");
    }
    text
}

/// The lines of `--set`. They come last, so they override the others.
pub fn overrides(lines: &[&str]) -> String {
    match lines {
        [] => String::new(),
        _ => format!(
            "## From --set; the last value of a setting wins\n\n{}\n\n",
            lines.join("\n")
        ),
    }
}

/// What all nodes have in common, with new secrets.
pub fn shared(purpose: Purpose) -> String {
    let random = rand::random::<u128>;
    let password = format!("requirepass {:032x}", random());
    let secret = format!("cluster-secret {:032x}{:032x}", random(), random());
    let secrets = [
        ("The password of the user 'default'.", password.as_str()),
        (
            "Whoever has this secret and a certificate of the CA can join, and read all data.",
            &secret,
        ),
    ];
    let (specific, backups) = match purpose {
        Purpose::Database => (KEEPS_DATA.to_vec(), BACKUP_OPTIONS),
        Purpose::Queue => ([KEEPS_DATA, QUEUE].concat(), BACKUP_OPTIONS),
        Purpose::Cache => (CACHE.to_vec(), &[][..]),
    };
    [
        section("Security", &[&secrets, TLS].concat()),
        section(
            &format!("Safe settings for a {}", purpose.name()),
            &specific,
        ),
        section("Optional", &[backups, CLIENT_OPTIONS].concat()),
    ]
    .concat()
}

/// What only `node` has. It is one of `nodes`, which join `members`, or else form a cluster.
pub fn own(node: &Node, nodes: &[Node], members: &[NodeAddress], is_package: bool) -> String {
    let NodeAddress {
        host,
        port,
        peer_port,
    } = &node.address;
    let (dir, tls) = match is_package {
        true => ("/var/lib/quorate", format!("{PACKAGE_FOLDER}/tls")),
        false => ("data", "tls".into()),
    };
    let addresses = || nodes.iter().map(|one| &one.address);
    let neighbours = addresses()
        .chain(members)
        .filter(|one| node.shares_machine_with(one));
    let memory_percent = (MEMORY_PERCENT / neighbours.count()).max(1);
    let mut settings = vec![
        (
            "The data directory, which must be on a local disk.",
            format!("dir {dir}"),
        ),
        (
            "Where clients and other nodes reach this node.",
            format!("announce-address {}", node.address),
        ),
        (
            "The local addresses to listen on. Behind NAT they differ from the announced one.",
            format!("bind {}", node.bind()),
        ),
        ("The port for clients.", format!("tls-port {port}")),
        (
            "The port for other nodes.",
            format!("peer-port {peer_port}"),
        ),
        (
            "The port for the console, the metrics and the health checks.",
            format!("http-port {}", node.http_port),
        ),
        (
            "The local addresses for that port.",
            format!("http-bind {}", node.bind()),
        ),
        (
            "This node's certificate.",
            format!("tls-cert-file {tls}/{host}.pem"),
        ),
        ("Its private key.", format!("tls-key-file {tls}/{host}.key")),
        (
            "The CA that has signed the certificates of all nodes.",
            format!("tls-ca-cert-file {tls}/ca.pem"),
        ),
        (
            "A share of the machine's memory that leaves room for buffers and fragmentation.",
            format!("maxmemory {memory_percent}%"),
        ),
    ];
    if !members.is_empty() {
        settings.push((
            "The members to ask at the first start.",
            format!("join {}", list(members.iter())),
        ));
    } else if nodes.len() > 1 {
        settings.push((
            "The cluster forms once all of these are up.",
            format!("cluster-peers {}", list(addresses())),
        ));
    }
    let settings = settings.iter().map(|(why, line)| (*why, line.as_str()));
    section("This node", &Vec::from_iter(settings))
}

fn list<'a>(addresses: impl Iterator<Item = &'a NodeAddress>) -> String {
    Vec::from_iter(addresses.map(NodeAddress::to_string)).join(",")
}
