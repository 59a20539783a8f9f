//! Typed accessors and validation for the cluster settings.

use std::path::PathBuf;
use std::time::Duration;

use crate::base::address::{NodeAddress, PEER_PORT_OFFSET};
use crate::base::escape;

use super::redact::may_start_secret;
use super::settings::Config;
use super::table::Name;
use super::value::Value;

/// How a follower handles a command that needs the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowerMode {
    /// The follower forwards the command to the leader, and sends the reply itself.
    Forward,
    /// Replies `-MOVED` with the leader's address. Without a known leader it acts like [`FollowerMode::Forward`],
    /// because an error would make a cluster client wait and retry.
    Redirect,
}

/// The minimum number of heartbeats per election timeout, so that one may be lost and another late without an election.
const HEARTBEATS_PER_ELECTION_TIMEOUT_MIN: u32 = 3;

/// The maximum length of a zone name.
const ZONE_BYTES_MAX: usize = 64;

impl Config {
    pub fn follower_mode(&self) -> FollowerMode {
        match self.show(Name::FollowerMode).as_str() {
            "redirect" => FollowerMode::Redirect,
            _ => FollowerMode::Forward,
        }
    }

    pub fn reports_role_as_master(&self) -> bool {
        self.show(Name::ReportedRole) == "master"
    }

    /// Whether a refusal for lack of a quorum has the code `LOADING` instead of `CLUSTERDOWN`.
    pub fn reports_no_quorum_as_loading(&self) -> bool {
        self.show(Name::NoQuorumError) == "loading"
    }

    /// How long a command waits for a quorum.
    pub fn no_quorum_timeout_ms(&self) -> u64 {
        self.int_value(Name::NoQuorumTimeout) as u64
    }

    /// Whether lease reads are enabled (`read-lease`): a leader that recently heard from a quorum may issue a read
    /// index without another round trip. This is safe if all clocks run at nearly the same rate and all nodes have the
    /// same election timeout.
    pub fn reads_by_lease(&self) -> bool {
        matches!(self.value(Name::ReadLease), Value::Flag(true))
    }

    /// The nodes that bootstrap a cluster together, including this one. Empty if not set.
    pub fn cluster_peers(&self) -> Vec<NodeAddress> {
        self.address_list(Name::ClusterPeers)
    }

    /// The number of voters that a new cluster starts with: the `expect` setting, or by default the number of
    /// [`cluster_peers`](Config::cluster_peers). 0 if neither is set.
    pub fn expected_peers(&self) -> usize {
        match self.show(Name::Expect).parse() {
            Ok(0) | Err(_) => self.cluster_peers().len(),
            Ok(expected) => expected,
        }
    }

    /// The `join` setting: addresses of members of an existing cluster, which this node contacts in order to join it.
    /// They are tried in the given order.
    pub fn join(&self) -> Vec<NodeAddress> {
        self.address_list(Name::Join)
    }

    /// Whether a node that joins stays a learner.
    pub fn joins_as_learner(&self) -> bool {
        self.show(Name::JoinAs) == "learner"
    }

    /// The highest cluster version to which this node agrees.
    pub fn cluster_version_max(&self) -> u16 {
        match self.int_value(Name::ClusterVersionMax) {
            0 => u16::MAX,
            limit => limit as u16,
        }
    }

    /// The number of Raft groups that a new cluster starts with.
    pub fn initial_groups(&self) -> u16 {
        self.show(Name::Groups).parse().unwrap_or(1)
    }

    /// The sources of peer discovery in the `discover` setting, which `net::discovery` parses. Empty if discovery is
    /// off.
    pub fn discover(&self) -> &[String] {
        match self.value(Name::Discover) {
            Value::List(words) => words,
            other => unreachable!("discover is {other:?}"),
        }
    }

    /// The shared secret that authenticates peers. May be empty.
    pub fn cluster_secret(&self) -> &str {
        self.secret_value(Name::ClusterSecret)
    }

    /// The previous secret, which is also accepted during a rotation. May be empty.
    pub fn old_cluster_secret(&self) -> &str {
        self.secret_value(Name::ClusterSecretOld)
    }

    fn secret_value(&self, name: Name) -> &str {
        match self.value(name) {
            Value::Text(secret) => secret,
            _ => unreachable!("{name} is not text"),
        }
    }

