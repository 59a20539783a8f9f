//! Moves random data between Redis and quorate by every route, that is, every combination of tool and format. The
//! script `round_trip/main.py` runs the routes and compares the results with code that is independent of quorate's.
//! `ROUND_TRIP_SEED` seeds the data.

use std::path::{Path, PathBuf};

use crate::clients::run_program;
use crate::kit::{program, seed_from_env, skip};

use super::path_str;

/// Ten times the default number of commands. `--thorough` also alters the data after every route, to check that
/// `compare` notices.
const LONG_RUN_ARGS: &[&str] = &["--commands=10000", "--thorough"];

fn repository_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The path of the Redis or Valkey binary that `scripts/install` installs under `name`. If it is missing, records a
/// skipped test and returns `None`.
fn installed_server_path(name: &str) -> Option<PathBuf> {
    let server = repository_root().join(format!(".cache/servers/{name}/bin/redis-server"));
    if !server.exists() {
        skip(&format!(
            "{name} is not installed; scripts/install needs micromamba for it"
        ));
        return None;
    }
    Some(server)
}

fn round_trip(server: &Path, seed: u64, options: &[&str]) {
    let script = repository_root().join("tests/it/tools/migration/round_trip/main.py");
    let mut args =
        Vec::from([path_str(&script), path_str(program()), path_str(server)].map(String::from));
    args.push(format!("--seed={seed}"));
    args.extend(options.iter().map(ToString::to_string));
    let output = run_program(Path::new("python3"), &args, None);
    assert!(output.contains("routes passed"), "{output}");
}

fn short_round_trip(server: &Path, default_seed: u64) {
    let seed = std::env::var("ROUND_TRIP_SEED")
        .map_or(default_seed, |seed| seed.parse().expect("a number"));
    round_trip(server, seed, &[]);
}

#[test]
fn data_round_trips_with_redis_7_0() {
    short_round_trip(Path::new("redis-server"), 1);
}

#[test]
fn data_round_trips_with_redis_8() {
    if let Some(server) = installed_server_path("redis-8") {
        short_round_trip(&server, 2);
    }
}

#[test]
fn data_round_trips_with_valkey_9() {
    if let Some(server) = installed_server_path("valkey-9") {
        short_round_trip(&server, 3);
    }
}

#[test]
#[ignore = "takes minutes"]
fn data_round_trips_with_new_seeds_and_more_data() {
    let first = seed_from_env("ROUND_TRIP_SEED");
    let servers = [
        Some("redis-server".into()),
        installed_server_path("redis-8"),
        installed_server_path("valkey-9"),
    ];
    for server in servers.iter().flatten() {
        for round in 0..3 {
            round_trip(server, first.wrapping_add(round), LONG_RUN_ARGS);
        }
    }
}
