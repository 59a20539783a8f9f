//! `quorate backup`: an export into a folder or a bucket, of which the newest stay.

use crate::backup::{self, Access, Place};
use crate::clock;

use super::arguments::Arguments;
use super::export::copy;
use super::snapshot::Source;
use super::status::{Failure, Omissions};

const USAGE: &str = "\
usage: quorate backup --from HOST:PORT FOLDER

Writes quorate-DATE.rdb into the folder, with a checksum in it. `quorate verify` reads one to its end,
`quorate restore` makes a new directory of it, and Redis loads it as well. FOLDER may be s3://bucket/folder: the
environment says who asks there, as for AWS' own programs (AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL, ..).
  --keep N         removes older ones, so that N are there
  --user, --pass   who asks the node; also REDISCLI_AUTH in the environment
  --tls, --cacert  for a node that encrypts

A node makes backups by itself with the setting backup-dir.";

pub fn run(args: &[String]) -> Result<(), Failure> {
    let arguments = Arguments::read(args, 1, &[], &["--from", "--keep"], USAGE)?;
    let Some(from) = arguments.value("--from") else {
        return Err(format!("--from says whose data it is\n\n{USAGE}").into());
    };
    let keep = arguments.number("--keep")?;
    if keep == Some(0) {
        return Err("--keep 0 would keep not even this one".into());
    }
    let place = Place::at(&arguments.words[0])?;
    let name = backup::name(clock::now_ms() / 1000);
    let path = place.path(&name);
    let named = |why: String| format!("{}: {why}", path.display());
    let mut omissions = Omissions::default();
    let mut source = Source::connect(&arguments.place(from)?, &mut omissions)?;
    let target = place.create(&name, Access::Owner).map_err(named)?;
    source.sync(source.may_need_valkey_dialect())?;
    let copied = copy(&mut source, target, &mut omissions).map_err(named)?;
    println!("{}: {copied}", path.display());
    // An incomplete backup displaces no older one, unless the user accepts it.
    omissions.conclude(&arguments)?;
    match keep {
        Some(keep) => Ok(place.keep(keep as usize)?),
        None => Ok(()),
    }
}