    /// Whether `cluster-insecure` is set: peers on other machines are then accepted without authentication.
    pub fn takes_any_node(&self) -> bool {
        matches!(self.value(Name::ClusterInsecure), Value::Flag(true))
    }

    /// The leader's heartbeat interval.
    pub fn cluster_heartbeat(&self) -> Duration {
        self.duration_from_ms(Name::ClusterHeartbeatMs)
    }

    /// The minimum election timeout (`cluster-election-ms`).
    pub fn cluster_election(&self) -> Duration {
        self.duration_from_ms(Name::ClusterElectionMs)
    }

    /// The maximum election timeout: 1.5 times the minimum. It is also the length of the leader lease, after which a
    /// silent leader is replaced.
    pub fn cluster_election_max(&self) -> Duration {
        self.cluster_election() * 3 / 2
    }

    /// The index of a Raft log entry whose scripts are not executed when it is applied, or 0 for none. An operator sets
    /// it if a script crashes the process on every replay.
    pub fn skip_scripts_of_entry(&self) -> u64 {
        self.int_value(Name::SkipScriptsOfEntry) as u64
    }

    /// Whether this node votes in elections even if a machine crash may have destroyed unsynced log entries that it had
    /// acknowledged (`cluster-vote-after-loss`). An operator sets it after all machines crashed and no node is left to
    /// catch up from.
    pub fn votes_after_loss(&self) -> bool {
        matches!(self.value(Name::ClusterVoteAfterLoss), Value::Flag(true))
    }

    /// The certificate, private key and CA files for TLS between nodes. `None` if `tls-cluster` is off.
    pub fn cluster_certificates(&self) -> Option<[PathBuf; 3]> {
        let names = [Name::TlsCertFile, Name::TlsKeyFile, Name::TlsCaCertFile];
        let is_on = matches!(self.value(Name::TlsCluster), Value::Flag(true));
        is_on.then(|| names.map(|name| self.input_path(&self.show(name)).into()))
    }

    /// The address that this node advertises, if configured.
    pub fn announce_address(&self) -> Option<NodeAddress> {
        self.address_list(Name::AnnounceAddress).pop()
    }

    /// Whether `bind` lists both the IPv4 and the IPv6 wildcard address.
    pub fn binds_both_wildcards(&self) -> bool {
        let has = |wildcards: [&str; 2]| {
            let mut hosts = self.bind().iter();
            hosts.any(|host| wildcards.contains(&host.trim_start_matches('-')))
        };
        has(["*", "0.0.0.0"]) && has(["::*", "::"])
    }

    /// The modules that Redis replicas have, joined by `+`, or `none`.
    pub fn replica_modules(&self) -> String {
        self.show(Name::ReplicaModules)
    }

    /// This node's failure domain. May be empty.
    pub fn zone(&self) -> String {
        self.show(Name::Zone)
    }

    /// Whether this node is a witness: a voter that stores no data.
    pub fn is_witness(&self) -> bool {
        matches!(self.value(Name::Witness), Value::Flag(true))
    }

    /// The port for peers. `None` if `peer-port` is unset and there is no default: the client port is disabled, or so
    /// high that adding [`PEER_PORT_OFFSET`] overflows.
    pub fn peer_port(&self) -> Option<u16> {
        match self.show(Name::PeerPort).parse() {
            Ok(0) | Err(_) if self.client_port() == 0 => None,
            Ok(0) | Err(_) => self.client_port().checked_add(PEER_PORT_OFFSET),
            Ok(port) => Some(port),
        }
    }

    fn duration_from_ms(&self, name: Name) -> Duration {
        match self.value(name) {
            Value::Int(ms) => Duration::from_millis(*ms as u64),
            other => unreachable!("{name} is {other:?}"),
        }
    }

    fn address_list(&self, name: Name) -> Vec<NodeAddress> {
        match self.value(name) {
            Value::List(words) => words.iter().filter_map(|word| word.parse().ok()).collect(),
            other => unreachable!("{name} is {other:?}"),
        }
    }

