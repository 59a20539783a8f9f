//! Server administration commands, such as `COMMAND`, `CONFIG`, `INFO`, `SAVE` and `SHUTDOWN`.

use std::borrow::Cow;

use crate::base::config::{Config, ConfigChanges, Name};
use crate::base::metrics;
use crate::catalog::{
    Catalog, CatalogChange, Feature, KEYSPACE_EVENTS_SETTING, version_of_setting,
};
use crate::client::{Client, Flow, INTERNAL_CLIENT, Request, reply_now};
use crate::command::acl_replies::config_file_line;
use crate::command::session::module_list;
use crate::command::{CATALOG_CHANGE_ID, ConfiguredUsers, command, configure, mutation};
use crate::features::eventual;
use crate::net::resp::{Error, OwnedArgs, Reply, encode_error};
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{
    Continuation, CoreRequest, CoreResponse, Gather, to_each_core,
};
use crate::node::raft_core::SaveKind;
use crate::rt;
use crate::shard::Caller;

use super::audit::log_change;
use super::debug::debug;
use super::handlers::SessionHandlers;
use super::scope::answers_for_other_groups;
use super::user_lease::hold_reply_until_settled;
use super::{acl, save, waiting};

pub(super) const HANDLERS: SessionHandlers = &[
    ("command", command_introspection),
    ("command|count", command_introspection),
    ("command|docs", command_introspection),
    ("command|getkeys", command_introspection),
    ("command|getkeysandflags", command_introspection),
    ("command|info", command_introspection),
    ("command|list", command_introspection),
    ("config|get", config_get),
    ("config|set", config_set),
    ("config|resetstat", |engine, client, request| {
        engine.query_all_cores(
            client,
            request.id,
            CoreRequest::ResetStats,
            Continuation::Done,
        )
    }),
    ("config|rewrite", config_rewrite),
    ("info", info),
    ("module|list", |engine, client, _| {
        reply_now(client, Ok(module_list(engine.identity())))
    }),
    ("save", |engine, client, request| {
        let query = CoreRequest::Checkpoint(SaveKind::Foreground);
        engine.query_raft_core(client, request.id, query, Continuation::Done)
    }),
    ("bgsave", save::save_in_background),
    ("bgrewriteaof", |engine, client, request| {
        let query = CoreRequest::Checkpoint(SaveKind::Rewrite);
        engine.query_raft_core(client, request.id, query, Continuation::Status)
    }),
    ("lastsave", |engine, client, request| {
        engine.query_all_cores(
            client,
            request.id,
            CoreRequest::Report,
            Continuation::LastSave,
        )
    }),
    ("wait", waiting::wait),
    ("waitaof", waiting::waitaof),
    ("shutdown", save::shut_down),
    ("lolwut", |_, client, _| {
        let version = crate::base::config::VERSION;
        let text = format!("quorate {version}: an acknowledged write is on a quorum's disks\n");
        reply_now(client, Ok(Reply::Verbatim(text)))
    }),
    ("debug", debug),
];

/// `COMMAND ..`
fn command_introspection(_: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    reply_now(client, command(request.args))
}

/// `INFO [section ..]`
fn info(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let sections = request.args.iter_from(1);
    let sections = sections.map(|name| String::from_utf8_lossy(name).to_lowercase());
    let sections: Vec<String> = sections.collect();
    let query = match metrics::needs_command_stats(&sections) {
        true => CoreRequest::Report,
        false => CoreRequest::ReportWithoutCommandStats,
    };
    let has_key_counts = metrics::has_keyspace_section(&sections);
    if has_key_counts && client.has_ordered_request_in_flight() {
        return Flow::Retry;
    }
    let may_wait = sections == ["keyspace"];
    let counts_at_leaders = has_key_counts && answers_for_other_groups(engine, client)
        || may_wait && needs_leaders_key_counts(engine, client);
    let count = CoreRequest::CountKeys { may_wait };
    let count = counts_at_leaders.then_some((engine.layout.raft_core, count));
    let survey = Some((engine.layout.raft_core, CoreRequest::Survey));
    let (cores, survey) = match &sections[..] {
        [name] if name == "health" || name == "members" => (0, survey),
        [name] if name == "prometheus" => (engine.layout.cores, survey),
        _ => (engine.layout.cores, None),
    };
    let requests = to_each_core(0..cores, query).chain(count).chain(survey);
    let to = (request.id, client.reserve_remote_reply());
    engine.scatter_gather.scatter(
        &mut engine.outbox.mailbox,
        to,
        Continuation::Info(sections),
        requests,
    );
    Flow::Continue
}

