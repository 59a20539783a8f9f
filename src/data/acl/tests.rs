use std::sync::Arc;

use super::*;

/// Resolves names against a fake command table with these ids: `get` is 1, `set` 2, `config` 3 with subcommands 4 and
/// 5, and `select` 6.
fn resolve_name(name: &str) -> Result<RuleTarget, RuleError> {
    let ids: &[u16] = match name {
        "get" => &[1],
        "set" => &[2],
        "config" => &[3, 4, 5],
        "config|get" => &[4],
        "config|set" => &[5],
        "select" => &[6],
        "@read" => &[1],
        "@slow" => &[3, 4, 5],
        name if name.starts_with("select|") => return Ok(RuleTarget::FirstArgument(6)),
        _ => return Err(RuleError::UnknownName),
    };
    Ok(RuleTarget::Commands(ids.iter().copied().collect()))
}

const OPTIONS: RuleOptions = RuleOptions {
    name_resolver: resolve_name,
    all_channels: false,
    keeps_unknown_names: false,
};

fn user_with(rules: &str) -> Result<User, RuleError> {
    let mut user = User::new(b"alice", 7, false);
    let words: Vec<&[u8]> = rules.split(' ').map(str::as_bytes).collect();
    for rule in join_selectors(&words).expect("parentheses are closed") {
        user.apply(&rule, &OPTIONS)?;
    }
    Ok(user)
}

fn normalized_rules(rules: &str) -> String {
    let user = user_with(rules).unwrap_or_else(|error| panic!("{rules}: {error}"));
    String::from_utf8(user.rules()).unwrap()
}

#[test]
fn rules_format_as_in_redis_and_round_trip() {
    for (rules, expected) in [
        ("", "off sanitize-payload resetchannels -@all"),
        (
            "on nopass ~* &* +@all",
            "on nopass sanitize-payload ~* &* +@all",
        ),
        (
            "ON ~x* %r~y %W~y %W~z &a &a allcommands -GET -@Read",
            "on sanitize-payload ~x* ~y %W~z resetchannels &a +@all -get -@read",
        ),
        (
            "+config|get +get +config -get +select|0",
            "off sanitize-payload resetchannels -@all +config -get +select|0",
        ),
        (
            "+get (~a +set) (&* allkeys)",
            "off sanitize-payload resetchannels -@all +get (~a resetchannels -@all +set) (~* &* -@all)",
        ),
        (
            "on +get (+set) clearselectors skip-sanitize-payload",
            "on skip-sanitize-payload resetchannels -@all +get",
        ),
        (
            "on nopass ~* &* +@all (+get) reset",
            "off sanitize-payload resetchannels -@all",
        ),
        (
            "%RW~a %R",
            "off sanitize-payload ~a %R~ resetchannels -@all",
        ),
    ] {
        let text = normalized_rules(rules);
        assert_eq!(text, expected, "{rules}");
        let again = User::read(b"alice", 7, text.as_bytes(), &OPTIONS).unwrap();
        assert_eq!(again.rules(), text.as_bytes());
    }
}

#[test]
fn invalid_rules_are_rejected() {
    let long = format!("#{}", "G".repeat(64));
    for (rules, expected) in [
        ("+nosuch", RuleError::UnknownName),
        ("+@nosuch", RuleError::UnknownName),
        ("-select|0", RuleError::UnknownName),
        ("+", RuleError::UnknownName),
        ("nonsense", RuleError::Syntax),
        ("%~x", RuleError::Syntax),
        ("%RR~x", RuleError::Syntax),
        ("(on)", RuleError::Syntax),
        ("~* ~x", RuleError::PatternAfterAllKeys),
        ("&* &x", RuleError::PatternAfterAllChannels),
        ("<nosuch", RuleError::NoSuchPassword),
        ("#123", RuleError::InvalidHash),
        (&long, RuleError::InvalidHash),
    ] {
        assert_eq!(user_with(rules).err(), Some(expected), "{rules}");
    }
    let open: [&[u8]; 3] = [b"+get", b"(+set", b"~x"];
    assert_eq!(join_selectors(&open), Err(&b"(+set"[..]));
    // An older node preserves rules for commands that only a newer node knows.
    let options = RuleOptions {
        keeps_unknown_names: true,
        ..OPTIONS
    };
    let rules = b"on sanitize-payload resetchannels -@all +nosuch +get";
    let user = User::read(b"alice", 7, rules, &options).unwrap();
    assert_eq!(user.rules(), rules);
    assert!(user.selectors()[0].may_run(1, None));
}

