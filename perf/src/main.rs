//! `quorate-perf`: a load generator for Redis-protocol servers, light enough not to be the bottleneck.
//!
//! Results go to stdout as one JSON object; `perf/run` reads them. See `README.md`.

mod bare;
mod ceiling;
mod check;
mod closed_loop;
mod command;
mod delay;
mod etcd;
mod latency;
#[cfg(test)]
mod loop_tests;
mod open_loop;
mod options;
mod probe;
mod random;
mod replicas;
mod server_cpu;
mod socket_ring;
mod workload;

use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use command::Command;
use open_loop::ArrivalProcess;
use options::Options;
use replicas::Replicas;
use socket_ring::WaitMode;
use workload::{Workload, WorkloadSpec};

const USAGE: &str = "\
quorate-perf closed   one batch in flight per connection; rate, server CPU
quorate-perf open     fixed arrival rate; latency from the due time, server CPU
quorate-perf etcd     as closed, in etcd's protocol: put, or linearizable range
quorate-perf preload  SET of every key once
quorate-perf ceiling  the ideal server: answers by counting bytes
quorate-perf bare     a server that does nothing but answer, for redis-benchmark
quorate-perf follower writes what such a server sends it to disk
quorate-perf delay    a proxy that delays both directions
quorate-perf probe    how slow memory is just now, for comparing times of day

all:      --host 127.0.0.1 --port 6379 --connections 50 --keys 100000 --value-bytes 32
closed:   --command get --get-percent 90 --pipeline 1 --warm-up 0.5 --seconds 2
          --server-pid PID[,PID] --seed 1 --wait spin|sleep
open:     --command get --get-percent 90 --rate 50000 --arrivals poisson|constant
          --warm-up 0.5 --seconds 2 --server-pid PID[,PID] --seed 1 --wait spin|sleep
etcd:     --command put|get|preload --calls 50 (outstanding, over all connections)
          --warm-up 0.5 --seconds 2 --server-pid PID[,PID] --seed 1
preload:  --pipeline 64
ceiling:  --command get|set|ping
bare:     --log FILE --followers PORT[,PORT]: a SET is answered when most have it on disk
follower: --log FILE
delay:    --to PORT --delay-us 500 (each way)
commands: get set mixed set-wait incr mset lpush hset sadd zadd ping
";

/// The number of requests that are encoded before a benchmark run. With 32-byte values, they do not fit in one CPU
/// core's cache.
const PRE_ENCODED_REQUESTS: usize = 1 << 17;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let mode = arguments.next().unwrap_or_default();
    let outcome = Options::parse(arguments).and_then(|options| match mode.as_str() {
        "closed" => run_closed_loop(options),
        "open" => run_open_loop(options),
        "etcd" => run_etcd_load(options),
        "preload" => preload(options),
        "ceiling" => run_ceiling_server(options),
        "bare" => run_minimal_server(options),
        "follower" => run_minimal_follower(options),
        "delay" => run_delay_proxy(options),
        "probe" => probe_memory_latency(options),
        _ => Err(USAGE.to_owned()),
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::FAILURE
        }
    }
}

fn take_address(options: &mut Options) -> Result<SocketAddr, String> {
    let host: std::net::IpAddr = options.take("host", [127, 0, 0, 1].into())?;
    Ok(SocketAddr::new(host, options.take("port", 6379)?))
}

fn take_workload_spec(options: &mut Options, pipeline: usize) -> Result<WorkloadSpec, String> {
    let get_percent = options.take("get-percent", 90)?;
    let command = options.take("command", "get".to_owned())?;
    let command = Command::parse(&command, get_percent, pipeline)?;
    Ok(WorkloadSpec {
        command,
        keys: take_key_count(options)?,
        value_bytes: options.take("value-bytes", 32)?,
        // Rounded down to whole batches.
        requests: PRE_ENCODED_REQUESTS
            - PRE_ENCODED_REQUESTS % command.requests_per_batch(pipeline),
        seed: options.take("seed", 1)?,
    })
}

fn take_key_count(options: &mut Options) -> Result<u64, String> {
    match options.take("keys", 100_000)? {
        0 => Err("--keys must be at least 1".to_owned()),
        keys => Ok(keys),
    }
}

fn take_connection_count(options: &mut Options) -> Result<usize, String> {
    match options.take("connections", 50)? {
        0 => Err("--connections must be at least 1".to_owned()),
        connections => Ok(connections),
    }
}

