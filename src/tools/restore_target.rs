//! Restores a backup into a running cluster, in an order that is safe to interrupt:
//!
//! 1. Create [`RESTORE_USER`] and log in, so that the backup's users cannot lock the tool out.
//! 2. `RAFT RESTORE BEGIN`. From here on, every group answers other clients with `-LOADING`.
//! 3. Apply the users, load the keys and functions, and apply the settings, which could have hindered the load.
//! 4. `RAFT RESTORE END`, and delete the user.

use std::time::{Duration, Instant};

use crate::base::limits::DATABASES;
use crate::catalog::{Catalog, RESTORE_USER, UNFINISHED_RESTORE, is_former_default};
use crate::net::resp_client::{Endpoint, Reply};
use crate::storage::backup_store::{BackupMetadata, ORIGIN_FIELD};

use super::arguments::Arguments;
use super::filter::Filter;
use super::import::{Source, TIMEOUT};
use super::loader::Loader;
use super::outcome::Omissions;
use super::output::{errln, outln};
use super::pipeline::Pipeline;

/// How often the tool checks whether a change has reached every group.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const DELETE_USER: [&str; 3] = ["ACL", "DELUSER", RESTORE_USER];

/// Its reply is not that of a node that has missed the end of a restore.
const CURRENT_SIZE: [&str; 4] = ["WITH", "CONSISTENCY", "LINEARIZABLE", "DBSIZE"];

/// # Errors
/// The cluster has keys that are not those of an unfinished restore, or the restore is interrupted.
pub fn load(
    arguments: &Arguments,
    endpoint: &Endpoint,
    mut source: Source,
    filter: Filter,
) -> Result<Omissions, String> {
    let mut operator = Pipeline::connect(endpoint, TIMEOUT)?;
    if let Err(reason) = check_empty(&mut operator)
        && !reason.ends_with(UNFINISHED_RESTORE)
    {
        return Err(format!("{endpoint}: {reason}"));
    }
    let mut target = Target::log_in(operator, endpoint)?;
    let is_marked = match target.begin() {
        Ok(is_marked) => is_marked,
        Err(reason) => {
            target.log_out();
            return Err(format!("{endpoint}: {reason}"));
        }
    };
    let fields = source.aux_fields();
    let mut metadata = BackupMetadata::from_fields(fields);
    // Releases whose backups have no origin saved these values whether or not they were chosen.
    if !fields
        .iter()
        .any(|(name, _)| name == ORIGIN_FIELD.as_bytes())
    {
        let settings = &mut metadata.settings;
        settings.retain(|(name, value)| {
            !is_former_default(
                &String::from_utf8_lossy(name),
                &String::from_utf8_lossy(value),
            )
        });
    }
    let fill = || {
        let mut pipeline = Pipeline::connect(&target.endpoint, TIMEOUT)?;
        apply_users(&metadata, &mut target.pipeline, &mut pipeline.omissions)?;
        let mut omissions = source.load(arguments, Loader::new(pipeline, filter)?, None)?;
        // The server may have closed the connections that were idle meanwhile.
        target.pipeline = Pipeline::connect(&target.endpoint, TIMEOUT)?;
        apply_settings(&metadata, &mut target.pipeline, &mut omissions)?;
        if is_marked {
            target.end()?;
        }
        Ok(omissions)
    };
    let omissions = fill().map_err(|reason: String| match is_marked {
        true if !arguments.has("--to") => reason,
        true => format!(
            "{reason}\nthe cluster serves no keys until you repeat the restore, or give it up with --abort. It may \
             have the backup's users already"
        ),
        false => format!("{reason}, after FLUSHALL in every group"),
    })?;
    target.log_out();
    match metadata.users.len() {
        0 if endpoint.password.is_some() => outln!("the backup has no users"),
        0 => outln!("the backup has no users: the default user needs no password"),
        count => outln!("{count} users restored"),
    }
    Ok(omissions)
}

/// Deletes the keys of an unfinished restore, and lets the cluster serve again.
///
/// # Errors
/// No restore is unfinished, or the cluster fails.
pub fn abort(endpoint: &Endpoint) -> Result<(), String> {
    let nothing_to_do = || format!("{endpoint} has no unfinished restore; nothing was deleted");
    let mut operator = Pipeline::connect(endpoint, TIMEOUT)?;
    if !reports_restore(&operator.call(&["DBSIZE"])?)? {
        return Err(nothing_to_do());
    }
    let mut target = Target::log_in(operator, endpoint)?;
    if !is_restoring(&mut target.pipeline)? {
        target.log_out();
        return Err(nothing_to_do());
    }
    target.delete_keys()?;
    target.end()?;
    target.log_out();
    outln!(
        "the restore is given up, and the cluster has no keys. Users, settings and functions stay as they are"
    );
    Ok(())
}

/// The cluster that is being restored.
struct Target {
    /// With the credentials that the tool was given.
    operator: Pipeline,
    /// With those of [`RESTORE_USER`], as is `pipeline`.
    endpoint: Endpoint,
    pipeline: Pipeline,
}

