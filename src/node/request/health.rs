//! The Raft core's part in health reports: `INFO node`, and the surveys that `node::health` evaluates.

use std::net::IpAddr;

use crate::base::address::NodeAddress;
use crate::base::config::Config;
use crate::base::metrics::{self, Fields, PersistenceInfo};
use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{CoreReport, CoreResponse};
use crate::node::health::NodeInfo;
use crate::node::raft_core::RaftCore;
use crate::rt;

/// Also shows the catalog to the handlers of other peer calls. Called about ten times a second.
pub(in crate::node) fn answer_info_requests(engine: &Engine, clients: &impl Clients) {
    if let Some(raft) = &engine.raft
        && let Some(cluster) = &raft.cluster
    {
        let is_current = engine.are_users_known && engine.user_source.uses_catalog();
        cluster
            .catalog
            .replace(is_current.then(|| engine.catalog.clone()));
        cluster
            .rpc
            .info_requests
            .respond(|| local_info(engine, raft, clients).to_text());
    }
}

pub(super) fn spawn_survey(
    engine: &Engine,
    raft: &RaftCore,
    clients: &impl Clients,
    respond: impl FnOnce(CoreResponse) + 'static,
) {
    let rpc = raft.cluster.as_ref().map(|cluster| cluster.rpc.clone());
    let local = || {
        (
            local_info(engine, raft, clients),
            raft.cluster_view(),
            raft.topology(),
        )
    };
    let survey = raft.surveys.survey(rpc, local);
    rt::spawn(async move { respond(CoreResponse::Survey(survey.await)) });
}

/// Unlike `INFO`, it involves neither the other cores nor the connections.
fn local_info(engine: &Engine, raft: &RaftCore, clients: &impl Clients) -> NodeInfo {
    let mut report = CoreReport {
        used_bytes: engine.memory.bytes(),
        ..CoreReport::default()
    };
    add_raft_state(engine, &mut report, raft, clients);
    let snapshot = engine.merge_reports(&[CoreResponse::Report(report.into())]);
    let sections = [
        "server",
        "memory",
        "persistence",
        "replication",
        "raft",
        "cluster",
        "node",
    ];
    NodeInfo::parse(&metrics::render_info(&sections, &snapshot))
}

pub(super) fn add_raft_state(
    engine: &Engine,
    report: &mut CoreReport,
    raft: &RaftCore,
    clients: &impl Clients,
) {
    let (source_link, backup) = clients.background_status();
    let persistence = PersistenceInfo {
        backup,
        ..raft.persistence_info()
    };
    report.source_link = source_link;
    report.topology = raft.topology();
    report.node_fields = node_fields(engine, raft);
    report.incoming_checkpoint = raft.incoming_checkpoint();
    report.raft = Some(Box::new((raft.cluster_view(), persistence)));
}

fn node_fields(engine: &Engine, raft: &RaftCore) -> Fields {
    let flag = |is_set: bool| u8::from(is_set).to_string();
    let cluster = raft.cluster.as_ref();
    let is_stopping = cluster.is_some_and(|cluster| cluster.referrals.is_stopping.get());
    let may_vote = raft.is_standalone() || raft.group.is_voting();
    let is_ready =
        raft.health.has_caught_up() && may_vote && !is_stopping && !raft.is_quarantined();
    let checkpoint = raft.state_machine.store.newest();
    let lock_holders = engine
        .groups()
        .map_or(Vec::new(), |groups| groups.resolver.silent_lock_holders());
    let console_url = console_url(&engine.config, cluster.map(|cluster| &cluster.address));
    let stalled_steps = raft.stalled_steps().into_iter();
    let loading_percent = engine.eventual.loading_percent();
    // Without a catalog, the node does not know whether it has eventual databases to load.
    let has_data =
        !engine.is_loading() && engine.catalog.is_initialized() && loading_percent.is_none();
    let mut fields: Fields = [
        ("ready", flag(is_ready && has_data)),
        (
            "eventual_loaded_percent",
            loading_percent.unwrap_or(100).to_string(),
        ),
        ("eventual_cut_off", flag(engine.eventual.is_cut_off())),
        (
            "bootstrapping",
            flag(raft.group.is_leader() && !engine.catalog.is_initialized()),
        ),
        ("restoring", flag(engine.catalog.is_restoring())),
        ("witness", flag(engine.admission.is_witness())),
        ("memory_full", flag(engine.status.degraded.is_memory_full)),
        (
            "checkpoint_bytes",
            checkpoint.map_or(0, |meta| meta.total_bytes()).to_string(),
        ),
        (
            "cluster_version_max",
            raft.catalog_proposer.version_max().to_string(),
        ),
        (
            "lock_holders",
            Vec::from_iter(lock_holders.iter().map(u16::to_string)).join(" "),
        ),
        (
            "unreachable_groups",
            Vec::from_iter(
                raft.health
                    .outages
                    .unreachable_groups()
                    .iter()
                    .map(u16::to_string),
            )
            .join(" "),
        ),
        ("console_url", console_url.unwrap_or_default()),
        (
            "certificate_expiry_time",
            engine.tls.expiry_s().unwrap_or(0).to_string(),
        ),
        (
            "certificate_warning",
            engine.tls.expiry_warning(engine.now_ms).unwrap_or_default(),
        ),
    ]
    .map(|(name, value)| (format!("node_{name}"), value))
    .into();
    for (name, values) in [
        ("handshake_error", raft.handshake_errors()),
        ("link_fault", raft.link_faults()),
        (
            "outage",
            stalled_steps
                .map(|(step, ms)| format!("{} {ms}", step.name()))
                .collect(),
        ),
        ("event", raft.recent_events()),
    ] {
        let numbered = values.into_iter().enumerate();
        fields.extend(numbered.map(|(index, value)| (format!("node_{name}{index}"), value)));
    }
    fields
}

/// The console's URL for whoever can reach the node at `address`; `None` if it does not listen for them.
fn console_url(config: &Config, address: Option<&NodeAddress>) -> Option<String> {
    let announced = address.filter(|_| config.http_port() != 0)?.host.as_str();
    let is_loopback =
        |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let bound = config
        .http_bind()
        .iter()
        .map(|host| host.trim_start_matches('-'));
    let bound = Vec::from_iter(bound.filter(|host| is_loopback(announced) || !is_loopback(host)));
    let is_announced = |host: &&str| {
        ["*", "::*", "0.0.0.0", "::", announced].contains(host)
            || config.bind().first().is_some_and(|first| first == host)
    };
    let host = if bound.iter().any(is_announced) {
        announced
    } else {
        bound.first()?
    };
    let authority = NodeAddress {
        host: host.into(),
        port: config.http_port(),
        peer_port: 0,
    }
    .client();
    let scheme = if config.http_tls() { "https" } else { "http" };
    Some(format!("{scheme}://{authority}/"))
}
