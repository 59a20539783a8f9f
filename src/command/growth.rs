//! The commands whose small request can allocate much memory, and what is known of how much before it runs.
//!
//! Other commands allocate about the size of their request, which the limit on the bytes in flight bounds. An estimate
//! only delays a request, so it may be too high, and it is no part of a command's result.

use std::sync::LazyLock;

use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::{BULK_BYTES_MAX, SIZE_HINT_BYTES_MIN};
use crate::catalog::Catalog;
use crate::data::keyspace::size_hint;
use crate::net::resp::{Args, parse_int};

use super::custom::is_placeholder;
use super::families::{bitmap, bloom};
use super::mutation;
use super::script_stop::may_be_provisional;
use super::spec::{Group, Spec};
use super::table::{by_id, table};
use super::transaction::carries_transaction;

/// What a command may allocate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Growth {
    /// It extends the value of its first key to this many bytes.
    To(usize),
    /// It stores a result that it builds from this many values.
    Copies(usize),
    /// It adds at most `items` to a Bloom filter, which takes `new_bytes` if the command creates it.
    Filter { new_bytes: usize, items: usize },
    /// It adds `once` bytes to JSON documents, and `per_match` for each value that a path selects in one of at most
    /// `document_bytes`.
    Json {
        once: usize,
        per_match: usize,
        document_bytes: usize,
    },
    /// It runs a script or a custom command, of which only earlier runs tell.
    Script(ScriptId),
}

/// Identifies a script, a function or a custom command, whatever its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScriptId(u64);

impl ScriptId {
    /// `None` for a command that is none of those, or is read-only.
    #[inline]
    pub fn of(spec: &Spec, args: Args<'_>) -> Option<ScriptId> {
        let name = match spec.is_custom() {
            true => spec.writes().then_some(spec.name.as_bytes())?,
            false => may_be_provisional(spec).then(|| args.get(1))?,
        };
        Some(ScriptId(xxh3_64(name)))
    }

    pub fn hash(self) -> u64 {
        self.0
    }
}