fn run_closed_loop(mut options: Options) -> Result<(), String> {
    let pipeline = options
        .take("pipeline", 1)?
        .clamp(1, PRE_ENCODED_REQUESTS / 2);
    let spec = take_workload_spec(&mut options, pipeline)?;
    let batch = spec.command.requests_per_batch(pipeline);
    let config = closed_loop::RunConfig {
        address: take_address(&mut options)?,
        connections: take_connection_count(&mut options)?,
        pipeline_depth: batch,
        warm_up: options.take_seconds("warm-up", 0.5)?,
        window: options.take_seconds("seconds", 2.0)?,
        server_pids: options.take_list("server-pid", "process id")?,
        wait_mode: options.take("wait", WaitMode::Spin)?,
    };
    options.reject_unknown()?;
    let outcome = closed_loop::run(&config, &Workload::random(&spec))?;
    let idle_fraction = number_or_null(outcome.idle_fraction, 4);
    print_results(
        // The `WAIT` that ends a `set-wait` batch does not count as an operation.
        outcome.reply_count / batch as u64 * pipeline as u64,
        outcome.window,
        (outcome.server_cpu_ns, outcome.client_cpu_ns),
        &[
            format!("\"client_idle_share\": {idle_fraction}"),
            latency::percentiles_json("latency", &outcome.latency),
        ],
    );
    Ok(())
}

fn run_open_loop(mut options: Options) -> Result<(), String> {
    let arrivals = match options.take("arrivals", "poisson".to_owned())?.as_str() {
        "poisson" => ArrivalProcess::Poisson,
        "constant" => ArrivalProcess::Constant,
        other => {
            return Err(format!(
                "--arrivals: '{other}' is neither poisson nor constant"
            ));
        }
    };
    let config = open_loop::RunConfig {
        address: take_address(&mut options)?,
        connections: take_connection_count(&mut options)?,
        rate: options.take("rate", 50_000.0)?,
        arrivals,
        warm_up: options.take_seconds("warm-up", 0.5)?,
        window: options.take_seconds("seconds", 2.0)?,
        server_pids: options.take_list("server-pid", "process id")?,
        seed: 2,
        wait_mode: options.take("wait", WaitMode::Spin)?,
    };
    if !(config.rate > 0.0 && config.rate.is_finite()) {
        return Err("--rate must be above 0".to_owned());
    }
    if config.wait_mode == WaitMode::Sleep {
        socket_ring::minimize_timer_slack();
    }
    let spec = take_workload_spec(&mut options, 1)?;
    if spec.command.requests_per_batch(1) != 1 {
        return Err("--command: only for closed, requests of a batch belong together".to_owned());
    }
    options.reject_unknown()?;
    let outcome = open_loop::run(&config, &Workload::random(&spec))?;
    print_results(
        outcome.latency.len(),
        outcome.window,
        (outcome.server_cpu_ns, outcome.client_cpu_ns),
        &[
            format!("\"rate\": {:.1}", config.rate),
            latency::percentiles_json("latency", &outcome.latency),
            latency::percentiles_json("send_lag", &outcome.send_lag),
        ],
    );
    Ok(())
}

fn run_etcd_load(mut options: Options) -> Result<(), String> {
    let config = etcd::RunConfig {
        address: take_address(&mut options)?,
        connections: take_connection_count(&mut options)?,
        calls_in_flight: options.take("calls", 50)?,
        command: etcd::Command::parse(&options.take("command", "put".to_owned())?)?,
        keys: take_key_count(&mut options)?,
        value_bytes: options.take("value-bytes", 32)?,
        warm_up: options.take_seconds("warm-up", 0.5)?,
        window: options.take_seconds("seconds", 2.0)?,
        server_pids: options.take_list("server-pid", "process id")?,
        seed: options.take("seed", 1)?,
    };
    options.reject_unknown()?;
    let outcome = etcd::run(&config)?;
    print_results(
        outcome.reply_count,
        outcome.window,
        (outcome.server_cpu_ns, outcome.client_cpu_ns),
        &[latency::percentiles_json("latency", &outcome.latency)],
    );
    Ok(())
}

