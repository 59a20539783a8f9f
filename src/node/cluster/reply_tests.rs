//! Tests of the replies to `CLUSTER`, `ROLE`, `RAFT` and `INFO`, on a fixed cluster view of three voters and a learner.

use crate::net::resp::{Protocol, encode};
use crate::node::cluster::raft_reply::{raft_fields, replication_fields};
use crate::node::cluster::view::{ClusterCounters, ClusterView, DigestView, Indexes, MemberView};
use crate::raft::{PeerConnection, Role};

use super::*;

const NOW_MS: u64 = 1_000_000;

/// Node 1 is the leader, node 3 is unreachable, and node 4 is a learner.
pub fn leader_view() -> ClusterView {
    let member = |id: u64, address: &str, contact_ms: u64, matched: u64| MemberView {
        id,
        address: address.parse().unwrap(),
        zone: if id == 3 { "east" } else { "" }.to_string(),
        voter: id != 4,
        is_witness: false,
        reachable: id != 3,
        last_contact_ms: Some(contact_ms),
        matched_index: Some(matched),
    };
    let connection = |node_id: u64, is_own: bool, queued_bytes: usize| PeerConnection {
        node_id,
        is_own,
        age_ms: 9000,
        queued_bytes,
        room_bytes: 64,
    };
    ClusterView {
        memory_limit: (0, 0),
        node_id: 1,
        cluster_id: 0xABC,
        replication_id: 0xABC,
        role: Role::Leader,
        term: 7,
        version: 1,
        version_spoken: 2,
        leader_id: Some(1),
        last_leader_id: Some(1),
        has_quorum: true,
        members: vec![
            member(1, "10.0.0.1:6379", 0, 90),
            member(2, "10.0.0.2:6379@9000", 20, 88),
            member(3, "10.0.0.3:6379", 5000, 40),
            member(4, "[::1]:7000", 1500, 80),
        ],
        connections: vec![connection(2, true, 60), connection(2, false, 0)],
        indexes: Indexes {
            last: 90,
            synced: 89,
            committed: 88,
            applied: 87,
            purged: 10,
            checkpoint: 12,
        },
        counters: ClusterCounters {
            elections: 2,
            leader_changes: 8,
            proposals_failed: 9,
            batches_forwarded: 3,
            strangers_dropped: 4,
            snapshots_sent: 5,
            snapshots_taken: 6,
        },
        digest: DigestView {
            agreed_index: Some(64),
            mismatch: None,
        },
        failure: None,
    }
}

/// The same cluster as node 2 sees it.
pub fn follower_view() -> ClusterView {
    let mut view = leader_view();
    (view.node_id, view.role) = (2, Role::Follower);
    for member in &mut view.members {
        member.reachable = true;
        member.matched_index = (member.id == 2).then_some(90);
        member.last_contact_ms = (member.id <= 2).then(|| 40 * (2 - member.id));
    }
    view
}

/// Node 2's view while there is no leader.
pub fn leaderless_view() -> ClusterView {
    let mut view = follower_view();
    (view.leader_id, view.has_quorum, view.role) = (None, false, Role::Candidate);
    view
}

/// Node 2's view while its leader is unreachable.
fn disconnected_view() -> ClusterView {
    let mut view = follower_view();
    view.has_quorum = false;
    view.members[0].reachable = false;
    view.members[0].last_contact_ms = Some(7000);
    view
}

/// Encodes a reply in RESP3, with spaces for line ends.
fn render(query: ClusterQuery, view: &ClusterView) -> String {
    let mut out = Vec::new();
    encode(
        &query.reply(view, &Topology::default(), &Default::default(), NOW_MS),
        Protocol::Resp3,
        &mut out,
    );
    let text = String::from_utf8(out).unwrap().replace("\r\n", " ");
    // Shorten the node ids, which are all small.
    text.replace(&"0".repeat(37), "")
}

#[test]
fn role_reply_has_redis_format() {
    assert_eq!(
        render(ClusterQuery::Role { is_master: false }, &leader_view()),
        "*3 $6 master :90 *2 *3 $8 10.0.0.2 $4 6379 $2 88 *3 $3 ::1 $4 7000 $2 80 "
    );
    assert_eq!(
        render(ClusterQuery::Role { is_master: false }, &follower_view()),
        "*5 $5 slave $8 10.0.0.1 :6379 $9 connected :87 "
    );
    assert_eq!(
        render(ClusterQuery::Role { is_master: false }, &leaderless_view()),
        "*5 $5 slave $0  :0 $7 connect :87 "
    );
    assert_eq!(
        render(
            ClusterQuery::Role { is_master: false },
            &disconnected_view()
        ),
        "*5 $5 slave $8 10.0.0.1 :6379 $10 connecting :87 "
    );
}

