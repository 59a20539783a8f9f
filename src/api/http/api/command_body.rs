//! Parses the body of `POST /v1/command`, straight into the buffer that the core will read.
//!
//! A number is taken as it is written, because a parsed one loses precision beyond 64 bits.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{self, DeserializeSeed, Deserializer, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::api::http::limits::HTTP_PIPELINE_COMMANDS_MAX;
use crate::api::http::response::HttpError;
use crate::server::inprocess::CommandList;

pub struct Commands {
    pub list: CommandList,
    /// The body is a pipeline or a transaction, with one reply per command, and not a single command.
    pub is_list: bool,
}

/// # Errors
/// The body is neither a command nor a list of commands.
pub fn parse_body(body: &[u8]) -> Result<Commands, HttpError> {
    let invalid = |error: &dyn fmt::Display| format!("invalid JSON in the body: {error}");
    let text = str::from_utf8(body).map_err(|error| HttpError::bad_request(invalid(&error)))?;
    let first_item = text.trim_ascii_start().strip_prefix('[');
    let is_list = first_item.is_some_and(|item| item.trim_ascii_start().starts_with('['));
    let mut parser = Parser {
        list: CommandList::with_capacity(body.len()),
        problem: None,
    };
    let mut json = serde_json::Deserializer::from_str(text);
    let parsed = match is_list {
        true => json.deserialize_seq(List(&mut parser)),
        false => Command(&mut parser).deserialize(&mut json),
    };
    let Parser { list, problem } = parser;
    let Err(error) = parsed.and_then(|()| json.end()) else {
        return Ok(Commands { list, is_list });
    };
    Err(HttpError::bad_request(match problem {
        Some(problem) => problem,
        None if !error.is_data() => invalid(&error),
        None if is_list => format!(
            "command {} is not an array that begins with a name",
            list.len() + 1
        ),
        None => {
            "the body should be an array of a command and its arguments, or of such arrays".into()
        }
    }))
}

struct Parser {
    list: CommandList,
    /// The message of an error other than a missing array.
    problem: Option<String>,
}

impl Parser {
    fn fail<E: de::Error>(&mut self, problem: String) -> Result<(), E> {
        Err(E::custom(self.problem.insert(problem)))
    }
}

struct List<'p>(&'p mut Parser);

impl<'j> Visitor<'j> for List<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("commands")
    }

    fn visit_seq<A: SeqAccess<'j>>(self, mut commands: A) -> Result<(), A::Error> {
        while commands.next_element_seed(Command(self.0))?.is_some() {
            if self.0.list.len() > HTTP_PIPELINE_COMMANDS_MAX {
                let problem = format!("at most {HTTP_PIPELINE_COMMANDS_MAX} commands at a time");
                return self.0.fail(problem);
            }
        }
        Ok(())
    }
}

struct Command<'p>(&'p mut Parser);

impl<'j> DeserializeSeed<'j> for Command<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'j>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_seq(self)
    }
}

impl<'j> Visitor<'j> for Command<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }

    fn visit_seq<A: SeqAccess<'j>>(self, mut words: A) -> Result<(), A::Error> {
        let (number, mut index) = (self.0.list.len() + 1, 0);
        while let Some(word) = words.next_element::<&RawValue>()? {
            if index == 0 {
                self.0.list.start_command();
            }
            match to_argument(word.get()) {
                Ok(argument) => self.0.list.push_word(&argument),
                Err(reason) => {
                    return (self.0).fail(format!("argument {index} of command {number} {reason}"));
                }
            }
            index += 1;
        }
        match index {
            0 => Err(de::Error::invalid_length(0, &self)),
            _ => Ok(()),
        }
    }
}

/// Converts a string, a number or `{"base64": ".."}`, given as valid JSON.
#[inline]
fn to_argument(json: &str) -> Result<Cow<'_, [u8]>, &'static str> {
    const INVALID: &str = "should be a string, a number, or {\"base64\": \"..\"}";
    match json.as_bytes() {
        [b'"', text @ .., b'"'] if !text.contains(&b'\\') => Ok(text.into()),
        [b'"', ..] => match serde_json::from_str::<String>(json) {
            Ok(text) => Ok(text.into_bytes().into()),
            Err(_) => Err("has half of a surrogate pair"),
        },
        number @ [b'-' | b'0'..=b'9', ..] => match json.parse().is_ok_and(f64::is_finite) {
            true => Ok(number.into()),
            false => Err("is a number out of range"),
        },
        [b'{', ..] => {
            let object: Map<String, Value> = serde_json::from_str(json).map_err(|_| INVALID)?;
            let encoded = object.get("base64").filter(|_| object.len() == 1);
            let bytes = STANDARD.decode(encoded.and_then(Value::as_str).ok_or(INVALID)?);
            bytes.map(Cow::from).map_err(|_| "has invalid base64")
        }
        _ => Err(INVALID),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_parse_into_commands_or_descriptive_errors() {
        for (body, is_list, expected) in [
            (r#"["SET","a",1]"#, false, r#"[["SET", "a", "1"]]"#),
            (
                r#" [ ["GET",""] , ["PING"] ] "#,
                true,
                r#"[["GET", ""], ["PING"]]"#,
            ),
        ] {
            let commands = parse_body(body.as_bytes()).unwrap();
            assert_eq!(commands.is_list, is_list);
            assert_eq!(
                format!("{:?}", Vec::from_iter(commands.list.iter())),
                expected
            );
        }
        let too_many = format!(
            "[{}]",
            [r#"["PING"]"#; HTTP_PIPELINE_COMMANDS_MAX + 1].join(",")
        );
        for (body, part) in [
            ("", "invalid JSON"),
            ("[\"PING\"] 1", "invalid JSON"),
            ("[[\"PING\"],[\"PING\"", "invalid JSON"),
            ("{}", "should be an array"),
            ("[]", "should be an array"),
            ("[[]]", "command 1 is not an array"),
            ("[[\"PING\"],1]", "command 2 is not an array"),
            ("[[\"PING\"],[]]", "command 2 is not an array"),
            ("[\"GET\",[\"a\"]]", "argument 1 of command 1"),
            ("[[\"GET\",null]]", "argument 1 of command 1"),
            ("[[\"PING\"],[null]]", "argument 0 of command 2"),
            (&too_many, "at most"),
        ] {
            let error = parse_body(body.as_bytes()).err().unwrap().json();
            assert!(error.to_string().contains(part), "{body:.60}: {error}");
        }
    }

    #[test]
    fn json_arguments_convert_to_bytes() {
        let read = |text| to_argument(text).map(Cow::into_owned);
        assert_eq!(read("\"a\\u0000b\""), Ok(b"a\0b".to_vec()));
        assert_eq!(read("-17"), Ok(b"-17".to_vec()));
        assert_eq!(read("2.5"), Ok(b"2.5".to_vec()));
        assert_eq!(read("{\"base64\":\"\\/wA=\"}"), Ok(b"\xff\0".to_vec()));
        for invalid in [
            "null",
            "true",
            "[]",
            "{}",
            "\"\\ud800\"",
            "{\"base64\":1}",
            "{\"base64\":\"?\"}",
            "{\"base64\":\"\",\"a\":1}",
        ] {
            assert!(read(invalid).is_err(), "{invalid}");
        }
    }
}