#[test]
fn commands_are_allowed_by_the_last_rule_that_names_them() {
    for (rules, allowed) in [
        ("+@all", "123456"),
        ("+@all -config", "126"),
        ("+@all -config +config|get", "1246"),
        ("+@slow -config|set", "34"),
        ("+get -@read", ""),
        ("-@read +get", "1"),
        ("+set +select|1", "2"),
    ] {
        let user = user_with(rules).unwrap();
        let ids = (1..7).filter(|id| user.selectors()[0].may_run(*id, None));
        assert_eq!(ids.map(|id| id.to_string()).collect::<String>(), allowed);
    }
    let user = user_with("+select|1").unwrap();
    let may_select = |argument| user.selectors()[0].may_run(6, argument);
    assert!(may_select(Some(b"1")) && !may_select(Some(b"2")) && !may_select(None));
    assert!(!user_with("+select|1 -select").unwrap().selectors()[0].may_run(6, Some(b"1")));
    assert!(user_with("~* &* +@all").unwrap().is_unrestricted());
    assert!(user_with("(~* &* +@all)").unwrap().is_unrestricted());
    assert!(!user_with("~* &* +@all -get").unwrap().is_unrestricted());
    assert!(!user_with("~* +@all (&*)").unwrap().is_unrestricted());
}

#[test]
fn key_and_channel_access_follows_the_selectors_patterns() {
    let user = user_with("~app:* %R~other ~h?llo ~a*c &news.* &plain").unwrap();
    let selector = &user.selectors()[0];
    for (key, permission, expected) in [
        ("app:1", Permission::ALL, true),
        ("app:", Permission::WRITE, true),
        ("app", Permission::READ, false),
        ("other", Permission::READ, true),
        ("other", Permission::NONE, true),
        ("other", Permission::WRITE, false),
        ("hello", Permission::ALL, true),
        ("abbc", Permission::ALL, true),
        ("abb", Permission::NONE, false),
    ] {
        assert_eq!(
            selector.may_access_key(key.as_bytes(), permission),
            expected,
            "{key}"
        );
    }
    assert!(
        selector.may_read_keys_with_prefix(b"app:x") && !selector.may_read_keys_with_prefix(b"ap")
    );
    assert!(
        selector.may_use_channel(b"news.art", false) && selector.may_use_channel(b"plain", false)
    );
    assert!(!selector.may_use_channel(b"news", false));
    // A channel pattern is allowed only if it is listed literally.
    assert!(
        selector.may_use_channel(b"news.*", true) && !selector.may_use_channel(b"news.a*", true)
    );
    assert!(user_with("%R~*").unwrap().selectors()[0].may_access_all_keys(Permission::READ));
    assert!(!user_with("%R~*").unwrap().selectors()[0].may_access_all_keys(Permission::ALL));
}

#[test]
fn only_the_password_hash_is_stored() {
    let mut user = user_with("on >s3cret").unwrap();
    let hash = Password::from_plaintext(b"s3cret");
    assert!(
        user.accepts_password(&hash) && !user.accepts_password(&Password::from_plaintext(b"other"))
    );
    assert_eq!(Password::from_hex(hash.to_string().as_bytes()), Some(hash));
    let shown = format!("{user:?}");
    assert!(!shown.contains("s3cret") && !shown.contains(&hash.to_string()[..8]));
    assert_eq!(
        hash_password_rule(b">s3cret"),
        format!("#{hash}").as_bytes()
    );
    assert_eq!(
        hash_password_rule(b"<s3cret"),
        format!("!{hash}").as_bytes()
    );
    user.apply(b"off", &OPTIONS).unwrap();
    assert!(!user.accepts_password(&hash));
    user.apply(b"on", &OPTIONS).unwrap();
    user.apply(format!("!{hash}").as_bytes(), &OPTIONS).unwrap();
    assert!(!user.accepts_password(&hash));
    user.apply(b"nopass", &OPTIONS).unwrap();
    assert!(user.accepts_password(&Password::from_plaintext(b"any")) && user.is_open());
}

#[test]
fn unchanged_serialized_users_are_not_reparsed() {
    let row = |rules: &str| Arc::<[u8]>::from(user_with(rules).unwrap().row());
    let (one, two) = (row("on +get"), row("+set"));
    let only_alice = Users::of([(&b"alice"[..], &one)].into_iter(), None, &OPTIONS);
    let all = [(&b"alice"[..], &one), (b"bob", &two)];
    let both = Users::of(all.into_iter(), Some(&only_alice), &OPTIONS);
    let is_same = |name: &[u8]| {
        let pair = only_alice.get(name).zip(both.get(name));
        pair.is_some_and(|(one, other)| Arc::ptr_eq(one, other))
    };
    assert!(is_same(b"alice") && is_same(DEFAULT_USER_NAME));
    let names: Vec<&[u8]> = both.iter().map(|user| user.name()).collect();
    assert_eq!(names, [&b"alice"[..], b"bob", DEFAULT_USER_NAME]);
    assert_eq!(both.get(b"alice").unwrap().created_version(), 7);
    let later = user_with("on").unwrap().changed_at(8).row().into();
    let users = Users::of([(&b"alice"[..], &later)].into_iter(), None, &OPTIONS);
    assert_eq!(users.get(b"alice").unwrap().changed_ms(), 8);
    assert!(both.default_user().is_open() && both.default_user().is_unrestricted());
    // A corrupt serialized user loads as disabled, without permissions.
    let damaged = Arc::<[u8]>::from(&b"1234567812345678nonsense"[..]);
    let rows = [(DEFAULT_USER_NAME, &damaged)];
    let users = Users::of(rows.into_iter(), None, &OPTIONS);
    assert!(!users.default_user().is_on() && !users.default_user().is_unrestricted());
}