#[test]
fn cluster_slots_assigns_all_slots_to_the_leader() {
    let leader = "*4 $8 10.0.0.1 :6379 $40 001 %0 ";
    let follower = "*4 $8 10.0.0.2 :6379 $40 002 %0 ";
    let unreachable = "*4 $8 10.0.0.3 :6379 $40 003 %0 ";
    let learner = "*4 $3 ::1 :7000 $40 004 %0 ";
    assert_eq!(
        render(ClusterQuery::ClusterSlots, &leader_view()),
        format!("*1 *5 :0 :16383 {leader}{follower}{learner}")
    );
    assert_eq!(
        render(ClusterQuery::ClusterSlots, &follower_view()),
        format!("*1 *6 :0 :16383 {leader}{follower}{unreachable}{learner}")
    );
    // Without a leader, the queried node lists itself as the owner.
    assert_eq!(
        render(ClusterQuery::ClusterSlots, &leaderless_view()),
        format!("*1 *6 :0 :16383 {follower}{leader}{unreachable}{learner}")
    );
    assert_eq!(
        render(ClusterQuery::ClusterSlots, &disconnected_view()),
        format!("*1 *5 :0 :16383 {follower}{unreachable}{learner}")
    );
    let mut outside = leaderless_view();
    outside.node_id = 9;
    assert_eq!(render(ClusterQuery::ClusterSlots, &outside), "*0 ");
}

#[test]
fn cluster_nodes_has_redis_format() {
    let lines = |view: &ClusterView| {
        let Reply::Verbatim(text) = ClusterQuery::ClusterNodes.reply(
            view,
            &Topology::default(),
            &Default::default(),
            NOW_MS,
        ) else {
            panic!("expected a verbatim string");
        };
        let lines = text.lines().map(|line| line.replace(&"0".repeat(37), ""));
        lines.collect::<Vec<_>>()
    };
    assert_eq!(
        lines(&leader_view()),
        [
            "001 10.0.0.1:6379@16379 myself,master - 0 0 7 connected 0-16383",
            "002 10.0.0.2:6379@9000 slave 001 0 999980 7 connected",
            "003 10.0.0.3:6379@16379 slave,fail 001 0 995000 7 disconnected",
            "004 ::1:7000@17000 slave 001 0 998500 7 connected",
        ]
    );
    assert_eq!(
        lines(&follower_view())[..2],
        [
            "001 10.0.0.1:6379@16379 master - 0 999960 7 connected 0-16383",
            "002 10.0.0.2:6379@9000 myself,slave 001 0 0 7 connected",
        ]
    );
    assert_eq!(
        lines(&disconnected_view())[..2],
        [
            "001 10.0.0.1:6379@16379 slave,fail 002 0 993000 7 disconnected",
            "002 10.0.0.2:6379@9000 myself,master - 0 0 7 connected 0-16383",
        ]
    );
    assert_eq!(
        lines(&leaderless_view())[..2],
        [
            "001 10.0.0.1:6379@16379 slave 002 0 999960 7 connected",
            "002 10.0.0.2:6379@9000 myself,master - 0 0 7 connected 0-16383",
        ]
    );
}

#[test]
fn cluster_replicas_accepts_only_the_leader_id() {
    let [leader, follower] = [1, 2].map(|id| parse_node_id(format_node_id(id).as_bytes()));
    let replicas = |view: &ClusterView, id| render(ClusterQuery::ClusterReplicas(id), view);
    let lines = replicas(&leader_view(), leader);
    let first = "*3 $127 002 10.0.0.2:6379@9000 slave 001 0 999980 7 connected $";
    assert!(lines.starts_with(first), "{lines}");
    let refused = "-ERR The specified node is not a master ";
    assert_eq!(replicas(&leader_view(), follower), refused);
    let unknown = "-ERR Unknown node ";
    assert_eq!(replicas(&leader_view(), Some(9)), unknown);
    for id in ["", "1", &"f".repeat(40), &format_node_id(1)[1..]] {
        assert_eq!(
            replicas(&leader_view(), parse_node_id(id.as_bytes())),
            unknown
        );
    }
}

#[test]
fn cluster_links_lists_both_directions() {
    let link = |direction: &str, events: &str, used: u8| {
        format!(
            "%6 $9 direction {direction} $4 node $40 002 $11 create-time :991000 \
             $6 events {events} $21 send-buffer-allocated :64 $16 send-buffer-used :{used} "
        )
    };
    let links = [link("$2 to", "$2 rw", 60), link("$4 from", "$1 r", 0)];
    let rendered = render(ClusterQuery::ClusterLinks, &leader_view());
    assert_eq!(rendered, format!("*2 {}{}", links[0], links[1]));
}

