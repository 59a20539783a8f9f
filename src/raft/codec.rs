//! Serializes Raft votes and memberships. Integers are little-endian.
//!
//! ```text
//! vote               version u8 (2) | term u64 | node id u64 | committed u8
//! membership         version u8 (2) | config count u16 | configs | node count u16 | nodes
//! config             voter count u16 | voter ids, u64 each
//! node               id u64 | address length u16 | address | zone length u16 | zone | kind
//! kind               0                           a node that stores data
//!                    1                           a witness
//!                    2 | group u16               a learner leaving for `group` in a split (since cluster version 2)
//!                    3 | group u16 | epoch u32   as 2, but the split can be aborted (since cluster version 3)
//! stored membership  version u8 (2) | has position u8 | term u64 | leader id u64 | index u64 | membership
//! ```
//!
//! A membership has one config (set of voters), or two in a joint configuration. A node in no config is a learner. A
//! witness is a voter that stores no data. In a split, some learners leave to form a new Raft group (see `lineage.rs`).
//! A stored membership includes its log position, which is valid only if `has position` is 1.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::{BufMut, Bytes, BytesMut};

use super::lineage::{EPOCH_MAX, SplitTarget};
use super::types::{LeaderId, Membership, Node, StoredMembership, Vote};
use crate::storage::log::Position;

const VERSION: u8 = 2;

/// Values of the `kind` byte for a node that leaves for a new Raft group in a split.
const KIND_LEAVING: u8 = 2;
const KIND_LEAVING_WITH_EPOCH: u8 = 3;

pub(super) fn encode_vote(vote: &Vote) -> Bytes {
    let mut out = BytesMut::with_capacity(18);
    out.put_u8(VERSION);
    out.put_u64_le(vote.leader_id.term);
    out.put_u64_le(vote.leader_id.node_id);
    out.put_u8(vote.committed.into());
    out.freeze()
}

/// # Errors
/// `InvalidData` if the bytes are not a vote.
pub(super) fn decode_vote(bytes: &[u8]) -> io::Result<Vote> {
    let mut fields = FieldReader::versioned(bytes, "vote")?;
    let leader_id = LeaderId {
        term: fields.u64()?,
        node_id: fields.u64()?,
    };
    let committed = fields.u8()? != 0;
    fields.expect_end()?;
    Ok(Vote {
        leader_id,
        committed,
    })
}

pub(super) fn encode_membership(membership: &Membership) -> Bytes {
    let mut out = BytesMut::new();
    put_membership(&mut out, membership);
    out.freeze()
}

fn put_membership(out: &mut BytesMut, membership: &Membership) {
    out.put_u8(VERSION);
    let configs = membership.get_joint_config();
    out.put_u16_le(configs.len() as u16);
    for config in configs {
        out.put_u16_le(config.len() as u16);
        config.iter().for_each(|id| out.put_u64_le(*id));
    }
    out.put_u16_le(membership.nodes().count() as u16);
    for (id, node) in membership.nodes() {
        out.put_u64_le(*id);
        put_text(out, &node.addr);
        put_text(out, &node.zone);
        match node.split_target {
            None => out.put_u8(node.is_witness.into()),
            Some(SplitTarget { group, epoch }) => {
                out.put_u8(epoch.map_or(KIND_LEAVING, |_| KIND_LEAVING_WITH_EPOCH));
                out.put_u16_le(group);
                epoch.into_iter().for_each(|epoch| out.put_u32_le(epoch));
            }
        }
    }
}

/// Writes length-prefixed text. Text beyond `u16::MAX` bytes is truncated, so that the length cannot wrap.
fn put_text(out: &mut BytesMut, text: &str) {
    let text = &text.as_bytes()[..text.len().min(usize::from(u16::MAX))];
    out.put_u16_le(text.len() as u16);
    out.put_slice(text);
}

/// # Errors
/// `InvalidData` if the bytes are not a membership, or a voter is missing from its nodes.
pub(super) fn decode_membership(bytes: &[u8]) -> io::Result<Membership> {
    let mut fields = FieldReader::versioned(bytes, "membership")?;
    let mut configs = Vec::new();
    for _ in 0..fields.u16()? {
        let mut config = BTreeSet::new();
        for _ in 0..fields.u16()? {
            config.insert(fields.u64()?);
        }
        configs.push(config);
    }
    let mut nodes = BTreeMap::new();
    for _ in 0..fields.u16()? {
        let id = fields.u64()?;
        let (addr, zone) = (fields.text()?, fields.text()?);
        let (is_witness, split_target) = match fields.u8()? {
            kind @ (0 | 1) => (kind == 1, None),
            kind @ (KIND_LEAVING | KIND_LEAVING_WITH_EPOCH) => {
                let group = fields.u16()?;
                let epoch = (kind == KIND_LEAVING_WITH_EPOCH)
                    .then(|| fields.u32())
                    .transpose()?;
                if epoch > Some(EPOCH_MAX) {
                    return Err(fields.invalid_data_error());
                }
                (false, Some(SplitTarget { group, epoch }))
            }
            _ => return Err(fields.invalid_data_error()),
        };
        let node = Node {
            addr: addr.into(),
            zone: zone.into(),
            is_witness,
            split_target,
        };
        nodes.insert(id, node);
    }
    fields.expect_end()?;
    if configs.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, nodes).map_err(|_| fields.invalid_data_error())
}

pub(super) fn encode_stored_membership(stored: &StoredMembership) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    out.put_u8(stored.log_id().is_some().into());
    let position = stored.log_id().map(Position::from).unwrap_or_default();
    out.put_u64_le(position.term);
    out.put_u64_le(position.leader);
    out.put_u64_le(position.index);
    put_membership(&mut out, stored.membership());
    out.freeze()
}

