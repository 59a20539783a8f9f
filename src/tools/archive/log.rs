//! `quorate log`: lists an archive's restorable ranges, or its commands.

use std::ops::RangeInclusive;

use clap::Command;

use crate::base::clock::format_rfc3339;
use crate::command::{Route, Spec, table};
use crate::node::restore::{ArchivedEntry, EntryReader};
use crate::storage::archive::{Inventory, RestorableRange};
use crate::tools::arguments::Arguments;
use crate::tools::filter::Filter;
use crate::tools::options::{flag, option, positional};
use crate::tools::outcome::Failure;
use crate::tools::output::{errln, is_stdout_closed, outln, write_stdout};
use crate::tools::{EntryPoint, Tool};

use super::commands::{self, LoggedCommand};
use super::{
    TIME_HELP, by_cluster, group_option, ranges, read_archive, read_one_cluster, time_option,
};

pub(in crate::tools) const TOOL: Tool = Tool {
    name: "log",
    summary: "List what an archive can restore, or search its commands",
    details: "\
Lists the ranges that `quorate restore` can reach. With any option but --json, it lists the logged commands
instead, oldest first. A logged command may have failed. Of a script, only the call and its declared keys are logged.",
    define_arguments,
    run: EntryPoint::Parsed(run),
};

fn define_arguments(command: Command) -> Command {
    command.after_help(TIME_HELP).args([
        positional("ARCHIVE", "The archive-dir, or one cluster's folder in it"),
        flag("--entries", "List all commands"),
        option("--since", "TIME", "Only from this time on"),
        option("--until", "TIME", "Only up to this time"),
        option("--command", "NAME", "Only this command; may be repeated"),
        option(
            "--match",
            "PATTERN",
            "Only commands with a key that matches, also its expiry and eviction",
        ),
        option("--db", "N", "Only this database; may be repeated"),
        option("--group", "ID", "Only this group of a partitioned cluster"),
        option("--limit", "N", "Stop after this many commands"),
        flag("--internal", "Also the cluster's own commands"),
        flag("--json", "Print JSON lines, with whole values"),
    ])
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let path = &arguments.positional[0];
    if arguments.option_names().any(|name| name != "--json") {
        return Ok(list_commands(
            &Search::from_arguments(arguments)?,
            &read_one_cluster(path)?,
            arguments,
        )?);
    }
    for cluster in by_cluster(&read_archive(path)?) {
        if arguments.has("--json") {
            cluster.iter().for_each(ranges::print_json);
        } else {
            outln!("{}", cluster[0].folder.cluster_path());
            cluster.iter().for_each(ranges::print_text);
        }
    }
    Ok(())
}

struct Search {
    times_ms: RangeInclusive<u64>,
    names: Vec<&'static str>,
    filter: Filter,
    shows_internal: bool,
}

/// The names under which the command `typed` is logged.
fn logged_names(typed: &str) -> Result<Vec<&'static str>, String> {
    let name = typed.trim().to_lowercase().replace(' ', "|");
    let mut specs = table()
        .iter()
        .flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands));
    let spec = specs
        .find(|spec| spec.name == name)
        .ok_or(format!("--command {typed}: no such command"))?;
    let is_logged = |spec: &Spec| {
        matches!(
            spec.route,
            Route::Read | Route::Write | Route::ReadAll(_) | Route::WriteAll(_)
        )
    };
    match spec.name {
        "acl" => Ok(vec!["__setuser", "__deluser", "__users"]),
        "acl|setuser" => Ok(vec!["__setuser"]),
        "acl|deluser" => Ok(vec!["__deluser"]),
        "config" | "config|set" => Ok(vec!["__catalog"]),
        name if is_logged(spec) || spec.subcommands.iter().any(is_logged) => Ok(vec![name]),
        _ => Err(format!(
            "--command {typed}: the log has only writes, and the commands within transactions"
        )),
    }
}

impl Search {
    fn from_arguments(arguments: &Arguments) -> Result<Search, String> {
        let times_ms = time_option(arguments, "--since")?.unwrap_or(0)
            ..=time_option(arguments, "--until")?.unwrap_or(u64::MAX);
        if times_ms.is_empty() {
            return Err("--since is later than --until".into());
        }
        let names = arguments
            .values("--command")
            .flat_map(|names| names.split(','))
            .map(logged_names);
        Ok(Search {
            times_ms,
            names: names.collect::<Result<Vec<_>, _>>()?.concat(),
            filter: Filter::from_arguments(arguments)?,
            shows_internal: ["--internal", "--command", "--match"]
                .iter()
                .any(|name| arguments.has(name)),
        })
    }

