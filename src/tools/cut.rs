//! Gets the snapshots of a partitioned cluster's groups from one instant: a *cut* (`psync/cut.rs`).

use std::time::Duration;

use crate::base::slot_set::SlotSet;
use crate::net::resp_client::{Endpoint, Reply, await_rdb_header, send_sync};
use crate::psync::REPLCONF_CUT_OPTION;
use crate::storage::backup_store::missing_slots;

use super::arguments::Arguments;
use super::outcome::{ALLOW_PARTIAL, Omissions};
use super::output::errln;
use super::snapshot::{Product, SnapshotSource, omit_group};

/// The server has repeated its own attempts before it reports a failure.
const ATTEMPTS_MAX: u32 = 3;

/// Long enough for the nodes to agree on a new leader, or on the owners of slots.
pub const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

/// The omission when the files of a backup are not from one cut.
pub const MIXED_CUTS_OMISSION: &str =
    "a common instant of the groups, so a transaction over several groups may be there in part";

/// The connections of [`connect`], each with the result of its `prepare`.
pub type Prepared<T> = (Vec<SnapshotSource>, Vec<T>, Omissions);

/// Like [`SnapshotSource::connect_all`], but starts the snapshots of several groups at one instant. `prepare` may use
/// each connection before that.
///
/// # Errors
/// A connection fails, or the groups find no common instant, unless `--allow-partial` accepts that.
pub fn connect<T>(
    seed: &Endpoint,
    arguments: &Arguments,
    prepare: impl Fn(&mut SnapshotSource, &mut Omissions) -> Result<T, String>,
) -> Result<Prepared<T>, String> {
    let connect_all = || -> Result<Prepared<T>, String> {
        let (mut sources, mut results, mut omissions) = Prepared::default();
        for mut source in SnapshotSource::connect_all(seed, arguments, &mut omissions)? {
            match prepare(&mut source, &mut omissions) {
                Ok(result) => {
                    sources.push(source);
                    results.push(result);
                }
                Err(reason) => omit_group(&source.group.slots, reason, arguments, &mut omissions)?,
            }
        }
        Ok((sources, results, omissions))
    };
    let mut attempts = 1..ATTEMPTS_MAX;
    let reason = loop {
        let mut prepared = connect_all()?;
        match start_snapshots(&mut prepared.0) {
            Ok(()) => return Ok(prepared),
            Err(reason) if attempts.next().is_none() => break reason,
            Err(reason) => errln!("{reason}: starting over"),
        }
        drop(prepared);
        std::thread::sleep(ATTEMPT_INTERVAL);
    };
    if !arguments.has(ALLOW_PARTIAL) {
        return Err(format!(
            "{reason}; {ALLOW_PARTIAL} reads the groups one after another"
        ));
    }
    let mut prepared = connect_all()?;
    prepared.2.add(MIXED_CUTS_OMISSION, || reason);
    Ok(prepared)
}

fn start_snapshots(sources: &mut [SnapshotSource]) -> Result<(), String> {
    // A group without a quorum cannot take part.
    let mut sources = Vec::from_iter(sources.iter_mut().filter(|source| !source.may_lag));
    // A single group needs a cut too: it may have locks for a group that has given all its slots away.
    if sources
        .iter()
        .all(|source| source.product != Product::Quorate)
    {
        return Ok(());
    }
    for source in &mut sources {
        if source.link.call(&["REPLCONF", REPLCONF_CUT_OPTION, "?"])? != Reply::Int(1) {
            if !source.group.slots.is_all() {
                errln!(
                    "warning: below cluster version 4, the groups are read one after another, not at one instant"
                );
            }
            return Ok(());
        }
    }
    let missing = |sources: &[&mut SnapshotSource]| {
        missing_slots(sources.iter().map(|source| &source.group.slots))
    };
    let (missing_before, token, count) = (missing(&sources), rand::random::<u64>(), sources.len());
    for (index, source) in sources.iter_mut().enumerate() {
        let coordinated_count = if index + 1 == count { count } else { 0 };
        join(source, &format!("{token}:{coordinated_count}"))
            .map_err(|reason| source.group.add_context(reason))?;
    }
    // Only the coordinator reports a failure at once.
    for source in sources.iter_mut().rev() {
        source.group.slots =
            await_snapshot(source).map_err(|reason| source.group.add_context(reason))?;
    }
    match missing(&sources) == missing_before {
        true => Ok(()),
        false => Err("slots have changed their owner".into()),
    }
}

/// Sends `SYNC`, and waits for the keepalive with which the node accepts it.
fn join(source: &mut SnapshotSource, ticket: &str) -> Result<(), String> {
    let link = &mut source.link;
    link.call(&["REPLCONF", REPLCONF_CUT_OPTION, ticket])?
        .into_result()?;
    let line = send_sync(&mut link.client)
        .and_then(|()| link.client.read_line().map_err(|error| error.to_string()));
    let accepted = line.and_then(|line| match &line[..] {
        [] => Ok(()),
        [b'-', text @ ..] | text => Err(String::from_utf8_lossy(text).into_owned()),
    });
    accepted.map_err(|reason| format!("{}: {reason}", link.endpoint))
}

/// Returns the group's slots in the cut.
fn await_snapshot(source: &mut SnapshotSource) -> Result<SlotSet, String> {
    await_rdb_header(&mut source.link.client)
        .map_err(|reason| format!("{}: {reason}", source.link.endpoint))?;
    source.has_started = true;
    source.peek_header().map(|(_, slots)| slots)
}
