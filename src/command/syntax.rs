//! Argument syntax for `COMMAND DOCS`, from which redis-cli builds its hints, and for the `HELP` of container commands.
//!
//! `syntax.txt` has a line for each command that takes arguments: the command's name, then its arguments in this
//! notation:
//!
//! | notation | meaning |
//! |---|---|
//! | `value`, `count:integer` | a string argument, or an argument of the type after the colon |
//! | `key:key` | a key; it uses the command's next key spec, or the one whose index a suffix such as `/1` gives |
//! | `ADDR=addr(ip:port)` | the argument `addr`, preceded by the keyword `ADDR` and displayed as `ip:port` |
//! | `NX`, `change=CH` | a keyword without a value, optionally preceded by its name in `COMMAND DOCS` |
//! | `range=(start end)` | a block that consists of all of the arguments in parentheses |
//! | `order=(ASC \| DESC)` | a choice of one of the alternatives in parentheses |
//! | `[arg]` | an optional argument |
//! | `arg...` | an argument that may repeat |
//! | `KEYWORD=arg+...` | an argument that may repeat together with its keyword |
//!
//! The files `syntax_vN.txt` have the lines that were different up to cluster version N. Scripts can
//! read the syntax through `COMMAND DOCS`, so it must stay the same at those versions.
//!
//! The `since` field of an argument is omitted. Clients use it only to hide arguments that are newer than the server,
//! and this server has no such arguments.

#[cfg(test)]
pub mod random;

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::catalog::version;
use crate::net::resp::Reply;

static SYNTAX_BY_COMMAND: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let lines = include_str!("syntax.txt").lines();
    lines.filter_map(|line| line.split_once(' ')).collect()
});

/// The `arguments` field of `COMMAND DOCS` for the command with this full name, at cluster version `version`.
pub(super) fn arguments(name: &str, version: u16) -> Vec<Reply<'static>> {
    let files = [
        (version::FIRST, include_str!("syntax_v1.txt")),
        (version::SECOND, include_str!("syntax_v2.txt")),
        (version::FOURTH, include_str!("syntax_v4.txt")),
    ];
    let files = files.into_iter().filter(|(last, _)| version <= *last);
    let mut earlier = files.flat_map(|(_, text)| text.lines());
    let arguments = match earlier.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')) {
        Some(rest) => {
            SyntaxParser {
                rest,
                next_key_spec_index: 0,
            }
            .parse_list()
            .0
        }
        None => parse_syntax(name),
    };
    arguments.iter().map(Argument::to_docs_reply).collect()
}

/// A command's arguments as usage text, with a space before each: ` <username> [<rule> [<rule> ...]]`.
pub(super) fn usage(name: &str) -> String {
    let arguments = parse_syntax(name);
    arguments.iter().fold(String::new(), |mut text, argument| {
        text.push(' ');
        text.push_str(&argument.usage());
        text
    })
}

fn parse_syntax(name: &str) -> Vec<Argument> {
    let rest = SYNTAX_BY_COMMAND.get(name).copied().unwrap_or_default();
    SyntaxParser {
        rest,
        next_key_spec_index: 0,
    }
    .parse_list()
    .0
}

/// One argument's description. The fields are those of `COMMAND DOCS`, where `kind` is called `type`.
#[derive(Default)]
struct Argument {
    name: String,
    display: Option<&'static str>,
    kind: &'static str,
    token: Option<&'static str>,
    key_spec_index: Option<i64>,
    optional: bool,
    multiple: bool,
    /// The argument repeats together with its keyword (`token`).
    multiple_token: bool,
    arguments: Vec<Argument>,
}

impl Argument {
    fn to_docs_reply(&self) -> Reply<'static> {
        let text = |text: &str| Reply::bulk_owned(text);
        let mut map = vec![
            text("name"),
            text(&self.name),
            text("type"),
            text(self.kind),
        ];
        let mut add = |name: &str, value: Reply<'static>| map.extend([text(name), value]);
        if self.arguments.is_empty() {
            add("display_text", text(self.display.unwrap_or(&self.name)));
        }
        if let Some(index) = self.key_spec_index {
            add("key_spec_index", Reply::Int(index));
        }
        if let Some(token) = self.token {
            add("token", text(token));
        }
        let flags = [
            (self.optional, "optional"),
            (self.multiple, "multiple"),
            (self.multiple_token, "multiple_token"),
        ];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set);
        let flags: Vec<_> = flags.map(|(_, name)| Reply::Simple(name)).collect();
        if !flags.is_empty() {
            add("flags", Reply::Set(flags));
        }
        if !self.arguments.is_empty() {
            let arguments = self.arguments.iter().map(Argument::to_docs_reply);
            add("arguments", Reply::Array(arguments.collect()));
        }
        Reply::Map(map)
    }

    fn usage(&self) -> String {
        let parts: Vec<String> = self.arguments.iter().map(Argument::usage).collect();
        let value = match self.kind {
            "pure-token" => String::new(),
            "oneof" if self.optional && self.token.is_none() => parts.join(" | "),
            "oneof" => format!("({})", parts.join(" | ")),
            "block" => parts.join(" "),
            _ => format!("<{}>", self.display.unwrap_or(&self.name)),
        };
        let mut text = match self.token {
            Some(token) => format!("{token} {value}").trim_end().to_string(),
            None => value.clone(),
        };
        if self.multiple {
            let again = if self.multiple_token { &text } else { &value };
            text = format!("{text} [{again} ...]");
        }
        match self.optional {
            true => format!("[{text}]"),
            false => text,
        }
    }
}

