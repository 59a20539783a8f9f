//! The metadata of a configuration directive.

use std::time::Duration;

use super::table::Name;

/// The type of a directive's value.
#[derive(Debug, Clone, Copy)]
pub(super) enum ValueKind {
    /// An integer in an inclusive range.
    Int {
        min: i64,
        max: i64,
    },
    /// An integer count of `unit` in an inclusive range. It may also be given as a duration with units.
    Time {
        unit: Duration,
        min: i64,
        max: i64,
    },
    /// A byte size with an optional unit, in an inclusive range.
    Memory {
        min: i64,
        max: i64,
    },
    /// A time span with units, such as `90s` or `7d`. A bare number other than 0 needs a default unit.
    Duration {
        ms_min: u64,
        default_unit: Option<Duration>,
    },
    /// A byte size, or a percentage of the available memory such as `5%`.
    MemoryOrPercent,
    /// `yes` or `no`.
    Flag,
    /// A number above 0 and below 1.
    Probability,
    /// One of the listed keywords.
    Word(&'static [&'static str]),
    /// A single argument with any content.
    Text,
    /// Any number of arguments with any content.
    List,
    /// Like `List`, but the directive may repeat and every line is kept.
    Lines,
    /// Up to this many node addresses, separated by spaces or commas.
    Addresses(usize),
    /// `host:port` with a host name or an IPv4 address, or nothing.
    Endpoint,
    /// Database numbers.
    Databases,
    /// CPU numbers and ranges, `0-3,8`.
    CoreList,
    /// Permissions of a file, in octal digits.
    Permissions,
    /// The `seconds changes` pairs of Redis' `save` directive, which are validated and then ignored.
    SavePoints,
    Durability,
    Consistency,
    OutputLimits,
    /// Classes of keyspace notifications, as Redis' letters (`KEA`).
    KeyspaceEvents,
}

/// How setting a directive takes effect: at runtime, at startup, cluster-wide, or not at all.
#[derive(Debug, Clone, Copy)]
pub(super) enum Effect {
    /// `CONFIG SET` can change the value while the node runs.
    Runtime,
    /// The value is read only when the node starts.
    Startup,
    /// The value is the same on all nodes: the catalog (the replicated state other than keys) holds it, and
    /// `CONFIG SET` changes it there. A value in a node's configuration file is only a proposal for the catalog: see
    /// [`Config::lines_for_all`](super::Config).
    ClusterWide,
    /// The directive affects the ACL users, which are cluster-wide: `CONFIG SET` changes them in the catalog, and
    /// `CONFIG GET` never shows the value.
    AclUsers,
    /// Only the default is supported. Any other value is rejected with this reason.
    DefaultOnly(&'static str),
    /// The default applies even if a file sets another value; the string gives the reason. Used instead of
    /// `DefaultOnly` where the other values give weaker guarantees than the default, or are not worth failing the
    /// startup for.
    Fixed(&'static str),
    /// Accepted and shown for compatibility with Redis, but has no effect; the string gives the reason.
    Ignored(&'static str),
}

/// The definition of one configuration directive.
#[derive(Debug)]
pub(super) struct Directive {
    /// The identifier by which code refers to the directive. `None` for Redis directives whose value this server never
    /// uses.
    pub id: Option<Name>,
    pub name: &'static str,
    /// The default value, in configuration file syntax.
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
            ValueKind::Time { min, max, .. } if max == i64::MAX => {
                format!("{min}.., or a duration")
            }
            ValueKind::Time { min, max, .. } => format!("{min}..{max}, or a duration"),
            ValueKind::Memory { .. } => "bytes".into(),
            ValueKind::MemoryOrPercent => "bytes, or 0%..100%".into(),
            ValueKind::Duration { .. } => "duration, such as 30s or 7d".into(),
            ValueKind::Flag => "yes|no".into(),
            ValueKind::Probability => "above 0, below 1".into(),
            ValueKind::Word(choices) => choices.join("|"),
            ValueKind::Text => "text".into(),
            ValueKind::List | ValueKind::Lines => "words".into(),
            ValueKind::Addresses(1) | ValueKind::Endpoint => "host:port".into(),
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