/// Returns `None` for a request that is invalid or stores nothing.
type Estimate = fn(&Spec, Args<'_>, &Catalog) -> Option<Growth>;

/// The most bytes that LZF decodes from one byte.
const LZF_EXPANSION_MAX: usize = 88;

const ESTIMATES: &[(&[&str], Estimate)] = &[
    (&["setbit"], |_, args, _| {
        bitmap::setbit_len(args).map(Growth::To)
    }),
    (&["bitfield"], |_, args, _| {
        bitmap::bitfield_len(args).map(Growth::To)
    }),
    (&["setrange"], |_, args, _| {
        let offset = usize::try_from(parse_int(args.get(2))?).ok()?;
        let length = offset + args.get(3).len();
        (length <= BULK_BYTES_MAX).then_some(Growth::To(length))
    }),
    (&["bf.reserve", "bf.loadchunk"], |spec, args, catalog| {
        bloom::new_filter_bytes(spec, args, catalog.bloom_defaults()).map(Growth::To)
    }),
    (
        &["bf.insert", "bf.add", "bf.madd"],
        |spec, args, catalog| {
            let new_bytes =
                bloom::new_filter_bytes(spec, args, catalog.bloom_defaults()).unwrap_or(0);
            Some(Growth::Filter {
                new_bytes,
                items: args.len() - 2,
            })
        },
    ),
    (
        &[
            "json.set",
            "json.merge",
            "json.strappend",
            "json.arrappend",
            "json.arrinsert",
        ],
        |_, args, _| Some(json_growth(args, [(1, args.skip(3).total_len())])),
    ),
    (&["json.mset"], |_, args, _| {
        let values = (3..args.len()).step_by(3);
        Some(json_growth(
            args,
            values.map(|at| (at - 2, args.get(at).len())),
        ))
    }),
    (&["restore", "restore-asking"], |_, args, _| {
        Some(Growth::To(LZF_EXPANSION_MAX * args.get(3).len()))
    }),
    (
        &[
            "copy",
            // These allocate nothing, but a request behind them may copy a key whose size is not published yet.
            "rename",
            "renamenx",
            "bitop",
            "sort",
            "sdiffstore",
            "sinterstore",
            "sunionstore",
            "zdiffstore",
            "zinterstore",
            "zunionstore",
            "zrangestore",
            "georadius",
            "georadiusbymember",
            "geosearchstore",
        ],
        |spec, args, _| {
            // One key is the destination. Without `STORE`, it is the only one.
            let mut key_count = 0;
            spec.for_each_key(args, |_| key_count += 1);
            (key_count > 1).then(|| Growth::Copies(key_count - 1))
        },
    ),
];

/// `writes` has the index of each key, which its path follows, and the size of its values. A path that only looks as if
/// it could select several values counts as one that does, which saves parsing it.
fn json_growth(args: Args<'_>, writes: impl IntoIterator<Item = (usize, usize)>) -> Growth {
    let (mut once, mut per_match, mut document_bytes) = (0, 0, SIZE_HINT_BYTES_MIN);
    for (key_index, bytes) in writes {
        let path = args.get(key_index + 1);
        let may_select_many = path.iter().any(|byte| b"*?:,".contains(byte))
            || path.array_windows().any(|pair| pair == b"..");
        if may_select_many {
            per_match += bytes;
            document_bytes = document_bytes.max(size_hint(args.get(key_index)).unwrap_or(0));
        } else {
            once += bytes;
        }
    }
    Growth::Json {
        once,
        per_match,
        document_bytes,
    }
}

static ESTIMATES_BY_ID: LazyLock<Vec<Option<Estimate>>> = LazyLock::new(|| {
    let mut by_id = Vec::new();
    for spec in table().iter().filter(|spec| !spec.is_custom()) {
        if let Some((_, estimate)) = ESTIMATES.iter().find(|one| one.0.contains(&spec.name)) {
            let id = usize::from(spec.id);
            by_id.resize(by_id.len().max(id + 1), None);
            by_id[id] = Some(*estimate);
        }
    }
    by_id
});

impl Growth {
    /// Whether [`Growth::of`] may have an estimate for the command.
    #[inline]
    pub fn is_possible(spec: &Spec) -> bool {
        spec.group == Group::Scripting
            || matches!(ESTIMATES_BY_ID.get(usize::from(spec.id)), Some(Some(_)))
    }

    /// Like [`Growth::is_possible`], for an encoded command, which may carry a transaction.
    #[inline]
    pub fn may_be_in(command: &[u8]) -> bool {
        mutation::parse_header(command).is_some_and(|header| {
            carries_transaction(header.id)
                || is_placeholder(header.id)
                || by_id(header.id).is_some_and(Growth::is_possible)
        })
    }

    /// Whether the estimate rests on the values that this node holds.
    pub fn depends_on_values(self) -> bool {
        match self {
            Growth::Copies(count) => count > 0,
            Growth::Filter { .. } => true,
            Growth::Json { per_match, .. } => per_match > 0,
            Growth::To(_) | Growth::Script(_) => false,
        }
    }

    pub fn of(spec: &Spec, args: Args<'_>, catalog: &Catalog) -> Option<Growth> {
        match spec.group {
            Group::Scripting => ScriptId::of(spec, args).map(Growth::Script),
            _ => (*ESTIMATES_BY_ID.get(usize::from(spec.id))?)?(spec, args, catalog),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::golden::grammar::with_line_args;
    use super::super::resolve::{built_in_command, resolve};
    use super::super::spec::Flags;
    use super::*;

    #[test]
    fn estimates_follow_the_arguments() {
        for name in ESTIMATES.iter().flat_map(|(names, _)| *names) {
            let needs_memory = built_in_command(name).flags.has(Flags::DENYOOM);
            assert_eq!(needs_memory, !name.starts_with("rename"), "{name}");
        }
        let growth = |line: &str| {
            with_line_args(line, |args| {
                Growth::of(resolve(args).unwrap(), args, &Catalog::default())
            })
        };
        let json = |once, per_match| {
            Some(Growth::Json {
                once,
                per_match,
                document_bytes: SIZE_HINT_BYTES_MIN,
            })
        };
        for (line, expected) in [
            ("set k v", None),
            ("setbit k 8000 1", Some(Growth::To(1001))),
            ("setbit k -1 1", None),
            ("setrange k 1000 abc", Some(Growth::To(1003))),
            (
                "bitfield k get u8 #9000 set u8 #999 1",
                Some(Growth::To(1000)),
            ),
            ("bitfield k get u8 #9000", None),
            (
                "bf.insert k nocreate items a",
                Some(Growth::Filter {
                    new_bytes: 0,
                    items: 3,
                }),
            ),
            ("json.set unhinted $.a[0] 123", json(3, 0)),
            ("json.arrappend unhinted $..a 1 23", json(0, 3)),
            (
                "json.mset k $ 1 unhinted $[*] 12 unhinted $[0:9] 123",
                json(1, 5),
            ),
            ("copy a b", Some(Growth::Copies(1))),
            ("zunionstore a 2 b c", Some(Growth::Copies(2))),
            ("sort a", None),
            ("sort a store b", Some(Growth::Copies(1))),
        ] {
            assert_eq!(growth(line), expected, "{line}");
        }
        assert!(matches!(growth("fcall f 0"), Some(Growth::Script(_))));
        assert_eq!(growth("fcall f 0"), growth("fcall f 1 k"));
        assert_ne!(growth("fcall f 0"), growth("fcall g 0"));
        assert_eq!(growth("fcall_ro f 0"), None);
        let filter = growth("bf.reserve k 0.01 10000000");
        assert!(matches!(filter, Some(Growth::To(13_000_000..14_000_000))));
        assert!(matches!(
            growth("bf.insert k capacity 10000000 items a"),
            Some(Growth::Filter { new_bytes, .. }) if Some(Growth::To(new_bytes)) == filter
        ));
    }
}
