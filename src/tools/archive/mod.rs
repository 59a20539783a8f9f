//! The tools that read the archive: `quorate log`, and `quorate restore` with a position.

mod commands;
pub mod log;
mod ranges;
pub mod restore;
mod time;

use crate::base::clock;
use crate::storage::archive::{GroupFolder, Inventory};
use crate::storage::backup_store::Location;
use crate::tools::arguments::Arguments;

const TIME_HELP: &str = "\
A TIME needs a zone: 2027-01-05T14:03:00Z, '2027-01-05 15:03 +01:00', 'yesterday 14:03 UTC', '2027-01-05 15:03 local'.
'10 minutes ago' and Unix seconds or milliseconds work too.";

/// Lists the groups of every cluster at `path`; there is at least one.
fn read_archive(path: &str) -> Result<Vec<Inventory>, String> {
    match &GroupFolder::find_all(&Location::parse(path)?)?[..] {
        [] => Err(format!(
            "{path}: no archive found; name the archive-dir, or a cluster's folder in it"
        )),
        folders => folders.iter().map(Inventory::read).collect(),
    }
}

fn read_one_cluster(path: &str) -> Result<Vec<Inventory>, String> {
    let groups = read_archive(path)?;
    let describe = |cluster: &[Inventory]| {
        let last_ms = cluster
            .iter()
            .flat_map(Inventory::ranges)
            .map(|range| range.until_ms)
            .max();
        let end = last_ms.map_or(String::new(), |ms| {
            format!("  (until {})", clock::format_rfc3339(ms))
        });
        format!("\n  {}{end}", cluster[0].folder.cluster_path())
    };
    match by_cluster(&groups).count() {
        1 => Ok(groups),
        _ => Err(format!(
            "{path} holds several clusters; name one:{}",
            String::from_iter(by_cluster(&groups).map(describe))
        )),
    }
}

fn by_cluster(groups: &[Inventory]) -> impl Iterator<Item = &[Inventory]> {
    groups.chunk_by(|one, next| one.folder.cluster_id == next.folder.cluster_id)
}

fn time_option(arguments: &Arguments, name: &str) -> Result<Option<u64>, String> {
    let parse = |text| {
        time::parse(text, clock::now_ms())
            .map_err(|reason| format!("{name} '{text}': {reason}\n{TIME_HELP}"))
    };
    arguments.value(name).map(parse).transpose()
}

/// The value of `--group`, which must be one of `groups`.
fn group_option(arguments: &Arguments, groups: &[Inventory]) -> Result<Option<u16>, String> {
    let find = |wanted| {
        let mut ids = groups.iter().map(|one| one.folder.group);
        ids.find(|id| u64::from(*id) == wanted)
            .ok_or(format!("the archive has no group {wanted}"))
    };
    arguments.number("--group")?.map(find).transpose()
}
