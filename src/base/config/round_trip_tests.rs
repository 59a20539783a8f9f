//! Tests that the output of `CONFIG REWRITE` and the configuration files of Redis and Valkey parse correctly.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::directive::ValueKind;
use super::file::ConfigReader;
use super::table::{DIRECTIVES, Name};
use super::{Config, Startup, words};

fn parse_config(text: &[u8]) -> Result<Config, String> {
    let mut reader = ConfigReader::new(|_, _| Ok(()));
    reader.read_text(text, "f", 0);
    reader.finish().map_err(|error| error.to_string())
}

/// Random bytes, biased towards characters that are special in a configuration file.
fn random_bytes(rng: &mut StdRng) -> Vec<u8> {
    let special: Vec<&str> =
        " |\n|\r|\t|\"|'|\\|#|\\x41|\0|\x0b|ü|\u{85}|\u{a0}|\u{2028}|\u{fffd}|\u{feff}|a"
            .split('|')
            .collect();
    let piece = |rng: &mut StdRng| match rng.random_range(0..5) {
        0 => vec![rng.random()],
        _ => special[rng.random_range(0..special.len())].into(),
    };
    let count = rng.random_range(0..6);
    (0..count).flat_map(|_| piece(rng)).collect()
}

#[test]
fn quoting_then_splitting_returns_any_bytes_as_one_word() {
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..20_000 {
        let word = random_bytes(&mut rng);
        let quoted = words::quote(&word);
        assert!(
            !quoted.contains(crate::base::escape::is_control),
            "{quoted:?}"
        );
        assert_eq!(words::split_bytes(quoted.as_bytes()), Some(vec![word]));
    }
}

#[test]
fn random_values_round_trip_through_config_rewrite() {
    for seed in 0..100 {
        let mut rng = StdRng::seed_from_u64(seed);
        let password = words::quote(random_bytes(&mut rng));
        let old = [b"# \xff\nrequirepass ", password.as_bytes()].concat();
        let mut config = parse_config(&old).unwrap();
        let mut names = Vec::new();
        for directive in DIRECTIVES {
            let count = match directive.kind {
                ValueKind::Text => 1,
                ValueKind::List => rng.random_range(0..3),
                _ => continue,
            };
            let values = (0..count).map(|_| words::to_text(&random_bytes(&mut rng)));
            let (name, values) = (directive.id.unwrap(), values.collect::<Vec<_>>());
            if name == Name::Requirepass || config.assign(name.into(), &values).is_ok() {
                names.push(name);
            }
        }
        assert!(names.len() > 20);
        let written = config.rewrite_file_content(&old);
        let reparsed =
            parse_config(&written).unwrap_or_else(|reason| panic!("seed {seed}: {reason}"));
        for name in names {
            assert_eq!(
                reparsed.value(name),
                config.value(name),
                "seed {seed}: {name}"
            );
        }
        assert_eq!(
            reparsed.rewrite_file_content(&written),
            written,
            "seed {seed}"
        );
    }
}

#[test]
fn hex_escapes_are_parsed_as_raw_bytes() {
    let config = parse_config(br#"requirepass "gr\xc3\xbcn""#).unwrap();
    assert_eq!(config.password(), Some("grün".as_bytes()));
    let config = parse_config(br#"requirepass "\xff""#).unwrap();
    assert_eq!(config.password(), Some(&b"\xff"[..]));
    let config = parse_config(br#"cluster-secret "\xfc""#).unwrap();
    assert_eq!((config.cluster_secret(), config.notices().len()), ("ü", 1));
    assert_eq!(
        parse_config(b"dir \xfc").unwrap_err(),
        "f:1: the line is not valid UTF-8"
    );
}

#[test]
fn user_lines_take_precedence_from_command_line_then_main_file_then_includes() {
    let folder = tempfile::tempdir().unwrap();
    let (main, part) = (folder.path().join("main"), folder.path().join("part"));
    std::fs::write(&part, "user a off\nuser c off\n").unwrap();
    let text = format!("user a on\ninclude {}\nuser b on\n", part.display());
    std::fs::write(&main, text).unwrap();
    let args = [main.to_str().unwrap(), "--user", "b off"].map(String::from);
    let Ok(Startup::Run(config)) = Config::from_args(&args) else {
        panic!("the configuration was rejected");
    };
    assert_eq!(config.user_lines(), ["a on", "c off", "b off"]);
}

#[test]
fn valkey_aliases_set_the_canonical_directives() {
    let text = b"primaryuser u\nprimaryauth s3cret\ncommandlog-execution-slower-than 5\n\
                 commandlog-slow-execution-max-len 1000000";
    let config = parse_config(text).unwrap();
    assert_eq!(config.source_login(), (Some("u"), Some("s3cret")));
    assert_eq!(config.command_log_limits()[0].0, 5);
    assert_eq!(config.command_log_limits()[0].1, 1_000_000);
    assert!(
        config
            .get("primary*")
            .iter()
            .all(|(_, text)| text.is_empty())
    );
}

#[test]
fn harmless_unsupported_directives_produce_a_notice() {
    for (line, notice) in [
        ("loadmodule ./modules/rejson.so", "are built in"),
        ("bf-initial-size 0", "has no effect"),
        ("loadmodule /usr/lib/valkey/libsearch.so x", "not supported"),
        ("search-timeout 5", "modules cannot be loaded"),
        ("json.max-path-limit 5", "modules cannot be loaded"),
        ("databases 64", "stays '16'"),
        ("proto-max-bulk-len 1gb", "stays '536870912'"),
        ("maxmemory-policy allkeys-lrm", "is 'allkeys-lru' instead"),
        ("repl-diskless-load flush-before-load", "has no effect"),
        ("cluster-slot-stats-enabled cpu net", "has no effect"),
        ("watchdog-period 200", "has no effect"),
    ] {
        let config = parse_config(line.as_bytes()).unwrap();
        let notices = config.notices().join("\n");
        assert!(notices.contains(notice), "{line}: {notices}");
    }
    let mut config = Config::default();
    assert!(config.set(&[("maxmemory-policy", "allkeys-lrm")]).is_err());
}

#[test]
fn directives_with_unenforceable_access_restrictions_are_rejected() {
    for (line, reason) in [
        (
            "loadmodule /usr/lib/libvalkey_ldap.so",
            "modules are not supported",
        ),
        ("ts-port 6380", "did you mean 'tls-port'"),
    ] {
        let error = parse_config(line.as_bytes()).unwrap_err();
        assert!(error.contains(reason), "{line}: {error}");
    }
}

#[test]
fn an_address_with_a_control_character_is_rejected() {
    let error = parse_config(br#"announce-address "a\x1cb:1""#).unwrap_err();
    assert!(error.contains("cannot contain whitespace"), "{error}");
}

/// Release `d9f6588` accepts any integer for these settings.
#[test]
fn negative_command_log_settings_disable_the_log() {
    let text = b"commandlog-reply-larger-than -2\ncommandlog-large-reply-max-len -1";
    assert_eq!(
        parse_config(text).unwrap().command_log_limits()[2],
        (u64::MAX, 0)
    );
}