#[test]
fn cluster_shards_info_and_myid_replies_match_the_cluster_view() {
    let shards = render(ClusterQuery::ClusterShards, &leader_view());
    let first = "*1 %2 $5 slots *2 :0 :16383 $5 nodes *4 %7 $2 id $40 001 $4 port :6379 \
                 $2 ip $8 10.0.0.1 $8 endpoint $8 10.0.0.1 $4 role $6 master \
                 $18 replication-offset :90 $6 health $6 online %7 $2 id $40 002 ";
    assert!(shards.starts_with(first), "{shards}");
    assert!(shards.contains("$4 role $7 replica $18 replication-offset :40 $6 health $6 failed"));
    let info = render(ClusterQuery::ClusterInfo, &leader_view());
    for line in [
        "cluster_state:ok",
        "cluster_slots_ok:16384",
        "cluster_slots_fail:0",
        "cluster_known_nodes:4",
        "cluster_size:1",
        "cluster_current_epoch:7",
    ] {
        assert!(info.contains(&format!("{line} ")), "{line} not in {info}");
    }
    let info = render(ClusterQuery::ClusterInfo, &leaderless_view());
    assert!(info.contains("cluster_state:fail ") && info.contains("cluster_slots_ok:0 "));
    assert_eq!(
        render(ClusterQuery::ClusterMyId, &follower_view()),
        "$40 002 "
    );
    assert_eq!(
        render(ClusterQuery::ClusterMyShardId, &leader_view()),
        "$40 abc "
    );
}

#[test]
fn raft_subcommand_replies_match_the_cluster_view() {
    let leader = leader_view();
    assert_eq!(
        render(ClusterQuery::RaftLeader, &follower_view()),
        "$13 10.0.0.1:6379 "
    );
    assert_eq!(render(ClusterQuery::RaftLeader, &leaderless_view()), "_ ");
    assert_eq!(render(ClusterQuery::RaftLeader, &disconnected_view()), "_ ");
    assert_eq!(render(ClusterQuery::RaftState, &leader), "$6 leader ");
    assert_eq!(
        render(ClusterQuery::RaftState, &leaderless_view()),
        "$9 candidate "
    );
    let peers = render(ClusterQuery::RaftPeers, &leader);
    let own = "*4 %7 $2 id :1 $7 address $13 10.0.0.1:6379 $4 role $6 leader \
               $9 reachable :1 $15 last_contact_ms :0 $13 matched_index :90 $4 zone $0  ";
    assert!(peers.starts_with(own), "{peers}");
    assert!(peers.contains("$7 address $18 10.0.0.2:6379@9000 $4 role $8 follower "));
    assert!(peers.contains("$7 address $10 [::1]:7000 $4 role $7 learner "));
    let peers = render(ClusterQuery::RaftPeers, &follower_view());
    assert!(
        peers.ends_with("$15 last_contact_ms _ $13 matched_index _ $4 zone $0  "),
        "{peers}"
    );
    assert_eq!(
        render(ClusterQuery::RaftDigest, &leader),
        "%3 $5 state $2 ok $12 agreed_index :64 $8 mismatch _ "
    );
    let mut alarmed = leader;
    alarmed.digest.mismatch = Some("node 3 at 70".into());
    assert_eq!(
        render(ClusterQuery::RaftDigest, &alarmed),
        "%3 $5 state $5 alarm $12 agreed_index :64 $8 mismatch $12 node 3 at 70 "
    );
    alarmed.digest = DigestView::default();
    let unknown = "%3 $5 state $7 unknown $12 agreed_index _ $8 mismatch _ ";
    assert_eq!(render(ClusterQuery::RaftDigest, &alarmed), unknown);
}

#[test]
fn info_raft_fields_match_the_cluster_view() {
    let fields = raft_fields(&leader_view(), &Default::default());
    let value = |name: &str| {
        let found = fields.iter().find(|(field, _)| field == name);
        found.map(|(_, value)| value.as_str()).unwrap_or("missing")
    };
    for (name, expected) in [
        ("raft_node_id", "1"),
        ("raft_role", "leader"),
        ("raft_cluster_version", "1"),
        ("raft_spoken_version", "2"),
        ("raft_leader_id", "1"),
        ("raft_leader_address", "10.0.0.1:6379"),
        ("raft_has_quorum", "1"),
        ("raft_voters", "1,2,3"),
        ("raft_learners", "4"),
        ("raft_synced_index", "89"),
        ("raft_checkpoint_index", "12"),
        ("raft_elections", "2"),
        ("raft_strangers_dropped", "4"),
        ("raft_digest_agreed_index", "64"),
        ("raft_digest_alarm", "0"),
        (
            "raft_member2",
            "id=3,address=10.0.0.3:6379,role=follower,reachable=0,last_contact_ms=5000,matched_index=40,zone=east",
        ),
    ] {
        assert_eq!(value(name), expected, "{name}");
    }
    let stats = render(ClusterQuery::RaftStats, &leader_view());
    let prefix = format!("%{} $7 node_id $1 1 ", fields.len());
    assert!(stats.starts_with(&prefix), "{stats}");
    let leaderless = raft_fields(&leaderless_view(), &Default::default());
    assert!(leaderless.contains(&("raft_leader_id".to_string(), "-1".to_string())));
}