    fn check_raft_group_settings(&self) -> Result<(), String> {
        let (groups, expected) = (usize::from(self.initial_groups()), self.expected_peers());
        if groups > 1 && self.cluster_version_max() == 1 {
            return Err("groups needs cluster version 2: raise cluster-version-max".into());
        }
        if self.joins_as_learner() && self.join().is_empty() {
            return Err("join-as learner requires join".into());
        }
        if self.is_witness() && (groups > 1 && self.join().is_empty() || self.joins_as_learner()) {
            return Err("a witness cannot be combined with groups or join-as learner: add it to its group with join".into());
        }
        // A node with `join` needs no `expect`, so it can share a configuration file with the bootstrap nodes.
        if groups > 1 && self.join().is_empty() && (expected == 0 || expected % groups != 0) {
            return Err(format!(
                "groups {groups} requires cluster-peers or discover with a multiple of {groups} nodes in expect"
            ));
        }
        Ok(())
    }

    /// Checks that the cluster settings are consistent.
    ///
    /// # Errors
    /// Returns a message that names the conflicting settings and says how to fix them.
    pub(super) fn check_cluster_settings(&self) -> Result<(), String> {
        let peers = self.cluster_peers();
        let expected = self.expected_peers();
        let (heartbeat, election) = (self.cluster_heartbeat(), self.cluster_election());
        let discovers = !self.discover().is_empty();
        if discovers && !peers.is_empty() {
            return Err("discover cannot be combined with cluster-peers".into());
        }
        if discovers && expected == 0 && self.join().is_empty() {
            return Err(
                "discover requires expect: the number of nodes that bootstrap the cluster".into(),
            );
        }
        if !discovers && peers.is_empty() && expected > 0 {
            return Err("expect requires cluster-peers or discover".into());
        }
        if !discovers && expected > peers.len() {
            return Err(format!(
                "expect is {expected}, but cluster-peers lists {}",
                peers.len()
            ));
        }
        self.check_raft_group_settings()?;
        if election < heartbeat * HEARTBEATS_PER_ELECTION_TIMEOUT_MIN {
            return Err(format!(
                "cluster-election-ms {} is less than {HEARTBEATS_PER_ELECTION_TIMEOUT_MIN} times \
                 cluster-heartbeat-ms {}: followers would start elections while the leader is healthy",
                election.as_millis(),
                heartbeat.as_millis()
            ));
        }
        let zone = self.zone();
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if zone.len() > ZONE_BYTES_MAX || !zone.bytes().all(is_valid) {
            return Err(format!(
                "zone takes up to {ZONE_BYTES_MAX} letters, digits, '-', '_' and '.'"
            ));
        }
        let ports = [("port", self.port()), ("tls-port", self.tls_port())];
        let ports = ports.into_iter().filter(|(_, port)| *port != 0);
        if let Some((name, port)) = ports
            .clone()
            .find(|(_, port)| self.peer_port() == Some(*port))
        {
            return Err(format!("{name} and peer-port are both {port}"));
        }
        let http = self.http_port();
        let others = [Some(self.port()), Some(self.tls_port()), self.peer_port()];
        if http != 0 && others.contains(&Some(http)) {
            return Err(format!(
                "http-port {http} conflicts with another port of this node"
            ));
        }
        if self.port() != 0 && self.port() == self.tls_port() {
            return Err(format!("port and tls-port are both {}", self.port()));
        }
        if let Some(files) = self.cluster_certificates()
            && files.iter().any(|file| file.as_os_str().is_empty())
        {
            return Err(
                "tls-cluster needs tls-cert-file, tls-key-file and tls-ca-cert-file".into(),
            );
        }
        let clustered = discovers || !peers.is_empty() || !self.join().is_empty();
        if clustered && self.peer_port().is_none() {
            return Err(format!(
                "port {} is too high for the default peer port (port + {PEER_PORT_OFFSET}): set peer-port",
                self.client_port()
            ));
        }
        Ok(())
    }
}