    fn matches(&self, command: &LoggedCommand<'_>) -> Result<bool, String> {
        let is_named = self.names.is_empty()
            || [command.name(), command.spec.name]
                .iter()
                .any(|name| self.names.contains(name));
        if !is_named || command.is_internal() && !self.shows_internal {
            return Ok(false);
        }
        if self.filter.pattern().is_none() {
            return Ok(self.filter.matches_database(command.db.into())
                || matches!(command.name(), "flushall" | "swapdb"));
        }
        command.keys().iter().try_fold(false, |found, key| {
            Ok(found || self.filter.matches(command.db.into(), key)?)
        })
    }
}

/// One group's entries, over all its ranges.
struct GroupCursor {
    ranges: std::vec::IntoIter<RestorableRange>,
    current: Option<(RestorableRange, EntryReader)>,
    entry: Option<ArchivedEntry>,
}

impl GroupCursor {
    fn advance(&mut self, times_ms: &RangeInclusive<u64>) -> Result<(), String> {
        loop {
            self.entry = self
                .current
                .as_mut()
                .map_or(Ok(None), |(_, reader)| reader.next_entry())?;
            match &self.entry {
                Some(entry) if times_ms.contains(&entry.time_ms) => return Ok(()),
                Some(_) => continue,
                None => {}
            }
            let next = self.ranges.next();
            if let Some((
                RestorableRange {
                    gap_reason: Some(reason),
                    until_ms,
                    folder,
                    ..
                },
                _,
            )) = self.current.take()
                && until_ms < *times_ms.end()
                && next
                    .as_ref()
                    .is_none_or(|next| next.from_ms > *times_ms.start())
            {
                errln!(
                    "group {} has a gap after {}: {reason}",
                    folder.group,
                    format_rfc3339(until_ms)
                );
            }
            let Some(range) = next else { return Ok(()) };
            let reader = EntryReader::between(&range, *times_ms.start(), *times_ms.end());
            self.current = Some((range, reader));
        }
    }
}

fn list_commands(
    search: &Search,
    groups: &[Inventory],
    arguments: &Arguments,
) -> Result<(), String> {
    let (only_group, mut cursors) = (group_option(arguments, groups)?, Vec::new());
    for group in groups
        .iter()
        .filter(|one| only_group.is_none_or(|id| id == one.folder.group))
    {
        let mut cursor = GroupCursor {
            ranges: group.ranges().into_iter(),
            current: None,
            entry: None,
        };
        cursor.advance(&search.times_ms)?;
        cursors.push(cursor);
    }
    let (limit, is_json) = (
        arguments.number("--limit")?.unwrap_or(u64::MAX),
        arguments.has("--json"),
    );
    let (mut count, mut out) = (0, Vec::new());
    let shown = (
        groups.len() > 1,
        groups.iter().any(|group| group.heads.len() > 1),
    );
    while count < limit
        && !is_stdout_closed()
        && let Some(cursor) = cursors
            .iter_mut()
            .min_by_key(|one| one.entry.as_ref().map_or(u64::MAX, |entry| entry.time_ms))
        && let (Some(entry), Some((range, _))) = (&cursor.entry, &cursor.current)
    {
        let mut start = None;
        let mut print = |command: &LoggedCommand<'_>| {
            if count < limit && search.matches(command)? {
                count += 1;
                out.extend_from_slice(
                    start
                        .get_or_insert_with(|| line_start(range, entry, is_json, shown))
                        .as_bytes(),
                );
                match is_json {
                    true => command.write_json(&mut out),
                    false => command.write_text(&mut out),
                }
                out.push(b'\n');
            }
            Ok(())
        };
        entry
            .commands()
            .try_for_each(|(_, encoded)| commands::for_each(encoded, None, &mut print))?;
        write_stdout(&out);
        out.clear();
        cursor.advance(&search.times_ms)?;
    }
    if count == 0 {
        errln!("no archived command matches");
    }
    Ok(())
}

fn line_start(
    range: &RestorableRange,
    entry: &ArchivedEntry,
    is_json: bool,
    (shows_group, shows_timeline): (bool, bool),
) -> String {
    let (group, timeline, index, time_ms) = (
        range.folder.group,
        range.timeline,
        entry.index,
        entry.time_ms,
    );
    let time = format_rfc3339(time_ms);
    if is_json {
        return format!(
            r#"{{"index":{index},"time":"{time}","time_ms":{time_ms},"group":{group},"timeline":{timeline},"#
        );
    }
    let group = if shows_group {
        format!("group {group}  ")
    } else {
        String::new()
    };
    let timeline = if shows_timeline {
        format!("timeline {timeline}  ")
    } else {
        String::new()
    };
    format!("{index}  {time}  {group}{timeline}")
}
