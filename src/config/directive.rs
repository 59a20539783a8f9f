//! What the table says of a directive.

use super::table::Name;

/// How the words behind a directive's name are read.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// A whole number, both ends included.
    Int {
        min: i64,
        max: i64,
    },
    /// Bytes, with an optional unit, both ends included.
    Memory {
        min: i64,
        max: i64,
    },
    /// Bytes, or a share of the memory that there is: `5%`.
    MemoryShare,
    /// `yes` or `no`.
    Flag,
    /// One of these.
    Word(&'static [&'static str]),
    /// Any one word.
    Text,
    /// Any words.
    List,
    /// The same on several lines, each of which counts.
    Lines,
    /// Node addresses, at most so many, by blanks or commas.
    Addresses(usize),
    /// Numbers of databases.
    Databases,
    /// CPU numbers and ranges, `0-3,8`.
    CoreList,
    /// Permissions of a file, in octal digits.
    Permissions,
    /// Redis' `save`: checked, and let go.
    SavePoints,
    Durability,
    Consistency,
    OutputLimits,
    /// Redis' letters for classes of events.
    KeyspaceEvents,
}

/// When a value takes effect, and which values can.
#[derive(Debug, Clone, Copy)]
pub(super) enum Effect {
    /// `CONFIG SET` changes it in the running node.
    Live,
    /// Read when the node starts.
    Start,
    /// All nodes share it: the catalog has its value, `CONFIG SET` changes it there, and lines of a
    /// file are what a node has to say to that ([`Config::lines_for_all`](super::Config)).
    Cluster,
    /// It says something of the users, who belong to the whole cluster: `CONFIG SET` changes the catalog, and
    /// nobody is shown it.
    Users,
    /// Nothing but the default is possible, for this reason: another value is refused.
    Only(&'static str),
    /// The default, whatever a file says, for this reason: what is asked for is less, or not worth
    /// a node that does not start.
    Fixed(&'static str),
    /// Taken from Redis' files and shown; changes nothing, for this reason.
    Ignored(&'static str),
}

/// One directive.
#[derive(Debug)]
pub(super) struct Directive {
    /// What the program calls it; `None` for those of Redis that it never asks for.
    pub id: Option<Name>,
    pub name: &'static str,
    /// As it would stand in a file.
    pub default: &'static str,
    pub kind: Kind,
    pub effect: Effect,
    /// One line for `--help`.
    pub help: &'static str,
}

impl Directive {
    /// Whether several words may stand behind the name.
    pub fn takes_many(&self) -> bool {
        matches!(
            self.kind,
            Kind::List
                | Kind::Lines
                | Kind::Addresses(_)
                | Kind::Databases
                | Kind::SavePoints
                | Kind::Consistency
                | Kind::OutputLimits
        )
    }

    /// What may stand behind the name, for `--help`.
    pub fn range(&self) -> String {
        match self.kind {
            Kind::Int { min, max } if max == i64::MAX => format!("{min}.."),
            Kind::Int { min, max } => format!("{min}..{max}"),
            Kind::Memory { .. } => "bytes".into(),
            Kind::MemoryShare => "bytes, or 0%..100%".into(),
            Kind::Flag => "yes|no".into(),
            Kind::Word(choices) => choices.join("|"),
            Kind::Text => "text".into(),
            Kind::List | Kind::Lines => "words".into(),
            Kind::Addresses(1) => "host:port".into(),
            Kind::Addresses(_) => "host:port,..".into(),
            Kind::Databases => "0..15 ..".into(),
            Kind::CoreList => "0-3,8".into(),
            Kind::Permissions => "700".into(),
            Kind::SavePoints => "seconds changes ..".into(),
            Kind::Durability => super::level::Durability::NAMES.join("|"),
            Kind::Consistency => super::level::Consistency::NAMES.join("|"),
            Kind::OutputLimits => "class hard soft seconds ..".into(),
            Kind::KeyspaceEvents => "letters".into(),
        }
    }
}