fn preload(mut options: Options) -> Result<(), String> {
    let config = closed_loop::RunConfig {
        address: take_address(&mut options)?,
        connections: take_connection_count(&mut options)?,
        pipeline_depth: options.take("pipeline", 64)?.max(1),
        warm_up: Duration::ZERO,
        window: Duration::ZERO,
        server_pids: Vec::new(),
        wait_mode: WaitMode::Sleep,
    };
    let spec = take_workload_spec(&mut options, 1)?;
    options.reject_unknown()?;
    let loaded = closed_loop::send_all(
        &config,
        &Workload::set_every_key(spec.keys, spec.value_bytes),
    )?;
    println!("{{\"keys\": {loaded}}}");
    Ok(())
}

/// Runs the stub server that shows the throughput ceiling of this load generator.
fn run_ceiling_server(mut options: Options) -> Result<(), String> {
    let address = take_address(&mut options)?;
    let connections = take_connection_count(&mut options)?;
    let spec = take_workload_spec(&mut options, 1)?;
    options.reject_unknown()?;
    let sample = Workload::random(&WorkloadSpec {
        requests: 1,
        ..spec
    });
    let reply = sample
        .replies(0, 1)
        .ok_or("the ideal server answers get, set and ping only")?;
    let listener = listen(address)?;
    ceiling::serve(&listener, connections, sample.requests(0, 1).len(), reply)
}

fn run_minimal_server(mut options: Options) -> Result<(), String> {
    let address = take_address(&mut options)?;
    let value_bytes = options.take("value-bytes", 32)?;
    let followers = options.take_list("followers", "port")?;
    let log: PathBuf = options.take("log", PathBuf::new())?;
    options.reject_unknown()?;
    let replicas = match followers.is_empty() {
        true => None,
        false => Some(Replicas::connect(&log, &followers).map_err(|error| error.to_string())?),
    };
    let listener = listen(address)?;
    bare::serve(&listener, value_bytes, replicas).map_err(|error| error.to_string())
}

fn run_delay_proxy(mut options: Options) -> Result<(), String> {
    let address = take_address(&mut options)?;
    let target = SocketAddr::new(address.ip(), options.take("to", 0)?);
    let delay = Duration::from_micros(options.take("delay-us", 500)?);
    options.reject_unknown()?;
    delay::serve(&listen(address)?, target, delay).map_err(|error| error.to_string())
}

fn run_minimal_follower(mut options: Options) -> Result<(), String> {
    let address = take_address(&mut options)?;
    let log: PathBuf = options.take("log", PathBuf::new())?;
    options.reject_unknown()?;
    let follow = |listener: TcpListener| {
        let log = replicas::create_log(&log)?;
        let (leader, _) = listener.accept()?;
        leader.set_nodelay(true)?;
        replicas::run_follower(&File::from(OwnedFd::from(leader)), &log)
    };
    follow(listen(address)?).map_err(|error: io::Error| error.to_string())
}

fn listen(address: SocketAddr) -> Result<TcpListener, String> {
    TcpListener::bind(address).map_err(|error| format!("listening on {address}: {error}"))
}

fn probe_memory_latency(options: Options) -> Result<(), String> {
    options.reject_unknown()?;
    println!(
        "{{\"memory_ns\": {:.1}}}",
        probe::memory_latency_ns(Duration::from_millis(50))
    );
    Ok(())
}

fn number_or_null(number: Option<f64>, digits: usize) -> String {
    number.map_or("null".to_owned(), |number| format!("{number:.digits$}"))
}

/// Prints the results as JSON: the fields common to all load generators, and `extra_fields`.
fn print_results(
    replies: u64,
    window: Duration,
    (server_cpu_ns, client_cpu_ns): (Option<u64>, u64),
    extra_fields: &[String],
) {
    let seconds = window.as_secs_f64();
    let per_reply = |ns: u64| ns as f64 / replies.max(1) as f64;
    let share = |ns: u64| ns as f64 / window.as_nanos() as f64;
    println!(
        "{{\"replies\": {replies}, \"seconds\": {seconds:.6}, \"rps\": {:.1}, {}, \"server_cpu_ns_per_reply\": {}, \"server_cpu_share\": {}, \"client_cpu_ns_per_reply\": {:.1}}}",
        replies as f64 / seconds,
        extra_fields.join(", "),
        number_or_null(server_cpu_ns.map(per_reply), 1),
        number_or_null(server_cpu_ns.map(share), 4),
        per_reply(client_cpu_ns),
    );
}
