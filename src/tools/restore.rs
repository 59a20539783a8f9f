//! `quorate restore`: loads a backup, with its users and cluster-wide settings, into a new data directory or an empty
//! cluster. A cluster of several Raft groups has one backup file per group.

use std::cell::RefCell;

use clap::Command;

use crate::base::limits::DATABASES;
use crate::base::slot_set::SlotSet;
use crate::catalog::Catalog;
use crate::net::resp_client::{Endpoint, Reply};
use crate::storage::backup_store::{BackupMetadata, missing_slots, parse_slots};

use super::archive::restore as from_archive;
use super::arguments::Arguments;
use super::backup_choice::{self, CLUSTER_OPTION};
use super::cut::MIXED_CUTS_OMISSION;
use super::filter::Filter;
use super::import::{AuxFields, Source, TIMEOUT, import_into_directory};
use super::loader::Loader;
use super::new_directory::NewDirectory;
use super::options::{option, positional, with_server_options};
use super::outcome::{ALLOW_PARTIAL, Failure, Omissions};
use super::output::{errln, outln};
use super::pipeline::Pipeline;
use super::{EntryPoint, Tool};

pub const TOOL: Tool = Tool {
    name: "restore",
    summary: "Load a backup, or restore an archive to a point in time",
    details: "\
Loads a backup, with its users and cluster-wide settings. With --dir it creates a data directory: start a node
on it; others join that node. With --to it fills a running cluster that has no keys, with any number of groups.

The backup of a partitioned cluster is a file for each group. Together they must hold every slot exactly once.
With --slots, only the keys of those slots are restored, each from the newest backup in the folder that holds it.

With --until or --before-index, it replays an archive-dir into the first data directory of a new cluster. It
reaches exactly that position, or fails and names the nearest ones.",
    define_arguments,
    run: EntryPoint::Parsed(run),
};

fn define_arguments(command: Command) -> Command {
    let backup = "A file (also .gz or .zst), one for each group, - for standard input, or a folder or\n\
                  s3://bucket/folder, of which the newest backup is taken";
    let usage = "quorate restore [OPTIONS] <BACKUP>... --dir <DIRECTORY>\n       \
                 quorate restore [OPTIONS] <BACKUP>... --to <SERVER>\n       \
                 quorate restore [OPTIONS] <ARCHIVE> --dir <DIRECTORY> <--until <TIME>|--before-index <N>>";
    with_server_options(command.override_usage(usage).args(from_archive::options()).args([
        positional("BACKUP", backup).num_args(1..),
        option("--dir", "DIRECTORY", "The new data directory"),
        option("--to", "SERVER", "A node of the empty cluster"),
        backup_choice::cluster_option(),
        option(
            "--slots",
            "FIRST-LAST",
            "Only the keys of these slots, which may be several ranges between commas; needs --dir",
        ),
    ]))
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let wanted = requested_slots(arguments)?;
    if from_archive::is_requested(arguments) {
        if arguments.has(CLUSTER_OPTION) {
            return Err(format!("{CLUSTER_OPTION} chooses among backups: of an archive, name the subfolder cluster-ID").into());
        }
        return from_archive::run(arguments, wanted);
    }
    // What the choice of files leaves out, which is known before the load.
    let shortcomings = RefCell::new(Vec::new());
    let finish = |target: &Endpoint, aux: &AuxFields, omissions: &mut Omissions| {
        for reason in shortcomings.take() {
            omissions.add_once(reason);
        }
        apply_metadata(target, aux, omissions)
    };
    let open = || {
        let mut backups = Vec::new();
        for argument in &arguments.positional {
            let choice = backup_choice::choose(argument, wanted.as_ref(), arguments, "restoring")?;
            backups.extend(choice.files);
            shortcomings.borrow_mut().extend(choice.omission);
        }
        let source = Source::from_files(arguments, &backups)?;
        if wanted.is_none() && source.has_mixed_cuts() {
            shortcomings.borrow_mut().push(MIXED_CUTS_OMISSION);
        }
        // The files of a multi-part AOF are one backup.
        let files = if backups.len() == 1 {
            1
        } else {
            source.slots_per_file().len()
        };
        check_slot_coverage(
            &source.slots_per_file()[..files],
            &wanted.clone().unwrap_or_default(),
            arguments,
        )?;
        Ok((source, Filter::from_arguments(arguments)?))
    };
    match (arguments.value("--to"), arguments.value("--dir")) {
        (None, Some(directory)) => {
            let new_directory = NewDirectory::check(directory)?;
            let recorded = wanted.as_ref().filter(|_| !arguments.has(ALLOW_PARTIAL));
            import_into_directory(arguments, &open, directory, &|target, aux, omissions| {
                recorded.map_or(Ok(()), |slots| new_directory.record_slots(slots))?;
                finish(target, aux, omissions)
            })
        }
        (Some(to), None) => {
            let target = arguments.endpoint(to)?;
            let (mut source, filter) = open()?;
            let mut pipeline = Pipeline::connect(&target, TIMEOUT)?;
            check_empty(&mut pipeline).map_err(|reason| format!("{target}: {reason}"))?;
            let loaded = source.load(arguments, Loader::new(pipeline, filter)?, None);
            let mut omissions =
                loaded.map_err(|reason| format!("{reason}, after FLUSHALL in every group"))?;
            finish(&target, source.aux_fields(), &mut omissions)?;
            omissions.finish(arguments)
        }
        _ => Err("exactly one of --dir and --to is required; see --help".into()),
    }
}

