//! The filters of `CLIENT LIST` and `CLIENT KILL`: those of Redis, those of Valkey, and `LOCAL`.

use crate::base::limits::DATABASES;
use crate::command::session::Role;
use crate::net::resp::{Args, Error, parse_int};

use super::view::ClientView;

/// The letters of `flags` in Redis' and Valkey's `CLIENT LIST`.
const KNOWN_FLAGS: &str = "AbBcdeEiIMNOPrRStTuUx";

/// Valkey's one client capability, `redirect`.
const KNOWN_CAPABILITIES: &str = "r";

/// The options that also have a `NOT-` form.
const NEGATABLE_OPTIONS: [&str; 12] = [
    "addr", "capa", "db", "flags", "id", "ip", "laddr", "lib-name", "lib-ver", "name", "type",
    "user",
];

#[derive(Debug, Clone)]
enum Condition {
    Ids(Vec<u64>),
    Address(String),
    LocalAddress(String),
    Ip(String),
    User(Vec<u8>),
    /// `normal`, `pubsub`, `replica`, or `master`, which no connection is.
    Type(&'static str),
    Name(Vec<u8>),
    LibraryName(Vec<u8>),
    LibraryVersion(Vec<u8>),
    Database(u8),
    /// All of these flags.
    Flags(String),
    Capabilities(String),
    AgeAtLeastS(u64),
    IdleAtLeastS(u64),
}

/// Selects connections. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct ClientFilter {
    /// Each condition, and whether it must hold or must not.
    conditions: Vec<(Condition, bool)>,
    skipped_id: Option<u64>,
    /// `LOCAL yes`: only the clients of this node.
    pub is_local: bool,
}

impl ClientFilter {
    pub fn by_ids(ids: Vec<u64>) -> ClientFilter {
        ClientFilter::only(Condition::Ids(ids))
    }

    fn by_address(address: &[u8]) -> ClientFilter {
        ClientFilter::only(Condition::Address(String::from_utf8_lossy(address).into()))
    }

    fn only(condition: Condition) -> ClientFilter {
        ClientFilter {
            conditions: vec![(condition, true)],
            ..ClientFilter::default()
        }
    }

    /// Parses the options of `CLIENT LIST` or `CLIENT KILL`, sent by the client `own_id`.
    ///
    /// # Errors
    /// An option is unknown, or its value is missing or invalid.
    pub fn parse(args: Args<'_>, own_id: u64) -> Result<ClientFilter, Error> {
        let is_kill = args.is(1, "kill");
        if is_kill && args.len() == 3 {
            return Ok(ClientFilter::by_address(args.get(2)));
        }
        let mut filter = ClientFilter {
            skipped_id: is_kill.then_some(own_id),
            ..ClientFilter::default()
        };
        let mut words = args.iter_from(2).peekable();
        while let Some(word) = words.next() {
            let (option, must_hold) = parse_option(word).ok_or(Error::SYNTAX)?;
            let value = words.next().ok_or(Error::SYNTAX)?;
            match option {
                "skipme" if value.eq_ignore_ascii_case(b"yes") => filter.skipped_id = Some(own_id),
                "skipme" if value.eq_ignore_ascii_case(b"no") => filter.skipped_id = None,
                "local" if value.eq_ignore_ascii_case(b"yes") => filter.is_local = true,
                "local" if value.eq_ignore_ascii_case(b"no") => filter.is_local = false,
                "id" => {
                    let mut ids = vec![parse_id(value, is_kill)?];
                    while let Some(word) = words.next_if(|word| parse_option(word).is_none()) {
                        if is_kill && parse_int(word).is_none() {
                            return Err(Error::SYNTAX);
                        }
                        ids.push(parse_id(word, is_kill)?);
                    }
                    filter.add(Condition::Ids(ids), must_hold);
                }
                _ => filter.add(parse_condition(option, word, value)?, must_hold),
            }
        }
        Ok(filter)
    }

    /// A repeated option replaces the earlier one, except that ids add up.
    fn add(&mut self, condition: Condition, must_hold: bool) {
        let kind = (std::mem::discriminant(&condition), must_hold);
        let mut known = self.conditions.iter_mut();
        let earlier = known.find(|(known, holds)| (std::mem::discriminant(known), *holds) == kind);
        match (earlier, condition) {
            (Some((Condition::Ids(ids), _)), Condition::Ids(more)) => ids.extend(more),
            (Some((earlier, _)), condition) => *earlier = condition,
            (None, condition) => self.conditions.push((condition, must_hold)),
        }
    }

    /// The ACL users that the filter names.
    pub fn user_names(&self) -> impl Iterator<Item = &[u8]> {
        self.conditions
            .iter()
            .filter_map(|(condition, _)| match condition {
                Condition::User(name) => Some(&name[..]),
                _ => None,
            })
    }

    pub fn matches(&self, client: &ClientView<'_>, now_ms: u64) -> bool {
        let mut conditions = self.conditions.iter();
        self.skipped_id != Some(client.session.id)
            && conditions
                .all(|(condition, must_hold)| condition.holds(client, now_ms) == *must_hold)
    }
}

