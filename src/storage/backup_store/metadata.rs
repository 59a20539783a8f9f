//! ACL users and settings in a backup. They are stored as auxiliary RDB fields, which Redis and Valkey skip.
//!
//! | field | value | one field per |
//! |---|---|---|
//! | `quorate-user` | name, a space, and the rules as `ACL LIST` shows them, with password hashes | user |
//! | `quorate-setting` | name, a space, and the value as `CONFIG GET` shows it | cluster-wide setting |
//!
//! They may appear anywhere in the file. `SYNC` never sends them: a scheduled backup reads them from its checkpoint,
//! and `quorate backup` fetches them with `ACL LIST` and `CONFIG GET`, so the usual permissions apply.

use std::io;

use crate::data::rdb::AuxFieldInserter;

use super::file::BackupWriter;

const USER_FIELD: &[u8] = b"quorate-user";
const SETTING_FIELD: &[u8] = b"quorate-setting";

/// A name and its value.
type NameValue = (Vec<u8>, Vec<u8>);

/// Users with their rules, and settings with their values.
#[derive(Default)]
pub struct BackupMetadata {
    pub users: Vec<NameValue>,
    pub settings: Vec<NameValue>,
}

fn split_name_value(line: &[u8]) -> NameValue {
    let mut parts = line.splitn(2, |byte| *byte == b' ');
    let mut next = || parts.next().unwrap_or_default().to_vec();
    (next(), next())
}

impl BackupMetadata {
    /// Extracts the metadata from a file's auxiliary fields.
    pub fn from_fields(fields: &[NameValue]) -> BackupMetadata {
        let all = |wanted: &[u8]| {
            let found = fields.iter().filter(|(name, _)| name == wanted);
            found.map(|(_, value)| split_name_value(value)).collect()
        };
        BackupMetadata {
            users: all(USER_FIELD),
            settings: all(SETTING_FIELD),
        }
    }

    /// Adds the user that one line of `ACL LIST` output describes.
    pub fn add_listed_user(&mut self, line: &[u8]) {
        self.users
            .extend(line.strip_prefix(b"user ").map(split_name_value));
    }

    /// Encodes the users and settings as RDB auxiliary fields, each a field name and a value.
    pub fn to_aux_fields(&self) -> Vec<(&'static [u8], Vec<u8>)> {
        let users = self.users.iter().map(|pair| (USER_FIELD, pair));
        let settings = self.settings.iter().map(|pair| (SETTING_FIELD, pair));
        let all = users.chain(settings);
        all.map(|(field, (name, value))| (field, [&name[..], value].join(&b' ')))
            .collect()
    }

    /// Wraps `target` so that the auxiliary fields are added to the RDB file written to it.
    pub fn wrap_writer(&self, target: Box<dyn BackupWriter>) -> Box<dyn BackupWriter> {
        Box::new(AuxFieldInserter::new(target, &self.to_aux_fields()))
    }
}

impl BackupWriter for AuxFieldInserter<Box<dyn BackupWriter>> {
    fn finish(&mut self) -> io::Result<()> {
        self.write_checksum()?.finish()
    }
}