fn requested_slots(arguments: &Arguments) -> Result<Option<SlotSet>, String> {
    let Some(text) = arguments.value("--slots") else {
        return Ok(None);
    };
    if arguments.values("--slots").count() > 1 {
        return Err("--slots can be given only once".into());
    }
    if arguments.has("--to") {
        return Err("--slots needs --dir: --to restores a whole cluster".into());
    }
    let slots = parse_slots(text.as_bytes());
    let expected = |reason| format!("--slots: {reason}: expected FIRST-LAST, from 0 to 16383");
    slots.map(Some).map_err(expected)
}

/// Checks that the backups' slot ranges (`held`) cover every `wanted` slot exactly once.
fn check_slot_coverage(
    held: &[SlotSet],
    wanted: &SlotSet,
    arguments: &Arguments,
) -> Result<(), String> {
    let missing = missing_slots(held).map_err(|twice| {
        format!("two of the backups hold slots {twice}: name one for each group, all from the same side of a split")
    })?;
    if missing.is_all() {
        return Err(format!(
            "no backup holds slots {wanted}; nothing was restored"
        ));
    }
    for slots in wanted.intersection(&missing).ranges() {
        if !arguments.has(ALLOW_PARTIAL) {
            return Err(format!(
                "no backup holds slots {slots}; nothing was restored. Name a file for each group, or one from \
                 before the split; {ALLOW_PARTIAL} restores the other slots"
            ));
        }
        errln!("left out: the keys of slots {slots}, which no backup holds");
    }
    Ok(())
}

fn check_empty(pipeline: &mut Pipeline) -> Result<(), String> {
    for db in 0..DATABASES as u64 {
        if !pipeline.select(db)? {
            continue;
        }
        for size in pipeline.call_every_group(&["DBSIZE"])? {
            if size.into_result()?.as_int() != Some(0) {
                return Err(format!(
                    "database {db} is not empty; nothing was restored. `quorate import` adds to a cluster's keys"
                ));
            }
        }
    }
    pipeline.check_group_slots()
}

/// Applies the backup's cluster-wide settings and ACL users to the target.
fn apply_metadata(
    target: &Endpoint,
    aux: &AuxFields,
    omissions: &mut Omissions,
) -> Result<(), String> {
    let BackupMetadata {
        mut users,
        settings,
    } = BackupMetadata::from_fields(aux);
    let node = &mut Pipeline::connect(target, TIMEOUT)?;
    let defaults = Catalog::default();
    for (name, value) in &settings {
        let mut known = defaults.settings();
        // Only cluster-wide settings are accepted: a backup must not be able to set a path, for example.
        let refused = match known.find(|(known, _)| known.as_bytes() == name) {
            None => Some("this build has no such cluster-wide setting".into()),
            // Skip the default value: setting it explicitly would override the limit derived from the members' memory.
            Some(("script-max-memory", default)) if default.as_bytes() == value => None,
            Some((_, default)) if setting_has_value(node, name, value, &default)? => None,
            Some(_) => call_and_get_error(node, &[b"CONFIG", b"SET", name, value])?,
        };
        if let Some(error) = refused {
            omissions.add("setting", || format!("{}: {error}", name.escape_ascii()));
        }
    }
    // Restore the connection's own user last: its restored rules may forbid further commands.
    let current_user = target.user.as_deref().unwrap_or("default");
    users.sort_by_key(|(name, _)| name == current_user.as_bytes());
    for (name, rules) in &users {
        let reset = [&b"ACL"[..], b"SETUSER", name, b"reset"];
        let rules = rules.split(|byte| *byte == b' ');
        let command: Vec<&[u8]> = reset.into_iter().chain(rules).collect();
        if let Some(error) = call_and_get_error(node, &command)? {
            // The rules were rejected, so disable the user. Otherwise the default user would keep a new node's
            // unrestricted access.
            if let Some(error) = call_and_get_error(node, &reset)? {
                let name = name.escape_ascii();
                return Err(format!(
                    "the keys are restored, but user {name} is not: {error}"
                ));
            }
            let reason = "rules of a user, who is disabled instead";
            omissions.add(reason, || format!("{}: {error}", name.escape_ascii()));
        }
    }
    match users.len() {
        0 if target.password.is_some() => outln!("the backup has no users"),
        0 => outln!("the backup has no users: the default user needs no password"),
        count => outln!("{count} users restored"),
    }
    Ok(())
}

fn setting_has_value(
    node: &mut Pipeline,
    name: &[u8],
    value: &[u8],
    default: &str,
) -> Result<bool, String> {
    Ok(match node.call(&[b"CONFIG", &b"GET"[..], name])? {
        Reply::Error(_) => false,
        // A server that does not know the setting behaves as if it had the default value.
        pair => pair.items().get(1).map_or(default.as_bytes(), Reply::bytes) == value,
    })
}

/// Runs a command, and returns its error reply if it has one.
fn call_and_get_error(node: &mut Pipeline, command: &[&[u8]]) -> Result<Option<String>, String> {
    Ok(node.call(command)?.into_result().err())
}