impl Condition {
    fn holds(&self, client: &ClientView<'_>, now_ms: u64) -> bool {
        let session = client.session;
        let seconds_since = |ms: u64| now_ms.saturating_sub(ms) / 1000;
        // An empty value matches nobody, so that an unset shell variable does not kill every unnamed client.
        let is_set_to = |found: &[u8], wanted: &[u8]| !found.is_empty() && found == wanted;
        match self {
            Condition::Ids(ids) => ids.contains(&session.id),
            Condition::Address(address) => session.peer_address() == address,
            Condition::LocalAddress(address) => session.local_address == *address,
            Condition::Ip(ip) => {
                let host = session
                    .peer_address()
                    .rsplit_once(':')
                    .map(|(host, _)| host);
                host.is_some_and(|host| host.trim_matches(['[', ']']) == ip)
            }
            Condition::User(name) => session.login.name() == Some(name),
            Condition::Type(name) => match session.role {
                Role::Subscriber => *name == "pubsub",
                Role::Replica => *name == "replica",
                Role::Normal | Role::Monitor => *name == "normal",
            },
            Condition::Name(name) => is_set_to(&session.name, name),
            Condition::LibraryName(name) => is_set_to(&session.library_name, name),
            Condition::LibraryVersion(version) => is_set_to(&session.library_version, version),
            Condition::Database(db) => session.db == *db,
            Condition::Flags(wanted) => {
                let flags = client.flags();
                wanted.chars().all(|flag| flags.contains(flag))
            }
            Condition::Capabilities(wanted) => wanted
                .chars()
                .all(|one| client.capabilities().contains(one)),
            Condition::AgeAtLeastS(age_s) => seconds_since(session.connected_at_ms) >= *age_s,
            Condition::IdleAtLeastS(idle_s) => seconds_since(session.last_active_ms) >= *idle_s,
        }
    }
}

/// An option's name in lower case without `NOT-`, and whether it lacks that prefix.
fn parse_option(word: &[u8]) -> Option<(&'static str, bool)> {
    let word = word.to_ascii_lowercase();
    let (word, others): (_, &[&str]) = match word.strip_prefix(b"not-") {
        Some(rest) => (rest, &[]),
        None => (&word[..], &["idle", "local", "maxage", "skipme"]),
    };
    let mut options = NEGATABLE_OPTIONS.iter().chain(others);
    let option = options.find(|option| option.as_bytes() == word)?;
    Some((option, !others.is_empty()))
}

fn parse_id(word: &[u8], is_kill: bool) -> Result<u64, Error> {
    let id = parse_int(word).filter(|id| *id > 0);
    id.map(|id| id as u64)
        .ok_or(Error::from_static(match is_kill {
            true => "ERR client-id should be greater than 0",
            false => "ERR Invalid client ID",
        }))
}

/// `word` is the option as the client wrote it.
fn parse_condition(option: &str, word: &[u8], value: &[u8]) -> Result<Condition, Error> {
    let text = String::from_utf8_lossy(value).into_owned();
    let integer = |name: &str| {
        parse_int(value)
            .ok_or_else(|| Error::new(format!("ERR {name} is not an integer or out of range")))
    };
    let seconds = || match integer(option)? {
        ..=0 => Err(Error::new(format!("ERR {option} should be greater than 0"))),
        seconds => Ok(seconds as u64),
    };
    let letters =
        |known: &str, text: String| match text.chars().all(|letter| known.contains(letter)) {
            true => Ok(text),
            false => Err(Error::new(format!(
                "ERR Unknown {option} found in the provided filter: {text}"
            ))),
        };
    Ok(match option {
        "addr" => Condition::Address(text),
        "laddr" => Condition::LocalAddress(text),
        "ip" => Condition::Ip(text),
        "user" => Condition::User(value.to_vec()),
        "name" => Condition::Name(value.to_vec()),
        "lib-name" => Condition::LibraryName(value.to_vec()),
        "lib-ver" => Condition::LibraryVersion(value.to_vec()),
        "flags" => Condition::Flags(letters(KNOWN_FLAGS, text)?),
        "capa" => Condition::Capabilities(letters(KNOWN_CAPABILITIES, text)?),
        "maxage" => Condition::AgeAtLeastS(seconds()?),
        "idle" => Condition::IdleAtLeastS(seconds()?),
        "type" => Condition::Type(match text.to_lowercase().as_str() {
            "normal" => "normal",
            "pubsub" => "pubsub",
            "slave" | "replica" => "replica",
            "master" | "primary" => "master",
            other => return Err(Error::new(format!("ERR Unknown client type '{other}'"))),
        }),
        "db" => {
            let name = String::from_utf8_lossy(word).to_uppercase();
            let db = u8::try_from(integer(&name)?).ok();
            let db = db.filter(|db| usize::from(*db) < DATABASES);
            let last = DATABASES - 1;
            let error = || Error::new(format!("ERR {name} number should be between 0 and {last}"));
            Condition::Database(db.ok_or_else(error)?)
        }
        _ => return Err(Error::SYNTAX),
    })
}
