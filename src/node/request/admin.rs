//! Commands about the node as a whole.

use crate::catalog::{Change, version_of_setting};
use crate::client::{Client, Flow, NOBODY, Request, answer};
use crate::command::user_show::config_line;
use crate::command::{CATALOG, command, configure, mutation};
use crate::eventual;
use crate::metrics;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Answer, Gather, Purpose, Question, each};
use crate::node::raft_core::Save;
use crate::resp::{Error, OwnedArgs, Reply, encode_error};
use crate::rt;
use crate::shard::Caller;
use crate::tls;

use super::debug::debug;
use super::functions::Functions;
use super::{acl, save, waiting};

pub(super) const FUNCTIONS: Functions = &[
    ("command", describe),
    ("command|count", describe),
    ("command|docs", describe),
    ("command|getkeys", describe),
    ("command|getkeysandflags", describe),
    ("command|info", describe),
    ("command|list", describe),
    ("config|get", |engine, client, request| {
        // Behind what this connection has set.
        if client.has_ordered() || client.has_remote() {
            return Flow::Wait;
        }
        answer(client, Ok(configure::get(request.args, &engine.config)))
    }),
    ("config|set", config_set),
    ("config|resetstat", |engine, client, request| {
        engine.ask(client, request.id, Question::ResetCounts, Purpose::Done)
    }),
    ("config|rewrite", config_rewrite),
    ("info", info),
    ("module|list", |_, client, _| {
        answer(client, Ok(Reply::Array(Vec::new())))
    }),
    ("save", |engine, client, request| {
        let question = Question::Checkpoint(Save::Awaited);
        engine.ask_raft(client, request.id, question, Purpose::Done)
    }),
    ("bgsave", save::save_in_background),
    ("bgrewriteaof", |engine, client, request| {
        let question = Question::Checkpoint(Save::Rewrite);
        engine.ask_raft(client, request.id, question, Purpose::Status)
    }),
    ("lastsave", |engine, client, request| {
        engine.ask(client, request.id, Question::Report, Purpose::LastSave)
    }),
    ("wait", waiting::wait),
    ("waitaof", waiting::waitaof),
    ("shutdown", save::shut_down),
    ("lolwut", |_, client, _| {
        let version = crate::config::VERSION;
        let text = format!("quorate {version}: an acknowledged write is on a quorum's disks\n");
        answer(client, Ok(Reply::Verbatim(text)))
    }),
    ("debug", debug),
];

/// `COMMAND ..`
fn describe(_: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    answer(client, command(request.args))
}

/// `INFO [section ..]`
fn info(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let sections = request.args.iter_from(1);
    let sections = sections.map(|name| String::from_utf8_lossy(name).to_lowercase());
    let sections: Vec<String> = sections.collect();
    let question = match metrics::shows_commands(&sections) {
        true => Question::Report,
        false => Question::BriefReport,
    };
    engine.ask(client, request.id, question, Purpose::Info(sections))
}

/// `CONFIG REWRITE`
fn config_rewrite(engine: &mut Engine, client: &mut Client, _: Request<'_>) -> Flow {
    if engine.config.file().is_none() {
        let text = "ERR The server is running without a config file";
        return answer(client, Err(Error::fixed(text)));
    }
    let failed = |error| Error::new(format!("ERR Rewriting config file: {error}"));
    let mut config = engine.config.clone();
    config.set_users(engine.users.iter().map(|user| config_line(user)).collect());
    let written = config.rewrite().map_err(failed);
    answer(client, written.map(|()| Reply::Ok))
}

