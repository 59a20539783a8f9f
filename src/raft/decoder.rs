//! Interprets consecutive committed entries: joins the fragments of large payloads, and recognizes splits.

use std::io;

use bytes::Bytes;
use openraft::EntryPayload;

use crate::storage::log::Record;

use super::codec;
use super::lineage::SplitStep;
use super::types::{
    Entry, KIND_FIRST_FRAGMENT, KIND_MIDDLE_FRAGMENT, KIND_NORMAL, PayloadPart, StoredMembership,
    record_to_entry,
};

/// What a committed entry means for the state machine.
pub enum Committed {
    Payload(Bytes),
    /// A fragment other than the last.
    Fragment,
    /// A blank entry, or a stored membership.
    Internal(Option<Bytes>),
    Split(Bytes, SplitStep),
}

#[derive(Default)]
pub struct EntryDecoder {
    pub(super) membership: StoredMembership,
    /// The fragments collected so far. A checkpoint never ends inside a payload.
    fragments: Vec<Bytes>,
}

pub fn starts_payload(record: &Record) -> bool {
    matches!(record.kind, KIND_NORMAL | KIND_FIRST_FRAGMENT)
}

pub fn continues_in_next_record(record: &Record) -> bool {
    matches!(record.kind, KIND_FIRST_FRAGMENT | KIND_MIDDLE_FRAGMENT)
}

impl EntryDecoder {
    /// A decoder for the entries after a checkpoint with this stored membership.
    ///
    /// # Errors
    /// If the membership is malformed.
    pub fn after_checkpoint(membership: &[u8]) -> io::Result<EntryDecoder> {
        Ok(EntryDecoder {
            membership: codec::decode_stored_membership(membership)?,
            fragments: Vec::new(),
        })
    }

    /// # Errors
    /// If the record's kind is unknown, or its membership is malformed.
    pub fn decode_record(&mut self, record: Record) -> io::Result<Committed> {
        record_to_entry(record).map(|entry| self.decode(entry))
    }

    #[inline]
    pub(super) fn decode(&mut self, entry: Entry) -> Committed {
        let mut fragments = std::mem::take(&mut self.fragments);
        match entry.payload {
            EntryPayload::Normal(proposal) => match proposal.part {
                PayloadPart::Whole => Committed::Payload(proposal.payload),
                PayloadPart::First => {
                    self.fragments = vec![proposal.payload];
                    Committed::Fragment
                }
                PayloadPart::Middle => {
                    fragments.push(proposal.payload);
                    self.fragments = fragments;
                    Committed::Fragment
                }
                PayloadPart::Last => {
                    fragments.push(proposal.payload);
                    Committed::Payload(fragments.concat().into())
                }
                PayloadPart::IdOnly => Committed::Internal(None),
            },
            EntryPayload::Blank => Committed::Internal(None),
            EntryPayload::Membership(membership) => {
                let term = self.membership.log_id().map_or(0, |id| id.leader_id.term);
                let before = (term, self.membership.membership());
                let split = SplitStep::from_membership_change(before, entry.log_id, &membership);
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                let stored = codec::encode_stored_membership(&self.membership);
                match split {
                    None => Committed::Internal(Some(stored)),
                    Some(split) => Committed::Split(stored, split),
                }
            }
        }
    }
}