/// Whether `INFO keyspace` in a cluster of one group is a read like `DBSIZE`. Otherwise it describes this node's shards,
/// which may lack a write that another node has acknowledged.
fn needs_leaders_key_counts(engine: &Engine, client: &Client) -> bool {
    let catalog = &engine.catalog;
    !engine.allows_local_reads(client)
        && engine.has_quorum()
        && !client.session.is_quorate_tool()
        && catalog.supports(Feature::OneServerByDefault)
        && !catalog.is_partitioned()
        && catalog.eventually_consistent_db_mask() == 0
        && catalog.incomplete_keys_error().is_none()
}

/// `CONFIG GET pattern ..`
fn config_get(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    // Wait for this connection's earlier `CONFIG SET`.
    if client.has_ordered_request_in_flight() || client.has_remote_request_in_flight() {
        return Flow::Retry;
    }
    let mut config = Cow::Borrowed(&engine.config);
    // A tool gets the cluster's value, because a backup saves it for all nodes.
    let redirects = engine.admission.redirects() && !client.session.is_quorate_tool();
    if engine.catalog.exempts_from_cluster_scope(redirects) {
        let scope = [("keyspace-scope", "group".to_string())];
        config.to_mut().follow(scope.into_iter());
    }
    reply_now(client, Ok(configure::get(request.args, &config)))
}

/// `CONFIG REWRITE`
fn config_rewrite(engine: &mut Engine, client: &mut Client, _: Request<'_>) -> Flow {
    if engine.config.file().is_none() {
        let text = "ERR The server is running without a config file";
        return reply_now(client, Err(Error::from_static(text)));
    }
    let failed = |error| Error::new(format!("ERR Rewriting config file: {error}"));
    let mut config = engine.config.clone();
    // A line with the default of an earlier cluster version would keep that value after the upgrade.
    let is_unset = |name: &str| engine.catalog.follows_changing_default(name);
    let latest = Catalog::latest_default_settings();
    config.follow(latest.filter(|(name, _)| is_unset(name)));
    // The catalog lacks such a setting, and cannot hold one of a later cluster version, so its line keeps its value.
    let lines = engine.config.lines_for_all().iter();
    let unlogged = lines.filter(|(name, _)| {
        is_unset(name)
            || version_of_setting(name) > engine.catalog.version()
                && name != KEYSPACE_EVENTS_SETTING
    });
    config.follow(unlogged.map(|(name, value)| (name.as_str(), value.clone())));
    // Every start has parsed these lines.
    let inherited = ConfiguredUsers::read(&config.with_only_inherited_users()).unwrap_or_default();
    let own = engine.users.iter().filter(|user| !inherited.define(user));
    let mut lines = Vec::from_iter(own.map(|user| config_file_line(user)));
    lines.extend(
        inherited
            .disable_deleted(&engine.users)
            .map(|user| config_file_line(&user)),
    );
    config.set_users(lines);
    let written = config.rewrite().map_err(failed);
    reply_now(client, written.map(|()| Reply::Ok))
}

/// `CONFIG SET name value ..`
fn config_set(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let mut config = engine.config.clone();
    let mut changes = match configure::set(request.args, &mut config) {
        Err(error) => return reply_now(client, Err(error)),
        Ok(changes) => changes,
    };
    keep_notifications_local(engine, &mut changes);
    let version = engine.catalog.version();
    let mut cluster_wide = changes.cluster_wide.iter();
    if let Some((name, _)) = cluster_wide.find(|(name, _)| version_of_setting(name) > version) {
        let text = format!(
            "ERR CONFIG SET failed (possibly related to argument '{name}') - it needs cluster version {}, \
             and the cluster stays at {version} until every node is upgraded",
            version_of_setting(name)
        );
        return reply_now(client, Err(Error::new(text)));
    }
    let sets_eventual = (changes.cluster_wide.iter()).any(|(name, _)| name == "eventual-databases");
    // Until this node has copied them, it cannot tell whether they are empty.
    if sets_eventual
        && is_copying_eventual_databases(engine)
        && super::user_lease::waited_ms(client) < engine.config.no_quorum_timeout_ms()
    {
        client.is_postponed = true;
        return Flow::Retry;
    }
    if sets_eventual && engine.catalog.is_partitioned() {
        let text = "ERR CONFIG SET failed (possibly related to argument 'eventual-databases') - a partitioned \
                    cluster has no eventual databases";
        return reply_now(client, Err(Error::from_static(text)));
    }
    if let Some(error) = clients_max_error(engine, &config) {
        return reply_now(client, Err(error));
    }
    let is_local = changes.cluster_wide.is_empty() && changes.password.is_none();
    if !is_local && let Err(flow) = acl::admit_catalog_write(engine, client, request) {
        return flow;
    }
    if let Some(name) = changes.local.iter().find(|name| name.is_tls())
        && let Err(reason) = engine.tls.reload(Some(&config))
    {
        return reply_now(
            client,
            Err(Error::new(format!(
                "ERR CONFIG SET failed (possibly related to argument '{name}') - Unable to update TLS \
                 configuration: {reason}"
            ))),
        );
    }
    log_change(client, request);
    // Each core applies the change to its own copy of the configuration, so concurrent changes of different settings
    // do not overwrite each other.
    let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let words: Vec<String> = request.args.iter_from(2).map(text).collect();
    let pairs = words.as_chunks::<2>().0.iter();
    let pairs = pairs.map(|[name, value]| (name.clone(), value.clone()));
    let local = changes.local;
    let has_local_changes = !local.is_empty() || changes.password.is_some();
    let query = CoreRequest::ChangeAllCores(CoreRequest::Configure(pairs.collect(), local).into());
    if is_local {
        return engine.query_raft_core(client, request.id, query, Continuation::ConfigSet);
    }
    // Apply the node-local settings without waiting for the cores' responses. They take effect by the time that the
    // cluster-wide settings are committed.
    if has_local_changes {
        let queries = [(engine.layout.raft_core, query)];
        engine.scatter_gather.scatter(
            &mut engine.outbox.mailbox,
            (INTERNAL_CLIENT, 0),
            Continuation::Done,
            queries,
        );
    }
    if sets_eventual {
        return engine.query_all_cores(
            client,
            request.id,
            CoreRequest::Report,
            Continuation::SetEventualDatabases(changes.cluster_wide),
        );
    }
    match &changes.password {
        Some(password) => acl::set_password(engine, client, request.id, password),
        None => set_cluster_wide(engine, client, request.id, &changes.cluster_wide),
    }
}