impl Target {
    fn log_in(mut operator: Pipeline, endpoint: &Endpoint) -> Result<Target, String> {
        let password = format!("{:032x}", rand::random::<u128>());
        let rule = format!(">{password}");
        let create = ["ACL", "SETUSER", RESTORE_USER, "on", &rule, "~*", "+@all"];
        // The deletion disconnects an earlier restore that still runs.
        for command in [&DELETE_USER[..], &create] {
            let reply = operator.call(command)?.into_result();
            reply.map_err(|error| {
                format!("{endpoint}: cannot create the user {RESTORE_USER}: {error}")
            })?;
        }
        let endpoint = Endpoint {
            user: Some(RESTORE_USER.into()),
            password: Some(password),
            ..endpoint.clone()
        };
        let started = Instant::now();
        let pipeline = loop {
            match Pipeline::connect(&endpoint, TIMEOUT) {
                // A group has yet to learn of the user.
                Err(reason) if reason.contains("WRONGPASS") && started.elapsed() < TIMEOUT => {
                    std::thread::sleep(POLL_INTERVAL);
                }
                connected => break connected?,
            }
        };
        Ok(Target {
            operator,
            endpoint,
            pipeline,
        })
    }

    /// A user that stays does no harm, since nobody knows its password.
    fn log_out(mut self) {
        // The user's own connection can do it too, but may be closed before all groups have the change.
        if !matches!(self.operator.call(&DELETE_USER), Ok(Reply::Int(_))) {
            let _ = self.pipeline.call(&DELETE_USER);
        }
    }

    /// Leaves the cluster empty. Returns whether it is marked as being restored, which an older one cannot be.
    fn begin(&mut self) -> Result<bool, String> {
        let is_repeated = is_restoring(&mut self.pipeline)?;
        if !is_repeated {
            check_empty(&mut self.pipeline)?;
        }
        match self.pipeline.call(&["RAFT", "RESTORE", "BEGIN"])? {
            Reply::Error(error)
                if error.starts_with("ERR unknown")
                    || error.contains("requires cluster version") =>
            {
                errln!(
                    "the target serves its keys before all are restored, and starts no new generation of its change \
                     feed and ETags: {error}"
                );
                return Ok(false);
            }
            reply => reply.into_result()?,
        };
        self.await_all_groups(true)?;
        // A change of the users is answered once every node has it or holds its clients back. From then on, no node that
        // lags can admit a write. The user has had `+@all`, so this is always a change.
        let barrier = ["ACL", "SETUSER", RESTORE_USER, "-debug"];
        self.pipeline.call(&barrier)?.into_result()?;
        if is_repeated {
            errln!("an earlier restore did not end: starting over");
            self.delete_keys()?;
        }
        Ok(true)
    }

    fn end(&mut self) -> Result<(), String> {
        let ended = self.pipeline.call(&["RAFT", "RESTORE", "END"])?;
        ended.into_result()?;
        self.await_all_groups(false)
    }

    fn await_all_groups(&mut self, is_restoring: bool) -> Result<(), String> {
        let started = Instant::now();
        loop {
            let replies = self.pipeline.call_every_group(&CURRENT_SIZE)?;
            let agrees = |reply: &Reply| reports_restore(reply) == Ok(is_restoring);
            if replies.iter().all(agrees) {
                return Ok(());
            }
            if started.elapsed() > TIMEOUT {
                return Err("a group does not follow group 0; see quorate status".into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn delete_keys(&mut self) -> Result<(), String> {
        for reply in self.pipeline.call_every_group(&["FLUSHALL"])? {
            reply.into_result()?;
        }
        self.pipeline.check_group_slots()
    }
}

fn reports_restore(size: &Reply) -> Result<bool, String> {
    match size {
        Reply::Error(error) if error.ends_with(UNFINISHED_RESTORE) => Ok(true),
        // Redis lacks `WITH`.
        Reply::Error(error) if !error.starts_with("ERR unknown") => Err(error.clone()),
        _ => Ok(false),
    }
}

/// Asks the first group, which decides. A node that lags refuses any user but [`RESTORE_USER`] without asking.
fn is_restoring(pipeline: &mut Pipeline) -> Result<bool, String> {
    reports_restore(&pipeline.call(&CURRENT_SIZE)?)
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
    pipeline.select(0)?;
    pipeline.check_group_slots()
}

fn apply_users(
    metadata: &BackupMetadata,
    node: &mut Pipeline,
    omissions: &mut Omissions,
) -> Result<(), String> {
    let users = metadata.users.iter();
    for (name, rules) in users.filter(|(name, _)| name != RESTORE_USER.as_bytes()) {
        let reset = [&b"ACL"[..], b"SETUSER", name, b"reset"];
        let rules = rules.split(|byte| *byte == b' ');
        let command: Vec<&[u8]> = reset.into_iter().chain(rules).collect();
        if let Some(error) = call_and_get_error(node, &command)? {
            // The rules were rejected, so disable the user. Otherwise the default user would keep a new node's
            // unrestricted access.
            if let Some(error) = call_and_get_error(node, &reset)? {
                let name = name.escape_ascii();
                return Err(format!("user {name} cannot be restored: {error}"));
            }
            let reason = "rules of a user, who is disabled instead";
            omissions.add(reason, || format!("{}: {error}", name.escape_ascii()));
        }
    }
    Ok(())
}

fn apply_settings(
    metadata: &BackupMetadata,
    node: &mut Pipeline,
    omissions: &mut Omissions,
) -> Result<(), String> {
    let defaults = Catalog::default();
    for (name, value) in &metadata.settings {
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
