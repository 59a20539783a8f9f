//! Valkey's ACL rules for databases: `alldbs`, `resetdbs` and `db=`.
//!
//! In quorate, every user may use every database. A rule that allows all databases is stripped before it is applied or
//! enters the Raft log, so nodes of earlier releases never see it. A rule that excludes a database cannot be enforced
//! and is rejected.

use crate::base::limits::DATABASES;

use super::RuleError;
use super::user::split_words;

/// Strips database rules from a rule or a parenthesized selector. The result may be empty.
///
/// # Errors
/// A database rule excludes a database, or is malformed.
pub fn strip_database_rules(rule: &[u8]) -> Result<Vec<u8>, RuleError> {
    let [b'(', inner @ .., b')'] = rule else {
        return Ok(match allows_all_databases(rule)? {
            true => Vec::new(),
            false => rule.to_vec(),
        });
    };
    let mut kept = Vec::new();
    for word in split_words(inner) {
        if !allows_all_databases(word)? {
            kept.push(word);
        }
    }
    Ok([b"(", &kept.join(&b' ')[..], b")"].concat())
}

/// True for a rule that allows every database, false for a rule that is not about databases. A rule that excludes a
/// database is an error.
fn allows_all_databases(rule: &[u8]) -> Result<bool, RuleError> {
    let rule = rule.to_ascii_lowercase();
    let list = match &rule[..] {
        b"alldbs" => return Ok(true),
        b"resetdbs" => return Err(RuleError::DatabaseRestriction),
        [b'd', b'b', b'=', list @ ..] => list.split(|byte| *byte == b','),
        _ => return Ok(false),
    };
    let numbers = list.map(|digits| str::from_utf8(digits).ok()?.parse().ok());
    let numbers: Vec<usize> = numbers.collect::<Option<_>>().ok_or(RuleError::Syntax)?;
    match (0..DATABASES).all(|db| numbers.contains(&db)) {
        true => Ok(true),
        false => Err(RuleError::DatabaseRestriction),
    }
}