/// The error if `config` raises `maxclients` beyond the limit on open files.
fn clients_max_error(engine: &Engine, config: &Config) -> Option<Error> {
    if config.clients_max() <= engine.config.clients_max() {
        return None;
    }
    let fitting = config.clients_fitting(rt::descriptor_budget(), engine.layout.cores)?;
    (fitting < config.clients_max()).then(|| {
        Error::new(format!(
            "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is not able \
             to handle the specified number of clients, try with {fitting}"
        ))
    })
}

/// Below cluster version 5, `notify-keyspace-events` is a setting of the node.
fn keep_notifications_local(engine: &Engine, changes: &mut ConfigChanges) {
    let (catalog, settings) = (&engine.catalog, &mut changes.cluster_wide);
    let position = (settings.iter()).position(|(name, _)| name == KEYSPACE_EVENTS_SETTING);
    if let Some(index) = position
        && catalog.is_initialized()
        && !catalog.supports(Feature::ClusterWideClients)
        && !engine.admission.is_witness()
    {
        settings.remove(index);
        changes.local.push(Name::NotifyKeyspaceEvents);
    }
}

/// `CONFIG SET` of cluster-wide settings, which is replicated through the Raft log like any other write. Its reply waits
/// for the other nodes, and the connection's next request for that reply.
fn set_cluster_wide(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    settings: &[(String, String)],
) -> Flow {
    let change = OwnedArgs::with_empty_name([CatalogChange::from_settings(settings).to_bytes()]);
    hold_reply_until_settled(engine, client, id, false);
    engine.write_shared_catalog(client, id, CATALOG_CHANGE_ID, change.args());
    client.hold_requests_until_idle();
    Flow::Continue
}

fn is_copying_eventual_databases(engine: &Engine) -> bool {
    engine.status.has_peers() && engine.eventual.is_loading()
}

/// Completes `CONFIG SET eventual-databases` once every core has reported its key counts. Only empty databases may
/// become, or stop being, eventually consistent. The change goes through the log.
pub(super) fn set_eventual_databases(
    engine: &mut Engine,
    gather: &Gather,
    settings: &[(String, String)],
    client: &mut Client,
) {
    let reports = gather
        .responses
        .iter()
        .filter_map(|response| match response {
            CoreResponse::Report(report) => Some(&report.keyspace),
            _ => None,
        });
    let used = reports.flatten().filter(|info| info.keys > 0);
    let change = match eventual::plan_config_change(
        &engine.catalog,
        settings,
        used.map(|info| info.database),
        is_copying_eventual_databases(engine),
    ) {
        Ok(change) => change.to_bytes(),
        Err(error) => {
            return client.complete(gather.seq, false, &mut |out| encode_error(&error, out));
        }
    };
    let caller = Caller {
        is_read: false,
        ..client.caller(engine.core, gather.client, gather.seq)
    };
    engine.writes.push(caller, true, |commands| {
        mutation::write_slices(
            commands,
            CATALOG_CHANGE_ID,
            mutation::NO_SINGLE_SLOT,
            0,
            &[&change],
        );
    });
}
