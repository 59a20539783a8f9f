//! Copies an RDB stream from a server and validates it on the way, so that only a complete file is kept.

use std::fmt;
use std::io::{self, Read};

use crate::rdb::{Damage, FileReader, Item};

use super::file::Target;

/// How an error of [`copy`] begins that is the target's, and not the server's.
pub const WRITE_FAILED: &str = "write failed";

/// What was written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Copied {
    pub keys: u64,
    pub bytes: u64,
}

impl fmt::Display for Copied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys, {} bytes", self.keys, self.bytes)
    }
}

/// Hands on what is read.
struct Passing<R> {
    from: R,
    target: Box<dyn Target>,
    /// Bytes that were read last. They may end behind the file.
    last: Vec<u8>,
    passed: u64,
    /// Why the target takes no more.
    refused: Option<io::Error>,
}

impl<R: Read> Passing<R> {
    fn pass(&mut self, count: usize) -> io::Result<()> {
        self.target.write_all(&self.last[..count])?;
        self.passed += count as u64;
        Ok(())
    }
}

impl<R: Read> Read for Passing<R> {
    /// Whoever asks for more has not seen the end: all that came before belongs to the file.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Err(error) = self.pass(self.last.len()) {
            self.refused = Some(error);
            return Err(io::ErrorKind::Other.into());
        }
        self.last.clear();
        let count = self.from.read(buffer)?;
        self.last.extend_from_slice(&buffer[..count]);
        Ok(count)
    }
}

/// Copies the file that `from` begins with. `each` gets every item, with the keys and bytes before it.
///
/// # Errors
/// Which of the two sides failed, and why.
pub fn copy(
    from: impl Read,
    target: Box<dyn Target>,
    each: &mut dyn FnMut(&Item<'_>, Copied),
) -> Result<Copied, String> {
    let damaged = |damage: Damage| format!("invalid snapshot from the server: {damage}");
    let passing = Passing {
        from,
        target,
        last: Vec::new(),
        passed: 0,
        refused: None,
    };
    let mut reader = FileReader::new(passing).map_err(damaged)?;
    let mut keys = 0;
    let end = loop {
        let bytes = reader.position();
        match reader.next_item() {
            Ok(Item::End) => break Ok(()),
            Ok(item) => {
                each(&item, Copied { keys, bytes });
                keys += u64::from(matches!(item, Item::Entry(entry) if !entry.continues));
            }
            Err(damage) => break Err(damage),
        }
    };
    let bytes = reader.position();
    let (_, mut passing) = reader.into_rest();
    if let Some(error) = passing.refused {
        return Err(format!("{WRITE_FAILED}: {error}"));
    }
    end.map_err(damaged)?;
    let last = (bytes - passing.passed) as usize;
    let finished = passing.pass(last).and_then(|()| passing.target.finish());
    finished.map_err(|error| format!("{WRITE_FAILED}: {error}"))?;
    Ok(Copied { keys, bytes })
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::super::Location;
    use crate::rdb::{FileWriter, Form};
    use crate::value::{Kind, Text};

    fn file() -> Vec<u8> {
        let mut writer = FileWriter::new(Form::Plain, false, &[]);
        let value = Text::value(b"value").into_value();
        writer.entry(0, b"key", 0, value.view());
        writer.finish()
    }

    #[test]
    fn only_what_is_whole_arrives() {
        let folder = tempfile::tempdir().unwrap();
        let location = Location::at(folder.path().to_str().unwrap()).unwrap();
        let whole = file();
        let write = |bytes: &[u8]| location.write("a.rdb", Cursor::new(bytes));
        let copied = write(&[&whole[..], b"what follows"].concat()).unwrap();
        assert_eq!((copied.keys, copied.bytes), (1, whole.len() as u64));
        let path = folder.path().join("a.rdb");
        assert_eq!(std::fs::read(&path).unwrap(), whole);

        let mut damaged = whole.clone();
        damaged[14] ^= 1;
        for bytes in [&whole[..whole.len() - 1], &damaged, b""] {
            write(bytes).unwrap_err();
            assert_eq!(std::fs::read(&path).unwrap(), whole);
        }
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
