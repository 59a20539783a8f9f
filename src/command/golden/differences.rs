//! Known differences from a reference server, read from `tests/differences/`.
//!
//! `docs/testing.md` has the format. Redis 7 has no list, so nothing is excused against it.

use std::path::Path;

enum Rule {
    /// Patterns for our reply and for theirs.
    Differs(String, String),
    /// The text from the first to the second string is not compared.
    Ignore(String, String),
    /// Decimals are compared by value.
    Decimals,
}

/// Rules, each with the pattern of the commands that it applies to.
#[derive(Default)]
pub struct Differences(Vec<(String, Rule)>);

impl Differences {
    pub fn of(server: &str) -> Differences {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/differences");
        let text = std::fs::read_to_string(folder.join(format!("{server}.txt")));
        Differences::parse(&text.expect("the list of known differences"))
    }

    fn parse(text: &str) -> Differences {
        let lines = text.lines();
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let rules = lines.map(|line| {
            let fields: Vec<&str> = line.split(" | ").collect();
            let rule = match fields[..] {
                ["differs", _] => Rule::Differs("*".into(), "*".into()),
                ["differs", _, ours, theirs] => Rule::Differs(ours.into(), theirs.into()),
                ["ignore", _, from, to] => Rule::Ignore(from.into(), to.into()),
                ["decimals", _] => Rule::Decimals,
                _ => panic!("malformed rule: {line}"),
            };
            (fields[1].to_string(), rule)
        });
        Differences(rules.collect())
    }

    /// Whether the list excuses `subject` whatever the replies are.
    pub fn lists(&self, subject: &str) -> bool {
        self.agree(subject, "", "", |_, _| false)
    }

    /// Whether two rendered replies to `subject` are the `same`, apart from known differences.
    pub fn agree(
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
            .filter(|(pattern, _)| matches(pattern, subject))
        {
            match rule {
                Rule::Differs(one, other) if matches(one, ours) && matches(other, theirs) => {
                    return true;
                }
                Rule::Differs(..) => {}
                Rule::Ignore(from, to) => replies = replies.map(|reply| without(reply, from, to)),
                Rule::Decimals => replies = replies.map(|reply| with_fixed_decimals(&reply)),
            }
        }
        same(&replies[0], &replies[1])
    }
}

/// Whether only one side stored a result, so that the rest of a round cannot be compared.
pub fn has_diverged(words: &[String], ours: &str, theirs: &str) -> bool {
    words.iter().any(|word| word == "STORE") && ours.starts_with('-') != theirs.starts_with('-')
}

/// `*` stands for any text. Replies are full of the other characters of a glob.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else {
        return pattern == text;
    };
    text.strip_prefix(head).is_some_and(|rest| {
        let mut suffixes = (0..=rest.len()).filter_map(|at| rest.get(at..));
        suffixes.any(|suffix| matches(tail, suffix))
    })
}

fn without(mut text: String, from: &str, to: &str) -> String {
    while let Some(start) = text.find(from)
        && let Some(length) = text[start..].find(to)
    {
        text.replace_range(start..start + length + to.len(), "");
    }
    text
}

/// Prints every decimal with 17 places, the precision of Redis 7.
fn with_fixed_decimals(text: &str) -> String {
    let ends = ['"', ',', ']'];
    let pieces = text.split_inclusive(ends).map(|piece| {
        let word = piece.trim_end_matches(ends);
        match word.parse::<f64>() {
            Ok(number) if word.contains('.') => format!("{number:.17}{}", &piece[word.len()..]),
            _ => piece.to_string(),
        }
    });
    pieces.collect()
}

#[test]
fn a_rule_excuses_only_what_it_names() {
    let known =
        Differences::parse("differs | A * | nil | -ERR *\nignore | B | < | >\ndecimals | C");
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
            known.agree(subject, ours, theirs, str::eq),
            agrees,
            "{subject}: {theirs}"
        );
    }
    assert!(!known.lists("A key"));
}
