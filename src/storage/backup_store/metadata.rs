//! Users and settings in a backup. These are auxiliary RDB fields, which Redis and Valkey skip.
//!
//! | field | value | one for each |
//! |---|---|---|
//! | `quorate-user` | name, a space, and the rules as `ACL LIST` shows them, with password hashes | user |
//! | `quorate-setting` | name, a space, and the value as `CONFIG GET` shows it | cluster-wide setting |
//!
//! They may appear anywhere in the file. `SYNC` never sends them: a scheduled backup reads them from its checkpoint, and
//! `quorate backup` asks with `ACL LIST` and `CONFIG GET`, so the usual permissions apply.

use std::io;

use crate::data::rdb::Annotator;

use super::file::Target;

const USER: &[u8] = b"quorate-user";
const SETTING: &[u8] = b"quorate-setting";

/// A name and its value.
type Pair = (Vec<u8>, Vec<u8>);

/// Users with their rules, and settings with their values.
#[derive(Default)]
pub struct Metadata {
    pub users: Vec<Pair>,
    pub settings: Vec<Pair>,
}

fn split(line: &[u8]) -> Pair {
    let mut parts = line.splitn(2, |byte| *byte == b' ');
    let mut next = || parts.next().unwrap_or_default().to_vec();
    (next(), next())
}

impl Metadata {
    /// Extracts the metadata from a file's auxiliary fields.
    pub fn from_fields(fields: &[Pair]) -> Metadata {
        let all = |wanted: &[u8]| {
            let found = fields.iter().filter(|(name, _)| name == wanted);
            found.map(|(_, value)| split(value)).collect()
        };
        Metadata {
            users: all(USER),
            settings: all(SETTING),
        }
    }

    /// Adds the user of a line of `ACL LIST`.
    pub fn add_listed_user(&mut self, line: &[u8]) {
        self.users.extend(line.strip_prefix(b"user ").map(split));
    }

    /// The auxiliary fields: name and value.
    pub fn fields(&self) -> Vec<(&'static [u8], Vec<u8>)> {
        let users = self.users.iter().map(|pair| (USER, pair));
        let settings = self.settings.iter().map(|pair| (SETTING, pair));
        let all = users.chain(settings);
        all.map(|(field, (name, value))| (field, [&name[..], value].join(&b' ')))
            .collect()
    }

    /// A target that adds the fields to the RDB file that is written to it.
    pub fn annotate(&self, target: Box<dyn Target>) -> Box<dyn Target> {
        Box::new(Annotator::new(target, &self.fields()))
    }
}

impl Target for Annotator<Box<dyn Target>> {
    fn finish(&mut self) -> io::Result<()> {
        self.end()?.finish()
    }
}
