//! redis-cli: interactive commands and mass insertion.

use std::io::Write;
use std::path::{Path, PathBuf};

use crate::kit::{Server, command, for_each_core_count, integer};

use super::run_program;

fn run_redis_cli(server: &Server, args: &[&str], input: Option<PathBuf>) -> String {
    let mut all = vec!["-p".to_string(), server.port().to_string()];
    all.extend(args.iter().map(ToString::to_string));
    run_program(Path::new("redis-cli"), &all, input)
}

#[test]
fn redis_cli_runs_common_commands() {
    for_each_core_count(|server| {
        assert_eq!(run_redis_cli(&server, &["PING"], None), "PONG\n");
        assert_eq!(run_redis_cli(&server, &["-3", "PING"], None), "PONG\n");
        assert_eq!(
            run_redis_cli(&server, &["SET", "a", "with blanks"], None),
            "OK\n"
        );
        assert_eq!(run_redis_cli(&server, &["GET", "a"], None), "with blanks\n");
        assert_eq!(run_redis_cli(&server, &["-n", "3", "GET", "a"], None), "\n");
        assert!(run_redis_cli(&server, &["INFO"], None).contains("redis_version"));
        assert!(run_redis_cli(&server, &["COMMAND", "DOCS", "get"], None).contains("summary"));
        assert!(run_redis_cli(&server, &["-3", "COMMAND", "DOCS"], None).len() > 10_000);
        assert!(
            run_redis_cli(&server, &["COMMAND", "COUNT"], None)
                .trim()
                .parse::<u32>()
                .unwrap()
                > 100
        );
        let keys = run_redis_cli(&server, &["COMMAND", "GETKEYS", "SET", "k", "v"], None);
        assert_eq!(keys, "k\n");
        assert_eq!(run_redis_cli(&server, &["--scan"], None), "a\n");
        assert_eq!(
            run_redis_cli(&server, &["-r", "100", "INCR", "n"], None)
                .lines()
                .count(),
            100
        );
        assert_eq!(run_redis_cli(&server, &["GET", "n"], None), "100\n");
        let big = run_redis_cli(&server, &["--bigkeys", "-i", "0"], None);
        assert!(
            big.contains("Biggest string") || big.contains("string"),
            "{big}"
        );
    });
}

#[test]
fn redis_cli_mass_insertion_with_pipe_stores_every_key() {
    const COMMAND_COUNT: usize = 100_000;
    for_each_core_count(|server| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("commands");
        let mut file = std::io::BufWriter::new(std::fs::File::create(&path).unwrap());
        for number in 0..COMMAND_COUNT {
            if number % 100 == 0 {
                writeln!(file, "SET inline:{number} \"in line\"\r").unwrap();
            } else {
                let bytes = command(&["SET", &format!("mass:{number}"), &number.to_string()]);
                file.write_all(&bytes).unwrap();
            }
        }
        drop(file);
        let output = run_redis_cli(&server, &["--pipe"], Some(path));
        assert!(
            output.contains(&format!("errors: 0, replies: {COMMAND_COUNT}")),
            "{output}"
        );
        let mut client = server.client();
        assert_eq!(client.run("DBSIZE"), integer(COMMAND_COUNT as i64));
        assert_eq!(client.run("GET mass:99999").text(), "99999");
        assert_eq!(client.run("GET inline:99900").text(), "in line");
    });
}

#[test]
fn redis_cli_sends_a_large_value() {
    for_each_core_count(|server| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("value");
        let value: Vec<u8> = (0..20_000_000u32)
            .map(|at| b'a' + (at % 23) as u8)
            .collect();
        std::fs::write(&path, &value).unwrap();
        assert_eq!(
            run_redis_cli(&server, &["-x", "SET", "large"], Some(path)),
            "OK\n"
        );
        let read = run_redis_cli(&server, &["GET", "large"], None);
        assert!(read.trim_end().as_bytes() == value);
    });
}
