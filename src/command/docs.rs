//! A command's summary, complexity and replacement at a cluster version.
//!
//! Scripts can read these texts through `COMMAND DOCS` and `COMMAND HELP`, so replaying a script from the Raft log must
//! show it the texts of the cluster version at which it first ran. `docs_v2.txt` has the texts of versions 1 and 2,
//! most of which come from Redis' command reference. That file must never change. A line holds a name, a summary and a
//! complexity, separated by tabs. The same goes for `replacements_v2.txt`, whose lines hold a name and a replacement.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::catalog::Feature;

use super::spec::Spec;

#[derive(Clone, Copy)]
pub(super) struct Docs {
    pub summary: &'static str,
    pub complexity: &'static str,
}

static VERSION_2_DOCS: LazyLock<HashMap<&str, Docs>> = LazyLock::new(|| {
    let parse = |line: &'static str| {
        let (name, rest) = line.split_once('\t')?;
        let (summary, complexity) = rest.split_once('\t')?;
        Some((
            name,
            Docs {
                summary,
                complexity,
            },
        ))
    };
    include_str!("docs_v2.txt")
        .lines()
        .filter_map(parse)
        .collect()
});

impl Docs {
    pub fn for_version(spec: &Spec, version: u16) -> Docs {
        if !Feature::RevisedTexts.is_in(version)
            && let Some(docs) = VERSION_2_DOCS.get(spec.name)
        {
            return *docs;
        }
        Docs {
            summary: match spec.name {
                "module|list" if !Feature::ModuleTypes.is_in(version) => {
                    "Returns an empty list, because quorate loads no modules."
                }
                "readonly" if !Feature::OneServerByDefault.is_in(version) => {
                    "Switches this connection to stale reads, which any node can serve."
                }
                name if !Feature::ClusterWideClients.is_in(version) => {
                    summary_for_one_node(name).unwrap_or(spec.summary)
                }
                _ => spec.summary,
            },
            complexity: spec.complexity,
        }
    }
}

/// The summaries from before these commands reached all nodes.
fn summary_for_one_node(name: &str) -> Option<&'static str> {
    Some(match name {
        "client|id" => "Reports the number that identifies this connection on its node.",
        "client|kill" => "Disconnects this node's clients that match an address or filters.",
        "client|list" => "Describes this node's clients, one per line.",
        "client|pause" => "Holds back all commands, or only writes, on this node for a given time.",
        _ => return None,
    })
}

/// Commands that Redis deprecates: the name, the Redis version that deprecated it, and what to use instead.
#[rustfmt::skip]
const DEPRECATED: &[(&str, &str, &str)] = &[
    ("getset", "6.2.0", "`SET .. GET`"),
    ("psetex", "2.6.12", "`SET .. PX`"),
    ("setex", "2.6.12", "`SET .. EX`"),
    ("setnx", "2.6.12", "`SET .. NX`"),
    ("substr", "2.0.0", "`GETRANGE`"),
    ("rpoplpush", "6.2.0", "`LMOVE .. RIGHT LEFT`"),
    ("brpoplpush", "6.2.0", "`BLMOVE .. RIGHT LEFT`"),
    ("hmset", "4.0.0", "`HSET`"),
    ("zrevrange", "6.2.0", "`ZRANGE .. REV`"),
    ("zrangebyscore", "6.2.0", "`ZRANGE .. BYSCORE`"),
    ("zrevrangebyscore", "6.2.0", "`ZRANGE .. BYSCORE REV`"),
    ("zrangebylex", "6.2.0", "`ZRANGE .. BYLEX`"),
    ("zrevrangebylex", "6.2.0", "`ZRANGE .. BYLEX REV`"),
    ("georadius", "6.2.0", "`GEOSEARCH .. FROMLONLAT .. BYRADIUS` or `GEOSEARCHSTORE`"),
    ("georadius_ro", "6.2.0", "`GEOSEARCH .. FROMLONLAT .. BYRADIUS`"),
    ("georadiusbymember", "6.2.0", "`GEOSEARCH .. FROMMEMBER .. BYRADIUS` or `GEOSEARCHSTORE`"),
    ("georadiusbymember_ro", "6.2.0", "`GEOSEARCH .. FROMMEMBER .. BYRADIUS`"),
    ("quit", "7.2.0", "disconnecting"),
    ("cluster|slots", "7.0.0", "`CLUSTER SHARDS`"),
    ("cluster|slaves", "5.0.0", "`CLUSTER REPLICAS`"),
    ("slaveof", "5.0.0", "`REPLICAOF`"),
];

/// For a deprecated command, the Redis version that deprecated it and what to use instead.
pub(super) fn deprecation(spec: &Spec, version: u16) -> Option<(&'static str, &'static str)> {
    let (_, since, current) = DEPRECATED.iter().find(|entry| entry.0 == spec.name)?;
    let released = include_str!("replacements_v2.txt")
        .lines()
        .find_map(|line| line.strip_prefix(spec.name)?.strip_prefix('\t'))
        .filter(|_| !Feature::RevisedTexts.is_in(version));
    Some((since, released.unwrap_or(current)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::version;
    use crate::command::Renames;
    use crate::command::golden::grammar::with_line_args;
    use crate::command::introspect::command_under;
    use crate::net::resp::{Protocol, encode};

    #[test]
    fn command_docs_and_help_of_released_cluster_versions_are_unchanged() {
        let mut names: Vec<&str> = VERSION_2_DOCS.keys().copied().collect();
        names.sort_unstable();
        let docs = format!("command docs {}", names.join(" "));
        for (version, checksum) in [
            (version::FIRST, 2_815_545_669),
            (version::SECOND, 2_583_908_680),
        ] {
            let mut bytes = Vec::new();
            for line in [docs.as_str(), "command help"] {
                let reply = with_line_args(line, |args| {
                    command_under(args, version, Renames::NONE).unwrap()
                });
                encode(&reply, Protocol::Resp2, &mut bytes);
            }
            assert_eq!(crc32fast::hash(&bytes), checksum, "version {version}");
        }
    }
}
