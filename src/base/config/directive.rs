//! The metadata of a configuration directive.

use super::table::Name;

/// The type of a directive's value.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// An integer in an inclusive range.
    Int {
        min: i64,
        max: i64,
    },
    /// A byte size with an optional unit, in an inclusive range.
    Memory {
        min: i64,
        max: i64,
    },
    /// A byte size, or a percentage of the available memory such as `5%`.
    MemoryShare,
    /// `yes` or `no`.
    Flag,
    /// One of these.
    Word(&'static [&'static str]),
    /// Any one word.
    Text,
    /// Any words.
    List,
    /// Like `List`, but the directive may repeat and every line is kept.
    Lines,
    /// Up to this many node addresses, separated by spaces or commas.
    Addresses(usize),
    /// Database numbers.
    Databases,
    /// CPU numbers and ranges, `0-3,8`.
    CoreList,
    /// Permissions of a file, in octal digits.
    Permissions,
    /// Redis' `save`: validated, then ignored.
    SavePoints,
    Durability,
    Consistency,
    OutputLimits,
    /// Redis' letters for classes of events.
    KeyspaceEvents,
}

/// When a value takes effect, and which values are allowed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Effect {
    /// `CONFIG SET` changes it in the running node.
    Live,
    /// Read when the node starts.
    Start,
    /// Cluster-wide: the catalog holds the value and `CONFIG SET` changes it there. A node's file only proposes a value
    /// ([`Config::lines_for_all`](super::Config)).
    Cluster,
    /// Affects ACL users, which are cluster-wide: `CONFIG SET` changes the catalog, and the value is never shown.
    Users,
    /// Only the default is supported. Any other value is rejected with this reason.
    Only(&'static str),
    /// The default applies whatever a file sets, for this reason. Used if the other values are weaker, or do not
    /// justify a failed start.
    Fixed(&'static str),
    /// Accepted and shown for compatibility with Redis, but without effect for this reason.
    Ignored(&'static str),
}

/// One directive.
#[derive(Debug)]
pub(super) struct Directive {
    /// The identifier used in code. `None` for Redis directives that are never read.
    pub id: Option<Name>,
    pub name: &'static str,
    /// In configuration file syntax.
    pub default: &'static str,
    pub kind: Kind,
    pub effect: Effect,
    /// One line for `--help`.
    pub help: &'static str,
}

impl Directive {
    /// Whether the directive takes several arguments.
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

    /// The accepted values, for `--help`.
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
