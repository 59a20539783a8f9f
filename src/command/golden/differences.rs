//! Known differences between quorate and a reference server (Redis or Valkey), which the differential tests tolerate.
//!
//! They are read from `tests/differences/`; `docs/internals/testing.md` describes the file format.

use std::path::Path;

enum Rule {
    /// The replies may differ if quorate's matches the first pattern and the reference server's matches the second.
    AllowDifference(String, String),
    /// The text between the two markers, inclusive, is not compared.
    IgnoreBetween(String, String),
    /// Decimal numbers are compared by value, not by their text.
    CompareDecimalsByValue,
}

/// Rules, each with the pattern of the commands that it applies to.
pub struct KnownDifferences(Vec<(String, Rule)>);

impl KnownDifferences {
    pub fn load(server: &str) -> KnownDifferences {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/differences");
        let text = std::fs::read_to_string(folder.join(format!("{server}.txt")));
        KnownDifferences::parse(&text.expect("the list of known differences"))
    }

    fn parse(text: &str) -> KnownDifferences {
        let lines = text.lines();
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let rules = lines.map(|line| {
            let fields: Vec<&str> = line.split(" | ").collect();
            let rule = match fields[..] {
                ["differs", _] => Rule::AllowDifference("*".into(), "*".into()),
                ["differs", _, ours, theirs] => Rule::AllowDifference(ours.into(), theirs.into()),
                ["ignore", _, from, to] => Rule::IgnoreBetween(from.into(), to.into()),
                ["decimals", _] => Rule::CompareDecimalsByValue,
                _ => panic!("malformed rule: {line}"),
            };
            (fields[1].to_string(), rule)
        });
        KnownDifferences(rules.collect())
    }

    /// Whether a rule lets `subject` (a command line, setting or metadata item) differ, whatever the replies are.
    pub fn is_listed(&self, subject: &str) -> bool {
        self.replies_match(subject, "", "", |_, _| false)
    }

    /// Whether two rendered replies are equal according to `same`, apart from known differences. `subject` is the
    /// command line or other item that the rules' patterns are matched against.
    pub fn replies_match(
        &self,
        subject: &str,
        ours: &str,
        theirs: &str,
        same: impl Fn(&str, &str) -> bool,
    ) -> bool {
        if same(ours, theirs) {
            return true;
        }
        let mut replies = [ours, theirs].map(String::from);
        for (_, rule) in self
            .0
            .iter()
            .filter(|(pattern, _)| matches_wildcard(pattern, subject))
        {
            match rule {
                Rule::AllowDifference(our_pattern, their_pattern)
                    if matches_wildcard(our_pattern, ours)
                        && matches_wildcard(their_pattern, theirs) =>
                {
                    return true;
                }
                Rule::AllowDifference(..) => {}
                Rule::IgnoreBetween(from, to) => {
                    replies = replies.map(|reply| remove_between(reply, from, to))
                }
                Rule::CompareDecimalsByValue => {
                    replies = replies.map(|reply| with_fixed_decimals(&reply))
                }
            }
        }
        same(&replies[0], &replies[1])
    }
}

/// Whether a command with `STORE` failed on only one of the two servers. Their data then differs, so the rest of the
/// test round cannot be compared.
pub fn store_failed_on_one_server(words: &[String], ours: &str, theirs: &str) -> bool {
    words.iter().any(|word| word == "STORE") && ours.starts_with('-') != theirs.starts_with('-')
}

/// Whether `text` matches `pattern`. `*` is the only wildcard, because replies often contain the other glob characters.
fn matches_wildcard(pattern: &str, text: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else {
        return pattern == text;
    };
    text.strip_prefix(head).is_some_and(|rest| {
        let mut suffixes = (0..=rest.len()).filter_map(|at| rest.get(at..));
        suffixes.any(|suffix| matches_wildcard(tail, suffix))
    })
}

fn remove_between(mut text: String, from: &str, to: &str) -> String {
    while let Some(start) = text.find(from)
        && let Some(length) = text[start..].find(to)
    {
        text.replace_range(start..start + length + to.len(), "");
    }
    text
}

/// Rewrites every decimal number in `text` with 17 decimal places, the precision of Redis 7.
fn with_fixed_decimals(text: &str) -> String {
    let ends = ['"', ',', ']'];
    let pieces = text.split_inclusive(ends).map(|token| {
        let word = token.trim_end_matches(ends);
        match word.parse::<f64>() {
            Ok(number) if word.contains('.') => format!("{number:.17}{}", &token[word.len()..]),
            _ => token.to_string(),
        }
    });
    pieces.collect()
}

