//! Random requests from a command's line in `syntax.txt`, so that randomized tests cover a new command unaided.

use crate::command::{Rng, Spec};

use super::{Argument, parse_syntax};

/// Makes a value for an argument with this name and type.
pub type RandomValue<'v> = &'v mut dyn FnMut(&mut Rng, &str, &str) -> Vec<u8>;

/// The words of a request for `spec`, which is usually well-formed.
pub fn random_request(spec: &Spec, rng: &mut Rng, value: RandomValue<'_>) -> Vec<Vec<u8>> {
    let mut request = Request {
        words: spec.name.split('|').map(Vec::from).collect(),
        repeats: 1 + rng.below(3),
        rng,
        value,
    };
    for argument in parse_syntax(spec.name) {
        request.add(&argument);
    }
    request.words
}

struct Request<'r, 'v> {
    words: Vec<Vec<u8>>,
    /// The length of every list, so that they match each other and counts such as `numkeys`.
    repeats: usize,
    rng: &'r mut Rng,
    value: RandomValue<'v>,
}

impl Request<'_, '_> {
    fn add(&mut self, argument: &Argument) {
        let is_key_list = argument.kind == "key" && argument.multiple;
        // Now and then an option is given twice.
        let times = match argument.optional && !is_key_list {
            true => [0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1, 2][self.rng.below(12)],
            false => 1,
        };
        let length = if argument.multiple { self.repeats } else { 1 };
        for index in 0..times * length {
            if index % length == 0 || argument.multiple_token {
                self.words.extend(argument.token.map(Vec::from));
            }
            self.add_value(argument);
        }
    }

    fn add_value(&mut self, argument: &Argument) {
        match (argument.kind, &argument.name[..]) {
            ("pure-token", _) => {}
            ("block", _) => argument.arguments.iter().for_each(|part| self.add(part)),
            ("oneof", _) => {
                let choice = self.rng.below(argument.arguments.len());
                self.add(&argument.arguments[choice]);
            }
            (_, name) if name.starts_with("num") => {
                self.words.push(self.repeats.to_string().into())
            }
            (kind, name) => self.words.push((self.value)(self.rng, name, kind)),
        }
    }
}
