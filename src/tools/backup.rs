//! `quorate backup`: writes a snapshot with users and settings to a folder or bucket, and prunes old backups.

use crate::backup_store::{Location, Metadata};
use crate::catalog::Catalog;
use crate::rdb::AUX_VERSION;

use super::arguments::Arguments;
use super::export::copy;
use super::snapshot::Source;
use super::status::{Failure, Omissions};

const USAGE: &str = "\
usage: quorate backup --from SERVER FOLDER

Writes quorate-DATE.rdb into the folder: keys, functions, users with their password hashes, and cluster-wide settings.
Only its owner may read the file. `quorate verify` checks it, `quorate restore` creates a data directory from it, and Redis
loads it too. The user needs +sync +replconf +info +acl|list +config|get.
FOLDER may be s3://bucket/folder, configured by the standard AWS variables (AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL,
AWS_CA_BUNDLE, HTTPS_PROXY, ..).
  --keep N         remove older backups, so that N remain; not after a backup that ends with status 3

For scheduled backups, set backup-dir on a node.";

/// The first major version of Redis with users.
const ACL_SINCE: u32 = 6;

pub fn run(args: &[String]) -> Result<(), Failure> {
    let arguments = Arguments::read(args, 1, &[], &["--from", "--keep"], USAGE)?;
    let Some(from) = arguments.value("--from") else {
        return Err(format!("--from is required\n\n{USAGE}").into());
    };
    let keep = arguments.number("--keep")?;
    if keep == Some(0) {
        return Err("--keep must be at least 1".into());
    }
    let location = Location::at(&arguments.words[0])?;
    let mut omissions = Omissions::default();
    let mut source = Source::connect(&arguments.endpoint(from)?, &mut omissions)?;
    let metadata = metadata(&mut source, &mut omissions)?;
    let (name, mut target) = location.begin_backup()?;
    let path = location.path(&name);
    let named = |why: String| format!("{}: {why}", path.display());
    if source.sync(source.may_need_valkey_dialect())? >= AUX_VERSION {
        target = metadata.annotate(target);
    }
    let copied = copy(&mut source, target, &mut omissions).map_err(named)?;
    let users = metadata.users.len();
    println!("{}: {} keys, {users} users", path.display(), copied.keys);
    // An incomplete backup displaces no older one, unless the user accepts it.
    omissions.conclude(&arguments)?;
    match keep {
        Some(keep) => Ok(location.keep(keep as usize, &name)?),
        None => Ok(()),
    }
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
            for (name, _) in Catalog::default().settings() {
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
