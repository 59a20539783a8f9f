//! The metadata of a configuration directive.

use super::table::Name;

/// The type of a directive's value.
#[derive(Debug, Clone, Copy)]
pub(super) enum ValueKind {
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
    MemoryOrPercent,
    /// `yes` or `no`.
    Flag,
    /// One of the listed words.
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
    /// Classes of keyspace notifications, as Redis' letters (`KEA`).
    KeyspaceEvents,
}

/// When a value takes effect, and which values are allowed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Effect {
    /// `CONFIG SET` changes it in the running node.
    Live,
    /// Read when the node starts.
    Start,
    /// Cluster-wide: the catalog (the replicated state other than keys) holds the value, and `CONFIG SET` changes it
    /// there. A node's file only proposes a value ([`Config::lines_for_all`](super::Config)).
    Cluster,
    /// Affects ACL users, which are cluster-wide: `CONFIG SET` changes the catalog, and the value is never shown.
    Users,
    /// Only the default is supported. Any other value is rejected with this reason.
    Only(&'static str),
    /// The default applies whatever a file sets; the string gives the reason. Used instead of `Only` where the other
    /// values are weaker than the default, or are not worth failing the startup for.
    Fixed(&'static str),
    /// Accepted and shown for compatibility with Redis, but has no effect; the string gives the reason.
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
    pub kind: ValueKind,
    pub effect: Effect,
    /// One line for `--help`.
    pub help: &'static str,
}

impl Directive {
    /// Whether the directive takes several arguments.
    pub fn is_variadic(&self) -> bool {
        matches!(
            self.kind,
            ValueKind::List
                | ValueKind::Lines
                | ValueKind::Addresses(_)
                | ValueKind::Databases
                | ValueKind::SavePoints
                | ValueKind::Consistency
                | ValueKind::OutputLimits
        )
    }

    /// The accepted values, for `--help`.
    pub fn accepted_values(&self) -> String {
        match self.kind {
            ValueKind::Int { min, max } if max == i64::MAX => format!("{min}.."),
            ValueKind::Int { min, max } => format!("{min}..{max}"),
            ValueKind::Memory { .. } => "bytes".into(),
            ValueKind::MemoryOrPercent => "bytes, or 0%..100%".into(),
            ValueKind::Flag => "yes|no".into(),
            ValueKind::Word(choices) => choices.join("|"),
            ValueKind::Text => "text".into(),
            ValueKind::List | ValueKind::Lines => "words".into(),
            ValueKind::Addresses(1) => "host:port".into(),
            ValueKind::Addresses(_) => "host:port,..".into(),
            ValueKind::Databases => "0..15 ..".into(),
            ValueKind::CoreList => "0-3,8".into(),
            ValueKind::Permissions => "700".into(),
            ValueKind::SavePoints => "seconds changes ..".into(),
            ValueKind::Durability => super::level::Durability::NAMES.join("|"),
            ValueKind::Consistency => super::level::Consistency::NAMES.join("|"),
            ValueKind::OutputLimits => "class hard soft seconds ..".into(),
            ValueKind::KeyspaceEvents => "letters".into(),
        }
    }
}