/// Parses one line of `syntax.txt`.
struct SyntaxParser {
    rest: &'static str,
    next_key_spec_index: i64,
}

impl SyntaxParser {
    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Consumes the text up to the first of `ends`, or all of it.
    fn take_until(&mut self, ends: &[char]) -> &'static str {
        let end = self.rest.find(ends).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        word
    }

    /// Parses arguments up to a closing bracket. Also returns whether they are alternatives separated by `|`.
    fn parse_list(&mut self) -> (Vec<Argument>, bool) {
        let (mut list, mut is_oneof) = (Vec::new(), false);
        loop {
            is_oneof |= self.eat(" | ");
            self.eat(" ");
            if self.rest.is_empty() || self.rest.starts_with([')', ']']) {
                return (list, is_oneof);
            }
            list.push(self.parse_argument());
        }
    }

    fn parse_argument(&mut self) -> Argument {
        if self.eat("[") {
            let argument = self.parse_argument();
            self.eat("]");
            return Argument {
                optional: true,
                ..argument
            };
        }
        let mut argument = Argument::default();
        loop {
            if self.eat("(") {
                let (arguments, is_oneof) = self.parse_list();
                self.eat(")");
                argument.kind = if is_oneof { "oneof" } else { "block" };
                argument.arguments = arguments;
                break;
            }
            // At the start of a word, `=` is itself a keyword.
            let word = match self.eat("=") {
                true => "=",
                false => self.take_until(&['=', '(', ':', '/', '+', '.', ' ', ')', ']']),
            };
            let is_token = !word.contains(|letter: char| letter.is_ascii_lowercase());
            let names = self.eat("=");
            if is_token {
                argument.token = Some(word);
            } else {
                argument.name = word.to_string();
            }
            if names {
                continue;
            }
            if is_token {
                argument.kind = "pure-token";
                if argument.name.is_empty() {
                    argument.name = word.to_lowercase();
                }
            } else {
                self.parse_value(&mut argument);
            }
            break;
        }
        argument.multiple_token = self.eat("+");
        argument.multiple = self.eat("...");
        argument
    }

    /// Parses the display text, type and key index after the name of a value argument.
    fn parse_value(&mut self, argument: &mut Argument) {
        if self.eat("(") {
            argument.display = Some(self.take_until(&[')']));
            self.eat(")");
        }
        argument.kind = match self.eat(":") {
            true => self.take_until(&['/', '+', '.', ' ', ')', ']']),
            false => "string",
        };
        if self.eat("/") {
            argument.key_spec_index = self.take_until(&['+', '.', ' ', ')', ']']).parse().ok();
        } else if argument.kind == "key" {
            argument.key_spec_index = Some(self.next_key_spec_index);
        }
        if argument.kind == "key" {
            self.next_key_spec_index = argument.key_spec_index.map_or(0, |index| index + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::resolve::by_full_name;
    use crate::command::table::public_commands;

    /// The minimum number of request words that an argument takes, and whether that number is fixed.
    fn min_word_count(argument: &Argument) -> (usize, bool) {
        let parts: Vec<(usize, bool)> = argument.arguments.iter().map(min_word_count).collect();
        let (min_words, fixed) = match argument.kind {
            "pure-token" => (0, true),
            "oneof" => {
                let min_words = parts.iter().map(|part| part.0).min().unwrap_or(0);
                (
                    min_words,
                    parts.iter().all(|part| *part == (min_words, true)),
                )
            }
            "block" => (
                parts.iter().map(|part| part.0).sum(),
                parts.iter().all(|part| part.1),
            ),
            _ => (1, true),
        };
        let min_words = min_words + usize::from(argument.token.is_some());
        match argument.optional {
            true => (0, false),
            false => (min_words, fixed && !argument.multiple),
        }
    }

    #[test]
    fn each_commands_syntax_agrees_with_its_arity() {
        assert_eq!(
            SYNTAX_BY_COMMAND.len(),
            include_str!("syntax.txt").lines().count()
        );
        for name in SYNTAX_BY_COMMAND.keys() {
            assert!(by_full_name(name.as_bytes()).is_some(), "{name}");
        }
        let all = public_commands().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        // The arity of `CLIENT KILL` requires a filter, but its syntax, like Redis', makes each one optional.
        let all = all.filter(|spec| spec.subcommands.is_empty() && spec.name != "client|kill");
        // The search centre of `GEOSEARCH` is optional only with a polygon, which takes more arguments.
        let all = all.filter(|spec| !spec.name.starts_with("geosearch"));
        let all = all.filter(|spec| !spec.is_custom());
        // As in Redis, `HOTKEYS START` reports its missing `METRICS` itself.
        for spec in all.filter(|spec| spec.name != "hotkeys|start") {
            let taken = parse_syntax(spec.name);
            let taken: Vec<(usize, bool)> = taken.iter().map(min_word_count).collect();
            let names = 1 + usize::from(spec.name.contains('|'));
            let min_words = names + taken.iter().map(|part| part.0).sum::<usize>();
            let fixed = taken.iter().all(|part| part.1);
            assert_eq!(
                spec.arity.unsigned_abs() as usize,
                min_words,
                "{}",
                spec.name
            );
            // A fixed arity implies a fixed syntax, but not the converse: `QUIT` accepts any arguments.
            assert!(spec.arity < 0 || fixed, "{}", spec.name);
        }
    }
}
