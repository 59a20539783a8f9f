//! Tests that ACL users saved by `ACL SAVE` and `CONFIG REWRITE` can be loaded again, as can those saved by Redis and
//! Valkey.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::base::config::{Config, Startup};
use crate::command::acl_replies::{acl_file_line, config_file_line};
use crate::command::golden::redis::Redis;
use crate::command::user_names::LOCAL_RULE_OPTIONS;
use crate::command::user_settings::parse_user_directives;
use crate::data::acl::is_valid_user_name;

/// Random bytes, biased towards those with a special meaning in rules or files.
fn random_bytes(rng: &mut StdRng) -> Vec<u8> {
    let special: Vec<&str> =
        "a,b,*,*,(,),),\",',\\,#,|,ü,\u{a0},\u{2028},\u{fffd},\x0b, ,\n, +@all"
            .split(',')
            .collect();
    let piece = |rng: &mut StdRng| match rng.random_range(0..4) {
        0 => vec![rng.random()],
        _ => special[rng.random_range(0..special.len())].into(),
    };
    let count = rng.random_range(0..3);
    (0..count).flat_map(|_| piece(rng)).collect()
}

fn random_rule(rng: &mut StdRng) -> Vec<u8> {
    let prefixes = ["~", "%R~", "%W~", "%RW~", "&", ">", "+select|"];
    let complete = ["on", "+get", "-@read", "+@all", "alldbs", "+json.get"];
    match rng.random_range(0..8) {
        0 => [b"(", &random_rule(rng)[..], b" ", &random_rule(rng), b")"].concat(),
        1 | 2 => complete[rng.random_range(0..complete.len())].into(),
        _ => {
            let prefix = prefixes[rng.random_range(0..prefixes.len())];
            [prefix.as_bytes(), &random_bytes(rng)].concat()
        }
    }
}

fn acl_file_lines(users: &[User]) -> Vec<Vec<u8>> {
    users.iter().map(acl_file_line).collect()
}

#[test]
fn accepted_users_round_trip_through_acl_and_config_files() {
    let (mut rng, mut users) = (StdRng::seed_from_u64(1), Vec::new());
    for number in 0..4000 {
        let mut name = random_bytes(&mut rng);
        if number > 0 && !name.is_empty() {
            name.extend(format!("-{number}").bytes());
        }
        let rules: Vec<Vec<u8>> = (0..4).map(|_| random_rule(&mut rng)).collect();
        let is_new = is_valid_user_name(&name)
            && users.iter().all(|existing: &User| existing.name() != name);
        let Some((user, logged)) = validate_user(None, &name, &rules, &LOCAL_RULE_OPTIONS)
            .ok()
            .filter(|_| is_new)
        else {
            continue;
        };
        // Apply the rules of the log entry, then parse the stored form of the user, as every node does.
        let logged = logged.iter().map(Vec::as_slice);
        let applied = apply_rules(None, &name, 0, logged, &REPLICATED_RULE_OPTIONS).unwrap();
        let stored = User::read(&name, 0, &applied.rules(), &REPLICATED_RULE_OPTIONS).unwrap();
        assert_eq!(stored.rules(), user.rules());
        assert_eq!(stored.selectors().len(), applied.selectors().len());
        for (stored, applied) in stored.selectors().iter().zip(applied.selectors()) {
            assert_eq!(stored.command_rules(), applied.command_rules());
            assert_eq!(stored.channel_rules(), applied.channel_rules());
            assert_eq!(stored.may_run_all(), applied.may_run_all());
        }
        users.push(user);
    }
    assert!(users.len() > 500 && users.iter().any(|user| user.name().is_empty()));
    let saved = acl_file_lines(&users).join(&b'\n');
    assert_eq!(
        acl_file_lines(&parse_acl_file(&saved, "f", &LOCAL_RULE_OPTIONS).unwrap()),
        acl_file_lines(&users)
    );

    let file = tempfile::NamedTempFile::new().unwrap();
    let read = || match Config::from_args(&[file.path().display().to_string()]) {
        Ok(Startup::Run(config)) => config,
        other => panic!("{other:?}"),
    };
    let mut config = read();
    config.set_users(users.iter().map(config_file_line).collect());
    config.rewrite().unwrap();
    let reloaded = parse_user_directives(read().user_lines(), &LOCAL_RULE_OPTIONS).unwrap();
    assert_eq!(acl_file_lines(&reloaded), acl_file_lines(&users));
}

