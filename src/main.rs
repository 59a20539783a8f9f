//! The server: a process that is there for its node alone.

mod mimalloc;

use std::process::ExitCode;
use std::sync::Arc;

use quorate::command;
use quorate::config::{Config, Logging, RaftCore, Startup, VERSION};
use quorate::database;
use quorate::embed::{self, Parts};
use quorate::error::Fatal;
use quorate::http;
use quorate::layout::Layout;
use quorate::node;
use quorate::rt::{self, Counted, descriptors_max};
use quorate::server::{Listening, Service};
use quorate::tls::Handshakes;
use quorate::tools;

#[global_allocator]
static ALLOCATOR: Counted<mimalloc::MiMalloc> = Counted(mimalloc::MiMalloc);

fn main() -> ExitCode {
    mimalloc::UPKEEP.begin();
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let Some(code) = tools::run(&args) {
        return code;
    }
    let config = match Config::from_args_and_rename(&args, command::rename) {
        Ok(Startup::Run(config)) => config,
        Ok(Startup::Recover {
            config,
            is_confirmed,
        }) => return recover(&config, is_confirmed),
        Ok(Startup::Print(text)) => {
            print!("{text}");
            return ExitCode::SUCCESS;
        }
        Err(error) => return fail(&error),
    };
    let has_log_file = config.log_file().is_some();
    match run(config) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Nobody may see standard error.
            if has_log_file {
                tracing::error!("{error}");
            }
            fail(&error)
        }
    }
}

fn recover(config: &Config, is_confirmed: bool) -> ExitCode {
    let recovered = Logging::install(config).and_then(|logging| {
        logging.keep();
        database::quiet_panics();
        node::recover(config, is_confirmed)
    });
    match recovered {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => fail(&error),
    }
}

fn fail(error: &Fatal) -> ExitCode {
    eprintln!("quorate: {error}");
    ExitCode::FAILURE
}

fn run(config: Config) -> Result<(), Fatal> {
    Logging::install(&config)?.keep();
    database::quiet_panics();
    descriptors_max();
    rt::allocator::uncounted(quorate::raft::allocate_tables);
    let listening = Listening::of(&config)?;
    let http = http::Server::of(&config)?;
    let (layout, cpus) = placement(&config);
    // Each core opens its listeners; this thread writes the pid file.
    let service = Arc::new(Service::begin(&config, layout.cores + 1)?);
    // Signals are taken by a thread of their own; every other inherits the mask.
    let signals = block_signals();
    announce(&config, layout, &cpus, &listening);
    if let Some(http) = &http {
        tracing::info!("HTTP on {http}");
    }
    let handshakes = listening.handshakes().cloned();
    let (node, running) = embed::start(Parts {
        config,
        layout,
        cpus,
        listening,
        service: Some(service.clone()),
    })?;
    if let Some(http) = http {
        http.start(node.clone())?;
    }
    service.write_pid_file();
    service.step();
    let signalled = move || {
        while wait_for_signal(&signals) == libc::SIGHUP {
            // Without TLS there is nothing to be read again, and as in Redis nothing happens.
            handshakes.iter().for_each(Handshakes::read_again);
        }
        tracing::info!("received a signal: shutting down");
        node.stop();
    };
    let waiting = std::thread::Builder::new().name("signals".into());
    let waiting = waiting.spawn(signalled);
    waiting.map_err(|error| {
        Fatal::Setup(format!("cannot start the signal handler thread: {error}"))
    })?;
    running.wait()?;
    tracing::info!("stopped");
    Ok(())
}

/// What a newcomer wants to know, once.
fn announce(config: &Config, layout: Layout, cpus: &[usize], listening: &Listening) {
    tracing::info!("quorate {VERSION} on {listening}");
    let raft = if layout.dedicated {
        "one dedicated to Raft"
    } else {
        "Raft shares the first"
    };
    let pinned = if cpus.is_empty() {
        "not pinned".to_string()
    } else {
        format!("pinned to {cpus:?}")
    };
    match (layout.cores, layout.shards) {
        (1, _) => tracing::info!("1 core, 1 shard, {pinned}"),
        (cores, shards) => tracing::info!("{cores} cores ({raft}), {shards} shards, {pinned}"),
    }
    tracing::info!(
        "durability {}, consistency {}",
        config.durability(),
        config.consistency()
    );
    tracing::info!("data in {}", config.dir().display());
    for notice in config.notices() {
        tracing::warn!("{notice}");
    }
}

/// How many cores, which does what, and the CPU of each. Pinned where CPUs are listed, or the node
/// takes all there are: of several nodes on a machine with fewer cores each, all would take the same.
fn placement(config: &Config) -> (Layout, Vec<usize>) {
    let allowed = allowed_cpus();
    let listed = config.core_list();
    let cores = config.cores().unwrap_or(match allowed.len() {
        // The kernel and whoever talks to it from here need the other one.
        2 => 1,
        cpus => cpus,
    });
    let dedicated = match config.raft_core() {
        RaftCore::Auto => cores > 2,
        RaftCore::Shared => false,
        RaftCore::Dedicated => true,
    };
    let candidates = if listed.is_empty() { &allowed } else { &listed };
    let mut cpus: Vec<usize> = candidates.iter().copied().take(cores).collect();
    if listed.is_empty() && cores < allowed.len() {
        cpus.clear();
    } else if cpus.len() < cores || cpus.iter().any(|cpu| !allowed.contains(cpu)) {
        tracing::warn!(
            "{cores} cores requested, but only {} CPUs are available: not pinning",
            candidates.len()
        );
        cpus.clear();
    }
    (Layout::new(cores.max(1), dedicated), cpus)
}

/// CPUs that this process may run on.
fn allowed_cpus() -> Vec<usize> {
    // SAFETY: sched_getaffinity fills a plain set of the size given; the macros only read it.
    let set = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &mut set);
        set
    };
    // SAFETY: `cpu` is within the set's size.
    let cpus = (0..libc::CPU_SETSIZE as usize).filter(|cpu| unsafe { libc::CPU_ISSET(*cpu, &set) });
    let cpus: Vec<usize> = cpus.collect();
    if cpus.is_empty() { vec![0] } else { cpus }
}

/// Keeps SIGTERM, SIGINT and SIGHUP for [`wait_for_signal`].
fn block_signals() -> libc::sigset_t {
    // SAFETY: the set is made by sigemptyset before it is used; only this thread's mask changes.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        libc::sigaddset(&mut set, libc::SIGTERM);
        libc::sigaddset(&mut set, libc::SIGINT);
        libc::sigaddset(&mut set, libc::SIGHUP);
        libc::pthread_sigmask(libc::SIG_BLOCK, &set, std::ptr::null_mut());
        set
    }
}

/// Answers the signal that came.
fn wait_for_signal(set: &libc::sigset_t) -> i32 {
    let mut signal = 0;
    // SAFETY: the set was made by `block_signals`; the signal's number is written to a local.
    unsafe { libc::sigwait(set, &mut signal) };
    signal
}