/// Empty input decodes to the empty membership of an uninitialized group.
///
/// # Errors
/// `InvalidData` if the bytes are not a stored membership.
pub(super) fn decode_stored_membership(bytes: &[u8]) -> io::Result<StoredMembership> {
    if bytes.is_empty() {
        return Ok(StoredMembership::default());
    }
    let mut fields = FieldReader::versioned(bytes, "stored membership")?;
    let known = fields.u8()? != 0;
    let position = Position {
        term: fields.u64()?,
        leader: fields.u64()?,
        index: fields.u64()?,
    };
    let membership = decode_membership(fields.bytes)?;
    Ok(StoredMembership::new(
        known.then(|| position.into()),
        membership,
    ))
}

/// Reads fields off the front of bytes that came from a disk or a peer.
pub(super) struct FieldReader<'a> {
    bytes: &'a [u8],
    format_name: &'static str,
}

impl<'a> FieldReader<'a> {
    /// A reader for bytes without a version prefix.
    pub(super) fn new(bytes: &'a [u8], format_name: &'static str) -> Self {
        FieldReader { bytes, format_name }
    }

    fn versioned(bytes: &'a [u8], format_name: &'static str) -> io::Result<Self> {
        let mut fields = FieldReader { bytes, format_name };
        match fields.u8()? {
            VERSION => Ok(fields),
            _ => Err(fields.invalid_data_error()),
        }
    }

    pub(super) fn invalid_data_error(&self) -> io::Error {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("malformed {}", self.format_name),
        )
    }

    pub(super) fn take(&mut self, count: usize) -> io::Result<&'a [u8]> {
        let (front, rest) = self
            .bytes
            .split_at_checked(count)
            .ok_or_else(|| self.invalid_data_error())?;
        self.bytes = rest;
        Ok(front)
    }

    pub(super) fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let front = self.take(N)?;
        front.try_into().map_err(|_| self.invalid_data_error())
    }

    pub(super) fn u8(&mut self) -> io::Result<u8> {
        self.array().map(u8::from_le_bytes)
    }

    fn u16(&mut self) -> io::Result<u16> {
        self.array().map(u16::from_le_bytes)
    }

    fn text(&mut self) -> io::Result<String> {
        let length = self.u16()?;
        let text = self.take(usize::from(length))?.to_vec();
        String::from_utf8(text).map_err(|_| self.invalid_data_error())
    }

    pub(super) fn u32(&mut self) -> io::Result<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a boolean, which must be 0 or 1.
    pub(super) fn flag(&mut self) -> io::Result<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.invalid_data_error()),
        }
    }

    /// The unread bytes.
    pub(super) fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    pub(super) fn u64(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn expect_end(&self) -> io::Result<()> {
        if self.bytes.is_empty() {
            Ok(())
        } else {
            Err(self.invalid_data_error())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::LogId;

    fn membership() -> Membership {
        let configs = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4])];
        let node = |id| Node {
            addr: format!("host-{id}:7000").into(),
            zone: ["", "east"][id as usize % 2].to_string().into(),
            is_witness: id == 4,
            split_target: (id >= 5).then_some(SplitTarget {
                group: 8192,
                epoch: (id == 6).then_some(7),
            }),
        };
        let nodes: BTreeMap<u64, Node> = (1..=6).map(|id| (id, node(id))).collect();
        Membership::new(configs, nodes).expect("voters are nodes")
    }

    #[test]
    fn votes_and_memberships_round_trip() {
        let leader_id = LeaderId {
            term: u64::MAX,
            node_id: 3,
        };
        let vote = Vote {
            leader_id,
            committed: true,
        };
        assert_eq!(decode_vote(&encode_vote(&vote)).unwrap(), vote);

        assert_eq!(
            decode_membership(&encode_membership(&membership())).unwrap(),
            membership()
        );
        let empty = Membership::default();
        assert_eq!(
            decode_membership(&encode_membership(&empty)).unwrap(),
            empty
        );

        let stored = StoredMembership::new(Some(LogId::new(leader_id, 9)), membership());
        assert_eq!(
            decode_stored_membership(&encode_stored_membership(&stored)).unwrap(),
            stored
        );
        let none = StoredMembership::default();
        assert_eq!(
            decode_stored_membership(&encode_stored_membership(&none)).unwrap(),
            none
        );
        assert_eq!(decode_stored_membership(&[]).unwrap(), none);
    }

    #[test]
    fn truncated_input_and_unknown_versions_are_rejected() {
        let leader_id = LeaderId {
            term: 7,
            node_id: 3,
        };
        let vote = encode_vote(&Vote {
            leader_id,
            committed: false,
        });
        let stored = encode_stored_membership(&StoredMembership::new(None, membership()));
        let members = encode_membership(&membership());
        for cut in 0..vote.len() {
            assert!(decode_vote(&vote[..cut]).is_err(), "vote cut at {cut}");
        }
        for cut in 0..members.len() {
            assert!(
                decode_membership(&members[..cut]).is_err(),
                "membership cut at {cut}"
            );
        }
        for cut in 1..stored.len() {
            assert!(
                decode_stored_membership(&stored[..cut]).is_err(),
                "stored membership cut at {cut}"
            );
        }
        let mut newer = vote.to_vec();
        newer[0] = VERSION + 1;
        assert!(decode_vote(&newer).is_err());
        let mut longer = members.to_vec();
        longer.push(0);
        assert!(decode_membership(&longer).is_err());
    }
}