/// A witness votes but stores no keys, so neither the leader nor the witness itself directs clients to it.
#[test]
fn witness_is_not_advertised_to_clients() {
    let mut view = leader_view();
    view.members.pop();
    view.members[1].is_witness = true;
    for query in [
        ClusterQuery::Role { is_master: false },
        ClusterQuery::ClusterSlots,
        ClusterQuery::ClusterShards,
        ClusterQuery::ClusterReplicas(Some(1)),
    ] {
        let rendered = render(query, &view);
        assert!(!rendered.contains("10.0.0.2"), "{query:?}: {rendered}");
    }
    let nodes = render(ClusterQuery::ClusterNodes, &view);
    let line = "002 10.0.0.2:6379@9000 master - 0 999980 7 connected\n";
    assert!(nodes.contains(line), "{nodes}");
    let slaves = ("connected_slaves".to_string(), "0".to_string());
    assert!(replication_fields(&view).contains(&slaves));
    let peers = render(ClusterQuery::RaftPeers, &view);
    assert!(peers.contains("$4 role $7 witness "), "{peers}");
    // Without a leader, a data node is listed as the owner.
    view.node_id = 2;
    (view.leader_id, view.has_quorum, view.role) = (None, false, Role::Follower);
    let slots = render(ClusterQuery::ClusterSlots, &view);
    assert!(
        slots.starts_with("*1 *3 :0 :16383 *4 $8 10.0.0.1 "),
        "{slots}"
    );
    assert_eq!(render(ClusterQuery::RaftState, &view), "$7 witness ");
}

#[test]
fn info_replication_has_redis_format() {
    let text = |view: &ClusterView| {
        let fields = replication_fields(view);
        let lines = fields
            .iter()
            .map(|(name, value)| format!("{name}:{value}\n"));
        lines.collect::<String>()
    };
    let leader = text(&leader_view());
    assert!(
        leader.starts_with(
            "role:master\nconnected_slaves:2\n\
             slave0:ip=10.0.0.2,port=6379,state=online,offset=88,lag=0\n\
             slave1:ip=::1,port=7000,state=online,offset=80,lag=1\n\
             master_failover_state:no-failover\n"
        ),
        "{leader}"
    );
    assert!(leader.contains("\nmaster_repl_offset:90\n"));
    assert!(leader.ends_with("repl_backlog_first_byte_offset:11\nrepl_backlog_histlen:80\n"));
    let follower = text(&follower_view());
    assert!(
        follower.starts_with(
            "role:slave\nmaster_host:10.0.0.1\nmaster_port:6379\nmaster_link_status:up\n\
             master_last_io_seconds_ago:0\n"
        ),
        "{follower}"
    );
    assert!(follower.contains("\nslave_repl_offset:87\n"));
    let leaderless = text(&leaderless_view());
    assert!(
        leaderless.starts_with("role:slave\nmaster_host:\nmaster_port:0\nmaster_link_status:down")
    );
    assert!(leaderless.contains("\nmaster_link_down_since_seconds:-1\n"));
    let disconnected = text(&disconnected_view());
    assert!(
        disconnected.starts_with(
            "role:slave\nmaster_host:10.0.0.1\nmaster_port:6379\nmaster_link_status:down\n\
             master_last_io_seconds_ago:7\n"
        ),
        "{disconnected}"
    );
}

#[test]
fn cluster_info_reports_ok_during_the_first_election_after_a_group_split() {
    let group = |start, end, age_ms| GroupView {
        home_range: crate::base::slot::SlotRange { start, end },
        slots: crate::base::slot::SlotRange { start, end }.into(),
        age_ms,
        ..GroupView::default()
    };
    let (old, new) = (group(0, 8192, None), group(8192, 16384, None));
    let failed = group(8192, 16384, Some(9000));
    for (local, view, other, newly_split_group, state) in [
        (&old, leader_view(), &new, Some(8192), "ok"),
        (&new, leaderless_view(), &old, Some(8192), "ok"),
        (&old, leader_view(), &new, None, "fail"),
        (&old, leader_view(), &failed, Some(8192), "fail"),
        (&old, leaderless_view(), &new, Some(8192), "fail"),
    ] {
        let topology = Topology {
            local: local.clone(),
            others: vec![other.clone()],
            newly_split_group,
            ..Topology::default()
        };
        let info = info(&view, &topology);
        assert!(
            info.contains(&format!("cluster_state:{state}")),
            "{topology:?}"
        );
        assert!(!info.contains("cluster_slots_fail:0"), "{info}");
    }
}
