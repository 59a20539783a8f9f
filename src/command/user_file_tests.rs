//! Users written by `ACL SAVE` and `CONFIG REWRITE` can be loaded again, and so can those written by Redis and Valkey.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::base::config::{Config, Startup};
use crate::command::golden::redis::Redis;
use crate::command::user_names::LOCAL;
use crate::command::user_settings::users_of_lines;
use crate::command::user_show::{config_line, user_line};
use crate::data::acl::is_name;

/// Random bytes, biased towards those with a special meaning in rules or files.
fn arbitrary(random: &mut StdRng) -> Vec<u8> {
    let special: Vec<&str> =
        "a,b,*,*,(,),),\",',\\,#,|,ü,\u{a0},\u{2028},\u{fffd},\x0b, ,\n, +@all"
            .split(',')
            .collect();
    let piece = |random: &mut StdRng| match random.random_range(0..4) {
        0 => vec![random.random()],
        _ => special[random.random_range(0..special.len())].into(),
    };
    let count = random.random_range(0..3);
    (0..count).flat_map(|_| piece(random)).collect()
}

fn rule(random: &mut StdRng) -> Vec<u8> {
    let prefixes = ["~", "%R~", "%W~", "%RW~", "&", ">", "+select|"];
    let complete = ["on", "+get", "-@read", "+@all", "alldbs", "+json.get"];
    match random.random_range(0..8) {
        0 => [b"(", &rule(random)[..], b" ", &rule(random), b")"].concat(),
        1 | 2 => complete[random.random_range(0..complete.len())].into(),
        _ => {
            let prefix = prefixes[random.random_range(0..prefixes.len())];
            [prefix.as_bytes(), &arbitrary(random)].concat()
        }
    }
}

fn lines(users: &[User]) -> Vec<Vec<u8>> {
    users.iter().map(user_line).collect()
}

#[test]
fn any_user_that_is_accepted_reads_back_from_both_files() {
    let (mut random, mut users) = (StdRng::seed_from_u64(1), Vec::new());
    for number in 0..4000 {
        let mut name = arbitrary(&mut random);
        if number > 0 && !name.is_empty() {
            name.extend(format!("-{number}").bytes());
        }
        let rules: Vec<Vec<u8>> = (0..4).map(|_| rule(&mut random)).collect();
        let is_new = is_name(&name) && users.iter().all(|one: &User| one.name() != name);
        let Some((user, logged)) = checked(None, &name, &rules, &LOCAL).ok().filter(|_| is_new)
        else {
            continue;
        };
        // Apply the log entry and parse the catalog row, as every node does.
        let logged = logged.iter().map(Vec::as_slice);
        let applied = apply_rules(None, &name, 0, logged, &REPLICATED).unwrap();
        let stored = User::read(&name, 0, &applied.rules(), &REPLICATED).unwrap();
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
    let saved = lines(&users).join(&b'\n');
    assert_eq!(
        lines(&read_file(&saved, "f", &LOCAL).unwrap()),
        lines(&users)
    );

    let file = tempfile::NamedTempFile::new().unwrap();
    let read = || match Config::from_args(&[file.path().display().to_string()]) {
        Ok(Startup::Run(config)) => config,
        other => panic!("{other:?}"),
    };
    let mut config = read();
    config.set_users(users.iter().map(config_line).collect());
    config.rewrite().unwrap();
    let again = users_of_lines(read().user_lines(), &LOCAL).unwrap();
    assert_eq!(lines(&again), lines(&users));
}

fn logged(rules: &[&str]) -> Result<String, String> {
    let rules: Vec<Vec<u8>> = rules.iter().map(|rule| Vec::from(*rule)).collect();
    let logged = check_rules(None, b"u", &rules, &LOCAL).map_err(|error| error.0.into_owned())?;
    Ok(String::from_utf8(logged.join(&b',')).unwrap())
}

#[test]
fn rules_for_all_databases_are_not_logged_and_others_are_refused() {
    let all = "db=0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16";
    let rules = ["on", "ALLDBS", all, "(~a alldbs +get)"];
    assert_eq!(logged(&rules).unwrap(), "on,,,(~a +get)");
    for rule in ["resetdbs", "db=0", "DB=1,2", "(db=1 +get)"] {
        let error = logged(&[rule]).unwrap_err();
        assert!(error.contains("some databases is not supported"), "{error}");
    }
    assert!(logged(&["db=1,"]).unwrap_err().ends_with("Syntax error"));
}

#[test]
fn rules_that_do_not_round_trip_are_rejected() {
    for rules in [&["+select|0 +@all"][..], &["(+get ~a))"], &["%RW~*", "~a"]] {
        let error = logged(rules).unwrap_err();
        assert!(error.contains("could not be saved and loaded"), "{error}");
        // An earlier release may have logged them.
        let rules = rules.iter().map(|rule| rule.as_bytes());
        assert!(apply_rules(None, b"u", 0, rules, &REPLICATED).is_ok());
    }
}

#[test]
fn rules_about_commands_that_do_not_exist_here_allow_nothing() {
    let line = b"# a comment\nuser u on +@array +@json +json.set +FT.SEARCH +vadd +commandlog|get +hotkeys";
    let users = read_file(line, "f", &LOCAL).unwrap();
    let may_run = |spec: &&crate::command::Spec| users[0].selectors()[0].may_run(spec.id, None);
    assert!(!crate::command::table().iter().any(may_run));
    for typo in ["-@jsno", "-flushal", "-jsno.set"] {
        assert!(logged(&[typo]).unwrap_err().contains("Unknown command"));
    }
}

/// The bulk strings of a flat reply whose elements have no line breaks.
fn bulks(redis: &mut Redis, request: &str) -> Vec<String> {
    let reply = String::from_utf8(redis.run_line(request)).unwrap();
    let texts = reply.split("\r\n").skip(2).step_by(2);
    texts.map(String::from).collect()
}

#[test]
#[ignore = "starts a redis-server"]
fn redis_rules_and_default_settings_are_all_accepted() {
    let mut redis = Redis::start();
    let commands = bulks(&mut redis, "COMMAND LIST");
    let categories = bulks(&mut redis, "ACL CAT");
    assert!(commands.len() > 300 && categories.len() > 20);
    let categories = categories.iter().map(|name| format!("@{name}"));
    let rules = commands.into_iter().chain(categories);
    let rules: Vec<String> = rules.map(|name| format!("-{name}")).collect();
    let refused: Vec<_> = rules
        .iter()
        .filter(|rule| logged(&[rule]).is_err())
        .collect();
    assert_eq!(refused, [""; 0]);

    redis.run_line("ACL SETUSER u on >p ~a +@read (+set ~b)");
    let saved = bulks(&mut redis, "ACL LIST").join("\n");
    assert_eq!(read_file(saved.as_bytes(), "f", &LOCAL).unwrap().len(), 2);

    let (settings, known) = (bulks(&mut redis, "CONFIG GET *"), redis.differences());
    let pairs = settings.chunks_exact(2);
    let pairs = pairs.filter(|pair| !known.lists(&format!("setting {}", pair[0])));
    let pairs: Vec<_> = pairs
        .map(|pair| (pair[0].clone(), pair[1].clone()))
        .collect();
    assert!(pairs.len() > 100);
    Config::from_pairs(&pairs).unwrap();
}