/// Validates `rules` as `ACL SETUSER` does. Returns them as they would enter the Raft log, joined by commas.
fn logged_rules(rules: &[&str]) -> Result<String, String> {
    let rules: Vec<Vec<u8>> = rules.iter().map(|rule| Vec::from(*rule)).collect();
    let (_, logged) = validate_user(None, b"u", &rules, &LOCAL_RULE_OPTIONS)
        .map_err(|error| error.0.into_owned())?;
    Ok(String::from_utf8(logged.join(&b',')).unwrap())
}

#[test]
fn rules_that_allow_all_databases_are_stripped_and_database_restrictions_are_rejected() {
    let all = "db=0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16";
    let rules = ["on", "ALLDBS", all, "(~a alldbs +get)"];
    assert_eq!(logged_rules(&rules).unwrap(), "on,,,(~a +get)");
    for rule in ["resetdbs", "db=0", "DB=1,2", "(db=1 +get)"] {
        let error = logged_rules(&[rule]).unwrap_err();
        assert!(error.contains("some databases is not supported"), "{error}");
    }
    assert!(
        logged_rules(&["db=1,"])
            .unwrap_err()
            .ends_with("Syntax error")
    );
}

#[test]
fn rules_that_do_not_round_trip_are_rejected() {
    for rules in [&["+select|0 +@all"][..], &["(+get ~a))"], &["%RW~*", "~a"]] {
        let error = logged_rules(rules).unwrap_err();
        assert!(error.contains("could not be saved and loaded"), "{error}");
        // An earlier release may have put such rules into the Raft log, so they must still apply from there.
        let rules = rules.iter().map(|rule| rule.as_bytes());
        assert!(apply_rules(None, b"u", 0, rules, &REPLICATED_RULE_OPTIONS).is_ok());
    }
}

#[test]
fn rules_for_unsupported_commands_allow_nothing() {
    let line =
        b"# a comment\nuser u on +@array +@cuckoo +ts.add +FT.SEARCH +vadd +script|show +failover";
    let users = parse_acl_file(line, "f", &LOCAL_RULE_OPTIONS).unwrap();
    let may_run = |spec: &&crate::command::Spec| users[0].selectors()[0].may_run(spec.id, None);
    assert!(!crate::command::table().iter().any(may_run));
    for typo in ["-@jsno", "-flushal", "-jsno.set"] {
        assert!(
            logged_rules(&[typo])
                .unwrap_err()
                .contains("Unknown command")
        );
    }
}

/// Runs `request` and returns the bulk strings of its reply, which must be a flat array without line breaks in its
/// elements.
fn bulk_strings_of_reply(redis: &mut Redis, request: &str) -> Vec<String> {
    let reply = String::from_utf8(redis.run_line(request)).unwrap();
    let texts = reply.split("\r\n").skip(2).step_by(2);
    texts.map(String::from).collect()
}

#[test]
#[ignore = "starts a redis-server"]
fn redis_rules_and_default_settings_are_all_accepted() {
    let mut redis = Redis::start();
    let commands = bulk_strings_of_reply(&mut redis, "COMMAND LIST");
    let categories = bulk_strings_of_reply(&mut redis, "ACL CAT");
    assert!(commands.len() > 300 && categories.len() > 20);
    let categories = categories.iter().map(|name| format!("@{name}"));
    let rules = commands.into_iter().chain(categories);
    let rules: Vec<String> = rules.map(|name| format!("-{name}")).collect();
    let refused: Vec<_> = rules
        .iter()
        .filter(|rule| logged_rules(&[rule]).is_err())
        .collect();
    assert_eq!(refused, [""; 0]);

    redis.run_line("ACL SETUSER u on >p ~a +@read (+set ~b)");
    let saved = bulk_strings_of_reply(&mut redis, "ACL LIST").join("\n");
    assert_eq!(
        parse_acl_file(saved.as_bytes(), "f", &LOCAL_RULE_OPTIONS)
            .unwrap()
            .len(),
        2
    );

    let (settings, known) = (
        bulk_strings_of_reply(&mut redis, "CONFIG GET *"),
        redis.known_differences(),
    );
    let pairs = settings.as_chunks::<2>().0.iter();
    let pairs = pairs.filter(|pair| !known.is_listed(&format!("setting {}", pair[0])));
    let pairs: Vec<_> = pairs
        .map(|pair| (pair[0].clone(), pair[1].clone()))
        .collect();
    assert!(pairs.len() > 100);
    Config::from_pairs(&pairs).unwrap();
}
