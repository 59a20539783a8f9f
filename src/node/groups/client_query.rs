//! What one node asks another about its clients; see `clients`.
//!
//! | kind (u8) | query | then |
//! |---|---|---|
//! | 0, 1 | list, kill | the words of the command, each after its length (u32) |
//! | 2 | unblock | a `CLIENT ID` (u64), and whether with an error |
//! | 3 | find | a `CLIENT ID` (u64) |
//! | 4 | catch up with the log | |
//! | 5 | wait for the writes in flight | |
//! | 6 | stop pipelining for the first split | |
//! | 7, 8 | lock, unlock revocations | a token (u64) |
//! | 9 | hold scripts | a token (u64), and the users' names, each after its length (u32) |
//!
//! An answer has a count (u64), whether a client was found, if so its `CLIENT ID`, its core and its id there (u64
//! each), and then lines of `CLIENT LIST`.

use std::sync::Arc;

use bytes::BufMut;

use crate::base::payload::Payload;
use crate::client::{ClientFilter, LockToken, ScriptHold};
use crate::command::session::Redirect;
use crate::features::tracking::PeerInvalidation;
use crate::net::resp::OwnedArgs;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeQuery {
    List(Vec<Vec<u8>>),
    Kill(Vec<Vec<u8>>),
    Unblock { id: u64, with_error: bool },
    Find(u64),
    CatchUp,
    Drain,
    StopPipelining,
    LockRevocations(LockToken),
    HoldScripts(ScriptHold),
    UnlockRevocations(LockToken),
}

/// What the Raft core asks all cores of its node.
#[derive(Debug, Clone)]
pub enum CoreQuery {
    List(ClientFilter),
    Kill(ClientFilter),
    Unblock {
        id: u64,
        with_error: bool,
    },
    Find(u64),
    /// Apply the entries that were delivered, and adopt the resulting catalog.
    AdoptCatalog,
    /// Wait for the writes in flight.
    Drain,
    StopPipelining,
    LockRevocations(LockToken),
    HoldScripts(ScriptHold),
    UnlockRevocations(LockToken),
    Invalidate(Arc<[PeerInvalidation]>),
}

/// The answer of one core, or the merged answers of several cores or nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NodeAnswer {
    /// The clients that were killed or unblocked.
    pub count: u64,
    pub found: Option<Redirect>,
    pub lines: String,
    /// The invalidations whose targets have closed. They do not leave the node with the answer.
    pub undelivered: Vec<PeerInvalidation>,
}

impl NodeQuery {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            NodeQuery::List(words) | NodeQuery::Kill(words) => {
                out.put_u8(matches!(self, NodeQuery::Kill(_)).into());
                encode_words(words, out);
            }
            NodeQuery::Unblock { id, with_error } => {
                out.put_u8(2);
                out.put_u64_le(*id);
                out.put_u8((*with_error).into());
            }
            NodeQuery::Find(id) => {
                out.put_u8(3);
                out.put_u64_le(*id);
            }
            NodeQuery::CatchUp => out.put_u8(4),
            NodeQuery::Drain => out.put_u8(5),
            NodeQuery::StopPipelining => out.put_u8(6),
            NodeQuery::LockRevocations(token) | NodeQuery::UnlockRevocations(token) => {
                out.put_u8(7 + u8::from(matches!(self, NodeQuery::UnlockRevocations(_))));
                out.put_u64_le(*token);
            }
            NodeQuery::HoldScripts(hold) => {
                out.put_u8(9);
                out.put_u64_le(hold.token);
                encode_words(&hold.users, out);
            }
        }
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<NodeQuery> {
        // A word that is dropped would widen the filter.
        let words = |bytes| decode_words(bytes).filter(|words| words.len() >= 2);
        Some(match bytes.read_u8()? {
            0 => NodeQuery::List(words(bytes)?),
            1 => NodeQuery::Kill(words(bytes)?),
            2 => NodeQuery::Unblock {
                id: bytes.read_u64()?,
                with_error: bytes.read_bool()?,
            },
            3 => NodeQuery::Find(bytes.read_u64()?),
            4 => NodeQuery::CatchUp,
            5 => NodeQuery::Drain,
            6 => NodeQuery::StopPipelining,
            7 => NodeQuery::LockRevocations(bytes.read_u64()?),
            8 => NodeQuery::UnlockRevocations(bytes.read_u64()?),
            9 => NodeQuery::HoldScripts(ScriptHold {
                token: bytes.read_u64()?,
                users: decode_words(bytes)?,
            }),
            _ => return None,
        })
    }

    /// `None` if the filter is invalid.
    pub(super) fn for_cores(&self) -> Option<CoreQuery> {
        // The sender is not a client of this node, so `SKIPME` skips none.
        let filter = |words| ClientFilter::parse(OwnedArgs::new(words).args(), u64::MAX).ok();
        Some(match self {
            NodeQuery::List(words) => CoreQuery::List(filter(words)?),
            NodeQuery::Kill(words) => CoreQuery::Kill(filter(words)?),
            &NodeQuery::Unblock { id, with_error } => CoreQuery::Unblock { id, with_error },
            NodeQuery::Find(id) => CoreQuery::Find(*id),
            NodeQuery::CatchUp => CoreQuery::AdoptCatalog,
            NodeQuery::Drain => CoreQuery::Drain,
            NodeQuery::StopPipelining => CoreQuery::StopPipelining,
            NodeQuery::LockRevocations(token) => CoreQuery::LockRevocations(*token),
            NodeQuery::HoldScripts(hold) => CoreQuery::HoldScripts(hold.clone()),
            NodeQuery::UnlockRevocations(token) => CoreQuery::UnlockRevocations(*token),
        })
    }
}

fn encode_words(words: &[Vec<u8>], out: &mut Vec<u8>) {
    for word in words {
        out.put_u32_le(word.len() as u32);
        out.put_slice(word);
    }
}

fn decode_words(mut bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    while !bytes.is_empty() {
        words.push(bytes.read_field()?.to_vec());
    }
    Some(words)
}

pub(super) fn encode_target(target: Redirect, out: &mut impl BufMut) {
    out.put_u64_le(target.session_id);
    out.put_u64_le(target.core as u64);
    out.put_u64_le(target.client);
}

pub(super) fn decode_target(bytes: &mut &[u8]) -> Option<Redirect> {
    Some(Redirect {
        session_id: bytes.read_u64()?,
        core: bytes.read_u64()? as usize,
        client: bytes.read_u64()?,
        route: None,
    })
}

impl NodeAnswer {
    pub fn merge(&mut self, other: NodeAnswer) {
        self.count += other.count;
        self.found = self.found.or(other.found);
        self.lines.push_str(&other.lines);
        self.undelivered.extend(other.undelivered);
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = self.count.to_le_bytes().to_vec();
        out.put_u8(self.found.is_some().into());
        if let Some(target) = self.found {
            encode_target(target, &mut out);
        }
        out.put_slice(self.lines.as_bytes());
        out
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<NodeAnswer> {
        Some(NodeAnswer {
            count: bytes.read_u64()?,
            found: match bytes.read_bool()? {
                true => Some(decode_target(&mut bytes)?),
                false => None,
            },
            lines: str::from_utf8(bytes).ok()?.into(),
            undelivered: Vec::new(),
        })
    }
}
