//! Commands of Redis 8.8 and Valkey 9.1 that quorate lacks, so that their error says "not supported" rather than
//! "unknown command".

/// Unsupported commands and subcommands, as `COMMAND` names them. Remove a name when you add it to the command table.
pub(super) const UNSUPPORTED_COMMANDS: &str = "\
    client|import-source clusterscan cluster|addslots cluster|addslotsrange \
    cluster|bumpepoch cluster|cancelslotmigrations cluster|count-failure-reports \
    cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslot cluster|flushslots \
    cluster|forget cluster|getslotmigrations cluster|meet cluster|migrateslots cluster|migration \
    cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot \
    cluster|slot-stats cluster|syncslots failover migrate \
    module|load module|loadex module|unload script|show trimslots";

/// Data types that quorate does not have, each with its commands. A name that ends in a dot is a prefix.
pub(super) const UNSUPPORTED_TYPES: &[(&str, &str)] = &[
    (
        "arrays",
        "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
         armset arnext arop arring arscan arseek arset",
    ),
    (
        "vector sets",
        "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
    ),
    ("search", "ft. _ft."),
    ("time series", "ts. timeseries."),
    ("Cuckoo filters or sketches", "cf. cms. tdigest. topk."),
];

/// If `name` (case-insensitive) is a Redis or Valkey command that quorate lacks, returns the text to append to its "not
/// supported" error. The text names the missing data type, or is empty.
pub(super) fn unsupported_error_suffix(name: &[u8]) -> Option<String> {
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    if UNSUPPORTED_COMMANDS.split(' ').any(|listed| listed == name) {
        return Some(String::new());
    }
    let is_match =
        |listed: &str| listed == name || (listed.ends_with('.') && name.starts_with(listed));
    let mut features = UNSUPPORTED_TYPES.iter();
    let (feature, _) = features.find(|(_, names)| names.split(' ').any(is_match))?;
    Some(format!(", which has no {feature}"))
}

#[cfg(test)]
mod tests {
    use super::super::resolve::by_full_name;
    use super::*;

    #[test]
    fn commands_listed_as_unsupported_are_not_in_the_command_table() {
        for name in UNSUPPORTED_COMMANDS.split(' ') {
            assert!(
                by_full_name(name.as_bytes()).is_none(),
                "{name} is in the command table: remove it from UNSUPPORTED_COMMANDS"
            );
            let (container, _) = name.split_once('|').unwrap_or((name, ""));
            let is_subcommand = container != name;
            assert_eq!(
                by_full_name(container.as_bytes()).is_some(),
                is_subcommand,
                "{name}"
            );
        }
        assert!(
            UNSUPPORTED_COMMANDS.split(' ').is_sorted(),
            "the list must be sorted"
        );
    }
}