/// Parses a directive's arguments into normalized node addresses. Each argument may be a comma-separated list.
///
/// # Errors
/// Fails if an address is invalid or occurs twice.
pub(super) fn parse_addresses(words: &[String]) -> Result<Vec<String>, String> {
    let is_address = |text: &str| text.is_empty() || text.parse::<NodeAddress>().is_ok();
    let is_valid = |word: &String| word.split(',').map(str::trim).all(is_address);
    if words
        .iter()
        .any(|word| !is_valid(word) && may_start_secret(word))
    {
        return Err("invalid node address: expected host:port or host:port@peerport".into());
    }
    let mut found = Vec::new();
    let texts = words.iter().flat_map(|word| word.split(','));
    for text in texts.map(str::trim).filter(|text| !text.is_empty()) {
        if escape::field(text) != text {
            return Err("an address cannot contain whitespace or control characters".into());
        }
        let address = text.parse::<NodeAddress>()?.to_string();
        if found.contains(&address) {
            return Err(format!("duplicate address {address}"));
        }
        found.push(address);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::config::Startup;

    fn parse_command_line(line: &str) -> Result<Config, String> {
        let args: Vec<String> = line.split(' ').map(String::from).collect();
        match Config::from_args(&args) {
            Ok(Startup::Run(config)) => Ok(config),
            Ok(other) => Err(format!("{other:?}")),
            Err(error) => Err(error.to_string()),
        }
    }

    fn address(text: &str) -> NodeAddress {
        text.parse().unwrap()
    }

    #[test]
    fn defaults_describe_a_standalone_node() {
        let config = Config::default();
        assert_eq!(config.follower_mode(), FollowerMode::Forward);
        assert_eq!((config.cluster_peers(), config.join()), (vec![], vec![]));
        assert_eq!(
            (config.expected_peers(), config.peer_port()),
            (0, Some(16379))
        );
        assert_eq!(
            (config.cluster_secret(), config.announce_address()),
            ("", None)
        );
        assert_eq!(config.cluster_heartbeat(), Duration::from_millis(50));
        assert_eq!(config.cluster_election(), Duration::from_millis(300));
        assert_eq!(config.check_cluster_settings(), Ok(()));
    }

    #[test]
    fn cluster_settings_are_parsed() {
        let line = "--port 7001 --cluster-peers a:7000,a:7001,b:7002@9000 --expect 2 \
                    --cluster-secret s3 --follower-mode REDIRECT --announce-address a:7001@8001 \
                    --peer-port 8001 --cluster-heartbeat-ms 100 --cluster-election-ms 1000";
        let config = parse_command_line(line).unwrap();
        let peers = ["a:7000", "a:7001", "b:7002@9000"].map(address);
        assert_eq!(config.cluster_peers(), peers);
        assert_eq!(config.expected_peers(), 2);
        assert_eq!(config.cluster_secret(), "s3");
        assert_eq!(config.follower_mode(), FollowerMode::Redirect);
        assert_eq!(config.announce_address(), Some(address("a:7001@8001")));
        assert_eq!(config.peer_port(), Some(8001));
        assert_eq!(config.cluster_heartbeat(), Duration::from_millis(100));
        assert_eq!(config.cluster_election(), Duration::from_secs(1));
        let spread = parse_command_line("--cluster-peers a:7000 a:7001, b:7002@9000").unwrap();
        assert_eq!(spread.cluster_peers(), peers);
        assert_eq!(spread.expected_peers(), 3);
        let joining = parse_command_line("--join [::1]:7000 --port 7001").unwrap();
        assert_eq!(joining.join(), [address("[::1]:7000")]);
    }

    #[test]
    fn conflicting_settings_are_reported() {
        for (line, expected) in [
            (
                "--join here",
                "command line: 'join here': invalid node address 'here': expected host:port or host:port@peerport",
            ),
            (
                "--cluster-peers a:1,a:1",
                "command line: 'cluster-peers a:1,a:1': duplicate address a:1",
            ),
            (
                "--announce-address a:1 b:1",
                "command line: 'announce-address a:1 b:1': only one address is allowed",
            ),
            ("--expect 3", "expect requires cluster-peers or discover"),
            (
                "--cluster-peers a:1,b:1 --expect 3",
                "expect is 3, but cluster-peers lists 2",
            ),
            (
                "--cluster-election-ms 100",
                "cluster-election-ms 100 is less than 3 times cluster-heartbeat-ms 50: followers would start elections while the leader is healthy",
            ),
            (
                "--zone a,b",
                "zone takes up to 64 letters, digits, '-', '_' and '.'",
            ),
            (
                "--port 7000 --peer-port 7000",
                "port and peer-port are both 7000",
            ),
            (
                "--port 60000 --join a:1",
                "port 60000 is too high for the default peer port (port + 10000): set peer-port",
            ),
        ] {
            assert_eq!(parse_command_line(line).unwrap_err(), expected, "{line}");
        }
        assert!(parse_command_line("--port 60000").is_ok());
    }
}
