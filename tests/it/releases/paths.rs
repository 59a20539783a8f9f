//! Every Rust import path that a release's embedding docs, examples or public signatures use still compiles.

#![allow(unused_imports, reason = "the imports are the test")]

use std::sync::Arc;

use quorate::acl::{User, Users};
use quorate::address::NodeAddress;
use quorate::config::Config;
use quorate::embed::map::{Asked, Codec, CodecError, Entry, MessagePack};
use quorate::embed::{Parts, Running, parse, start};
use quorate::error::Fatal;
use quorate::http::Server;
use quorate::node::{ClusterCounters, ClusterView, DigestView, Indexes, Layout, MemberView};
use quorate::raft::{PeerConnection, Role};
use quorate::server::{Listening, Service};
use quorate::{
    Builder, Call, Calls, Change, ChangeSet, Changes, Command, Consistency, Discover, Durability,
    Ending, Error, Event, Gone, Map, Node, Ready, Replica, Reply, Session, State, Watch,
};

/// The items that the crate root exports, imported through their modules' paths.
mod by_module {
    use quorate::changes::{Change, ChangeSet, Gone};
    use quorate::config::{Consistency, Durability};
    use quorate::discovery::Discover;
    use quorate::embed::map::Map as _;
    use quorate::embed::{
        Builder, Call, Calls, Changes, Command, Ending, Error, Event, Map, Node, Ready, Replica,
        Reply, Session, State, Watch,
    };
}

#[test]
fn public_signatures_keep_the_types_of_earlier_releases() {
    let _: fn(Builder) -> Result<Node, Fatal> = Builder::start;
    let _: fn(Parts) -> Result<(Node, Running), Fatal> = start;
    let _: fn(Running) -> Result<(), Fatal> = Running::wait;
    let _: fn(&[u8]) -> Option<Reply> = parse;
    let _: fn(&Node) -> Arc<Users> = Node::users;
    let _: fn(&Node) -> ClusterView = Node::cluster;
    let _: fn(Server, Node) -> Result<(), Fatal> = Server::start;
    let _ = |config: Config, layout: Layout, listening: Listening, service: Arc<Service>| Parts {
        config,
        layout,
        cpus: Vec::new(),
        listening,
        service: Some(service),
    };
    let _ = |view: ClusterView| {
        let _: (Role, Indexes, ClusterCounters) = (view.role, view.indexes, view.counters);
        let _: (DigestView, Vec<PeerConnection>) = (view.digest, view.connections);
        let _: Vec<MemberView> = view.members;
    };
    let _: fn(MemberView) -> NodeAddress = |member| member.address;
}

/// The structs of a `ClusterView` are defined in internal modules, but applications read their fields.
#[test]
fn cluster_view_keeps_the_fields_of_earlier_releases() {
    let _ = |view: ClusterView| {
        let _: [u64; 4] = [
            view.node_id,
            view.cluster_id,
            view.replication_id,
            view.term,
        ];
        let _: ((u64, u64), [u16; 2]) = (view.memory_limit, [view.version, view.version_spoken]);
        let _: [Option<u64>; 2] = [view.leader_id, view.last_leader_id];
        let _: (bool, Option<String>) = (view.has_quorum, view.failure);
    };
    let _ = |member: MemberView| {
        let _: (u64, String) = (member.id, member.zone);
        let _: [bool; 3] = [member.voter, member.is_witness, member.reachable];
        let _: [Option<u64>; 2] = [member.last_contact_ms, member.matched_index];
    };
    let _ = |link: PeerConnection| {
        let _: (u64, bool, u64) = (link.node_id, link.is_own, link.age_ms);
        let _: [usize; 2] = [link.queued_bytes, link.room_bytes];
    };
    let _ = |indexes: Indexes| {
        let _: [u64; 3] = [indexes.last, indexes.synced, indexes.committed];
        let _: [u64; 3] = [indexes.applied, indexes.purged, indexes.checkpoint];
    };
    let _ = |counters: ClusterCounters| {
        let _: [u64; 2] = [counters.elections, counters.leader_changes];
        let _: [u64; 2] = [counters.proposals_failed, counters.batches_forwarded];
        let _: [u64; 2] = [counters.snapshots_sent, counters.snapshots_taken];
        let _: u64 = counters.strangers_dropped;
    };
    let _ = |digest: DigestView| {
        let _: (Option<u64>, Option<String>) = (digest.agreed_index, digest.mismatch);
    };
}
