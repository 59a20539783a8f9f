//! `quorate backup`: writes a snapshot with users and settings to a folder or bucket, and prunes old backups.

use clap::Command;

use crate::backup_store::{Location, Metadata};
use crate::catalog::{Catalog, version_of_setting};
use crate::rdb::AUX_VERSION;
use crate::resp_client::Info;

use super::arguments::Arguments;
use super::export::copy;
use super::options::{option, with_server, word};
use super::outcome::{Failure, Omissions};
use super::output::outln;
use super::snapshot::Source;
use super::{Run, Tool};

pub const TOOL: Tool = Tool {
    name: "backup",
    summary: "Write a backup to a folder or bucket, and prune old ones",
    details: "\
Writes quorate-DATE.rdb into the folder: keys, functions, users with their password hashes, and cluster-wide
settings. Only its owner may read the file. `quorate verify` checks it, `quorate restore` creates a data
directory from it, and Redis loads it too. The user needs +sync +replconf +info +acl|list +config|get.

Of a partitioned cluster, each group's file goes into the subfolder slots-FIRST-LAST. That also needs
+cluster|slots.

For scheduled backups, set backup-dir on a node.",
    define,
    run: Run::Parsed(run),
};

/// The first major version of Redis with users.
const ACL_SINCE: u32 = 6;

fn define(command: Command) -> Command {
    let folder = "A folder, or s3://bucket/folder, configured by the standard AWS variables\n\
                  (AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL, AWS_CA_BUNDLE, HTTPS_PROXY, ..)";
    let keep = "Remove older backups, so that N remain of each group; not after one that ends with status 3";
    with_server(command.args([
        word("FOLDER", folder),
        option("--from", "SERVER", "The server to back up").required(true),
        option("--keep", "N", keep),
    ]))
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let from = arguments.required("--from")?;
    let keep = arguments.number("--keep")?;
    if keep == Some(0) {
        return Err("--keep must be at least 1".into());
    }
    let location = Location::at(&arguments.words[0])?;
    let mut omissions = Omissions::default();
    let mut written = Vec::new();
    for mut source in Source::connect_all(&arguments.endpoint(from)?, &mut omissions)? {
        let location = location.of_group(source.group.slots);
        let name = write(&mut source, &location, &mut omissions);
        written.push((location, name.map_err(|why| source.group.explain(why))?));
    }
    // An incomplete backup displaces no older one, unless the user accepts it.
    omissions.conclude(arguments)?;
    if let Some(keep) = keep {
        for (location, name) in written {
            location.keep(keep as usize, &name)?;
        }
    }
    Ok(())
}

/// Writes the backup of one group, and returns its name.
fn write(
    source: &mut Source,
    location: &Location,
    omissions: &mut Omissions,
) -> Result<String, String> {
    let metadata = metadata(source, omissions)?;
    let (name, mut target) = location.begin_backup()?;
    let path = location.path(&name);
    let named = |why: String| format!("{}: {why}", path.display());
    if source.sync(source.may_need_valkey_dialect())? >= AUX_VERSION {
        target = metadata.annotate(target);
    }
    let copied = copy(source, target, omissions).map_err(named)?;
    let users = metadata.users.len();
    outln!("{}: {} keys, {users} users", path.display(), copied.keys);
    Ok(name)
}

/// Asks for the users and the cluster-wide settings. A refusal is an omission.
fn metadata(source: &mut Source, omissions: &mut Omissions) -> Result<Metadata, String> {
    let mut metadata = Metadata::default();
    match source.link.call(&["ACL", "LIST"])?.ok() {
        Ok(lines) => {
            for line in lines.items() {
                metadata.add_listed_user(line.bytes());
            }
        }
        Err(_)
            if source
                .major_version()
                .is_some_and(|major| major < ACL_SINCE) => {}
        Err(why) => omissions.add("list of users", || why),
    }
    match source.link.call(&["CONFIG", "GET", "*"])?.ok() {
        Ok(pairs) => {
            // After a rollback, the older release would report newer settings as left out.
            let info = Info::of(&source.link.call(&["INFO", "raft"])?);
            let version = info
                .text("raft_cluster_version")
                .parse()
                .unwrap_or(u16::MAX);
            let defaults = Catalog::default();
            let known = defaults.settings();
            for (name, _) in known.filter(|(name, _)| version_of_setting(name) <= version) {
                let mut pairs = pairs.items().chunks_exact(2);
                if let Some(pair) = pairs.find(|pair| pair[0].bytes() == name.as_bytes()) {
                    let value = pair[1].bytes().to_vec();
                    metadata.settings.push((name.into(), value));
                }
            }
        }
        Err(why) => omissions.add("list of cluster-wide settings", || why),
    }
    Ok(metadata)
}