#[test]
fn a_rule_allows_only_the_difference_it_describes() {
    let known =
        KnownDifferences::parse("differs | A * | nil | -ERR *\nignore | B | < | >\ndecimals | C");
    for (subject, ours, theirs, agrees) in [
        ("A key", "nil", "-ERR no", true),
        ("A key", ":1", "-ERR no", false),
        ("AA key", "nil", "-ERR no", false),
        ("B", "ab", "a<more>b", true),
        ("B", "ab", "a<more>c", false),
        ("C", "[,0.50]", "[,5.0e-1]", true),
        ("C", "[,0.50]", "[,0.51]", false),
    ] {
        assert_eq!(
            known.replies_match(subject, ours, theirs, str::eq),
            agrees,
            "{subject}: {theirs}"
        );
    }
    assert!(!known.is_listed("A key"));
}

/// One example for each rule about a command's reply: the name of a reference server, and commands whose last reply
/// differs between that server and quorate. Rules about settings and `COMMAND` are checked in `redis.rs`, and rules
/// about keyspace events in the notification tests.
#[rustfmt::skip]
const DIFFERENCE_EXAMPLES: &[(&str, &str)] = &[
    ("redis-8", "GEOADD g 1 1 a; GEOPOS g a"),
    ("redis-8", "RPUSH l \"\"; SORT l"),
    ("redis-8", "SET edge 0123456789012345678901234567890123456789abcd; OBJECT ENCODING edge"),
    ("redis-8", "SET s a; BITCOUNT s 0"),
    ("redis-8", "ZADD z 1 a; ZSCAN z 0 NOSCORES"),
    ("redis-8", "HSETEX h NX FIELDS 1 f v"),
    ("redis-8", "GEOSEARCH g BYPOLYGON 3 0 0 5 0 0 5"),
    ("redis-8", "XADD s 1 a 1; XINFO STREAM s"),
    ("redis-8", "XADD s 1 a 1; XCFGSET s IDMP-MAXSIZE 1; XGROUP CREATE s g 0; XINFO STREAM s FULL"),
    ("valkey-9", "XGROUP CREATE s g 0 MKSTREAM ENTRIESREAD 9; XINFO GROUPS s"),
    ("valkey-9", "RPUSH l \"\"; SORT l"),
    ("valkey-9", "SET k 0123456789012345678901234567890123456789abcde; OBJECT ENCODING k"),
    ("valkey-9", "GETEX k EX 0"),
    ("valkey-9", "GETEX k EX x"),
    ("valkey-9", "SADD k a; GETEX k EX 0"),
    ("valkey-9", "SADD k a; GETEX k EX x"),
    ("valkey-9", "SCAN 0 TYPE nope"),
    ("valkey-9", "GEOADD g 1 1 a; GEOSEARCH g FROMMEMBER b BYRADIUS 1 m"),
    ("valkey-9", "GEOSEARCH g FROMLONLAT 1 1 ASC WITHDIST"),
    ("valkey-9", "GEOADD w -175 0 a; GEOSEARCH w BYPOLYGON 4 -179 -80 179 -80 179 80 -179 80"),
    ("valkey-9", "SET k a; SET k b IFEQ a XX"),
    ("valkey-9", "SET k a; SET k b IFEQ x IFEQ a"),
    ("valkey-9", "MSETEX 0 k v"),
    ("valkey-9", "MSETEX 2 k v"),
    ("valkey-9", "HSET h f v; HPEXPIREAT h 70368744177664 FIELDS 1 f"),
];

#[test]
fn every_listed_reply_difference_is_reproducible() {
    use super::{Fixture, redis::Redis, render};

    for server in ["redis-8", "valkey-9"] {
        let Some(mut redis) = Redis::start_pinned(server) else {
            return;
        };
        let examples = DIFFERENCE_EXAMPLES
            .iter()
            .filter(|example| example.0 == server);
        let replies = examples.map(|(_, lines)| {
            let mut fixture = Fixture::new();
            redis.reset();
            let replies = lines.split("; ").map(|line| {
                let replies = [fixture.run_line(line), redis.run_line(line)];
                (line, replies.map(|reply| render::reply(&reply)))
            });
            replies.collect::<Vec<_>>().pop().expect("a command")
        });
        let replies: Vec<(&str, [String; 2])> = replies.collect();
        let known = KnownDifferences::load(server);
        for (line, [ours, theirs]) in &replies {
            let is_listed = ours != theirs && known.replies_match(line, ours, theirs, str::eq);
            assert!(is_listed, "{server}: {line}: {ours} and {theirs}");
        }
        for rule in known.0 {
            let subject = rule.0.clone();
            let is_command = subject.starts_with(|first: char| first.is_ascii_uppercase());
            let rule = KnownDifferences(vec![rule]);
            let mut replies = replies.iter();
            let has_example = replies
                .any(|(line, [ours, theirs])| rule.replies_match(line, ours, theirs, str::eq));
            let is_checked = is_command && !subject.starts_with("EVAL");
            assert!(
                has_example || !is_checked,
                "{server}: no example for {subject}"
            );
        }
    }
}
