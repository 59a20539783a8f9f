//! `quorate verify`: whether a backup, or any RDB file or AOF, is whole.

use std::collections::BTreeMap;
use std::path::Path;

use crate::rdb::{Item, read_value};
use crate::value::EncodingLimits;

use super::arguments::Arguments;
use super::pieces::{Piece, each_piece, files};
use super::status::Failure;

const USAGE: &str = "\
usage: quorate verify FILE

Reads a backup, an RDB file, an AOF or the folder appendonlydir to its end: checksums, and every value.";

pub fn run(args: &[String]) -> Result<(), Failure> {
    let arguments = Arguments::read(args, 1, &[], &[], USAGE)?;
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for file in files(Path::new(&arguments.words[0]))? {
        let limits = EncodingLimits::default();
        let length = each_piece(&file, |piece, at| {
            let what = match piece {
                Piece::Item(Item::Entry(entry), dialect) => {
                    let value = read_value(entry.content, dialect, &limits);
                    let Some(value) = value else {
                        let key = entry.key[..entry.key.len().min(64)].escape_ascii();
                        return Err(format!(
                            "damaged at byte {at}: the value of '{key}' makes no sense"
                        ));
                    };
                    if entry.continues {
                        return Ok(());
                    }
                    value.type_name()
                }
                Piece::Item(Item::LeftOut(left_out), _) => left_out.what,
                Piece::Item(Item::Library(_), _) => "library of functions",
                Piece::Item(..) => return Ok(()),
                Piece::Command(_) => "command",
                Piece::Cut(bytes) => {
                    return Err(format!("cut: {bytes} bytes of a command at its end"));
                }
            };
            match counts.get_mut(what) {
                Some(count) => *count += 1,
                None => drop(counts.insert(what.to_string(), 1)),
            }
            Ok(())
        })?;
        println!("{}: {length} bytes, whole", file.display());
    }
    for (what, count) in counts {
        println!("  {count} x {what}");
    }
    Ok(())
}
