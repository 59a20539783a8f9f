//! The `standalone` file in a data directory. It exists while the data is that of a node that started alone, or was
//! restored, and has never had another member. Its content is a [`Standalone`] as text. Every call blocks.

use std::fs;
use std::io;
use std::path::Path;

use crate::storage::log::directory::{remove, replace_file, sync};

pub const FILE_NAME: &str = "standalone";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standalone {
    /// Whether the node has taken a write is not known.
    Unexamined,
    Written,
    /// It has not, and its files are being deleted so that it can join a cluster.
    Discarding,
    /// It has refused to serve, because the peer at this address was in another cluster.
    Refused(String),
}

impl Standalone {
    pub fn read(directory: &Path) -> Option<Standalone> {
        let text = fs::read_to_string(directory.join(FILE_NAME)).ok()?;
        Some(match (text.trim(), text.trim().strip_prefix("refused ")) {
            ("unexamined", _) => Standalone::Unexamined,
            ("discarding", _) => Standalone::Discarding,
            (_, Some(peer)) => Standalone::Refused(peer.into()),
            _ => Standalone::Written,
        })
    }

    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let text = match self {
            Standalone::Unexamined => "unexamined\n",
            Standalone::Written => "written\n",
            Standalone::Discarding => "discarding\n",
            Standalone::Refused(peer) => &format!("refused {peer}\n"),
        };
        replace_file(directory, FILE_NAME, text.as_bytes())
    }

    pub fn remove(directory: &Path) -> io::Result<()> {
        remove(&directory.join(FILE_NAME)).and_then(|()| sync(directory))
    }
}
