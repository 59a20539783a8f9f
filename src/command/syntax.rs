//! Argument syntax for `COMMAND DOCS`, from which redis-cli builds its hints, and for the `HELP` of container commands.
//!
//! `syntax.txt` has a line for each command with arguments: its name, then the arguments.
//!
//! | text | an argument that |
//! |---|---|
//! | `value`, `count:integer` | is a string, or of the type named |
//! | `key:key` | is a key; a suffix such as `/1` selects a key specification other than the next one |
//! | `ADDR=addr(ip:port)` | follows a keyword, and has a display text |
//! | `NX`, `change=CH` | is a keyword, optionally with a different name |
//! | `range=(start end)` | consists of all of the arguments in parentheses |
//! | `order=(ASC \| DESC)` | is one of the alternatives in parentheses |
//! | `[arg]` | is optional |
//! | `arg...` | may repeat |
//! | `KEYWORD=arg+...` | may repeat together with its keyword |
//!
//! `syntax_v1.txt` has the lines that were different at cluster version 1, where scripts could read them.
//!
//! The Redis release that added an argument is omitted. Clients use it only to hide arguments newer than the server,
//! and there are none here.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::catalog::version;
use crate::net::resp::Reply;

static LINES: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let lines = include_str!("syntax.txt").lines();
    lines.filter_map(|line| line.split_once(' ')).collect()
});

/// The arguments of the command with this full name, as a list of maps in Redis' shape.
pub(super) fn arguments(name: &str, version: u16) -> Vec<Reply<'static>> {
    let lines = include_str!("syntax_v1.txt").lines();
    let mut earlier = lines.filter(|_| version < version::SECOND);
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
    arguments.iter().map(Argument::describe).collect()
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
    let rest = LINES.get(name).copied().unwrap_or_default();
    SyntaxParser {
        rest,
        next_key_spec_index: 0,
    }
    .parse_list()
    .0
}

#[derive(Default)]
struct Argument {
    name: String,
    display: Option<&'static str>,
    kind: &'static str,
    token: Option<&'static str>,
    key_spec_index: Option<i64>,
    optional: bool,
    multiple: bool,
    /// Repeated together with its token.
    multiple_token: bool,
    arguments: Vec<Argument>,
}

impl Argument {
    fn describe(&self) -> Reply<'static> {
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
            let arguments = self.arguments.iter().map(Argument::describe);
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

    /// Parses arguments up to a closing bracket. Also returns whether they are alternatives.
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

    /// The minimum number of words of an argument, and whether that number is fixed.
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
    fn arguments_agree_with_arity() {
        assert_eq!(LINES.len(), include_str!("syntax.txt").lines().count());
        for name in LINES.keys() {
            assert!(by_full_name(name.as_bytes()).is_some(), "{name}");
        }
        let all = public_commands().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        // The arity of `CLIENT KILL` requires a filter, but its syntax, like Redis', makes each one optional.
        let all = all.filter(|spec| spec.subcommands.is_empty() && spec.name != "client|kill");
        // The centre is optional only with a polygon, which takes more arguments.
        let all = all.filter(|spec| !spec.name.starts_with("geosearch"));
        for spec in all {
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