/// `CONFIG SET name value ..`
fn config_set(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let mut config = engine.config.clone();
    let changes = match configure::set(request.args, &mut config) {
        Err(error) => return answer(client, Err(error)),
        Ok(changes) => changes,
    };
    let version = engine.catalog.version();
    let mut for_all = changes.for_all.iter();
    if let Some((name, _)) = for_all.find(|(name, _)| version_of_setting(name) > version) {
        let text = format!(
            "ERR CONFIG SET failed (possibly related to argument '{name}') - it needs cluster version {}, \
             and the cluster stays at {version} until every node is upgraded",
            version_of_setting(name)
        );
        return answer(client, Err(Error::new(text)));
    }
    let mut for_all = changes.for_all.iter();
    if engine.catalog.is_partitioned() && for_all.any(|(name, _)| name == "eventual-databases") {
        let text = "ERR CONFIG SET failed (possibly related to argument 'eventual-databases') - a partitioned \
                    cluster has no eventual databases";
        return answer(client, Err(Error::fixed(text)));
    }
    if config.clients_max() > engine.config.clients_max()
        && let Some(fitting) = config.clients_fitting(rt::descriptor_budget(), engine.layout.cores)
        && fitting < config.clients_max()
    {
        let text = format!(
            "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is not able \
             to handle the specified number of clients, try with {fitting}"
        );
        return answer(client, Err(Error::new(text)));
    }
    if config.tls_port() != 0
        && let Some(name) = changes.own.iter().find(|name| name.is_of_client_tls())
        && let Err(why) = tls::Settings::of(&config).server()
    {
        return answer(
            client,
            Err(Error::new(format!(
                "ERR CONFIG SET failed (possibly related to argument '{name}') - Unable to update TLS \
                 configuration: {why}"
            ))),
        );
    }
    // Each core makes the change on its own copy: two at once do not undo each other.
    let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let words: Vec<String> = request.args.iter_from(2).map(text).collect();
    let pairs = words.chunks_exact(2);
    let pairs = pairs.map(|pair| (pair[0].clone(), pair[1].clone()));
    let own = changes.own;
    let is_for_some = !own.is_empty() || changes.password.is_some();
    let question = Question::Configure(pairs.collect(), own);
    if changes.for_all.is_empty() && changes.password.is_none() {
        return engine.ask(client, request.id, question, Purpose::Configured);
    }
    if acl::is_busy(engine, client) {
        return Flow::Wait;
    }
    // What belongs to this node is done by the time that the log has the rest.
    if is_for_some {
        let questions = each(0..engine.layout.cores, question);
        engine
            .gathers
            .scatter(&mut engine.out.mail, (NOBODY, 0), Purpose::Done, questions);
    }
    if changes
        .for_all
        .iter()
        .any(|(name, _)| name == "eventual-databases")
    {
        return engine.ask(
            client,
            request.id,
            Question::Report,
            Purpose::Declare(changes.for_all),
        );
    }
    match &changes.password {
        Some(password) => acl::set_password(engine, client, request.id, password),
        None => set_for_all(engine, client, request.id, &changes.for_all),
    }
}

/// `CONFIG SET` of what belongs to the whole cluster: a write like any other.
fn set_for_all(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    settings: &[(String, String)],
) -> Flow {
    let change = OwnedArgs::unnamed([Change::of_settings(settings).to_bytes()]);
    engine.write_shared(client, id, CATALOG, change.args());
    Flow::Continue
}

/// `CONFIG SET eventual-databases`, once every core has reported its keys. The change goes through the log.
pub(super) fn declare(
    engine: &mut Engine,
    gather: &Gather,
    settings: &[(String, String)],
    client: &mut Client,
) {
    let reports = gather.answers.iter().filter_map(|answer| match answer {
        Answer::Report(report) => Some(&report.keyspace),
        _ => None,
    });
    let used = reports.flatten().filter(|one| one.keys > 0);
    let change = match eventual::declare(&engine.catalog, settings, used.map(|one| one.database)) {
        Ok(change) => change.to_bytes(),
        Err(error) => {
            return client.complete(gather.seq, false, &mut |out| encode_error(&error, out));
        }
    };
    let caller = Caller {
        read: false,
        ..client.caller(engine.core, gather.client, gather.seq)
    };
    engine.writes.push(caller, true, |commands| {
        mutation::write_slices(commands, CATALOG, mutation::MANY, 0, &[&change]);
    });
}
