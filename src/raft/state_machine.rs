//! Implements openraft's state machine trait on top of an [`Applier`], which applies the committed entries.
//!
//! A *checkpoint* is what openraft calls a snapshot. At startup, applying resumes after the applier's newest
//! checkpoint. Later entries are replayed as soon as a leader commits them.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use futures::stream::{Stream, StreamExt, TryStreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::{LogIdOptionExt, OptionalSend, RaftSnapshotBuilder};

use super::applier::{Applier, CheckpointChunks, CheckpointMeta};
use super::codec;
use super::decoder::{Committed, EntryDecoder};
use super::prefetch::is_placeholder;
use super::proposals::Proposals;
use super::runtime::JoinError;
use super::store::LogStore;
use super::types::{Entry, LeaderId, LogId, Membership, StoredMembership, TypeConfig};
use crate::storage::log::Position;

type RaftSnapshotMeta = SnapshotMeta<LeaderId, Membership>;
type Checkpoint = Snapshot<LeaderId, Membership, CheckpointChunks>;

/// Adapts an [`Applier`] to openraft's state machine trait.
pub(super) struct StateMachine {
    applier: Rc<dyn Applier>,
    proposals: Rc<Proposals>,
    log: LogStore,
    last_applied: Option<LogId>,
    decoder: EntryDecoder,
}

impl StateMachine {
    /// Starts at the applier's checkpoint.
    ///
    /// # Errors
    /// If the checkpoint's membership cannot be decoded.
    pub(super) fn open(
        applier: Rc<dyn Applier>,
        proposals: Rc<Proposals>,
        log: LogStore,
    ) -> io::Result<Self> {
        let mut machine = StateMachine {
            last_applied: None,
            decoder: EntryDecoder::default(),
            applier,
            proposals,
            log,
        };
        if let Some(checkpoint) = machine.applier.checkpoint() {
            machine.decoder = EntryDecoder::after_checkpoint(&checkpoint.membership)?;
            machine.last_applied = Some(checkpoint.position.into());
            machine
                .proposals
                .last_complete_entry
                .set(machine.last_applied);
        }
        Ok(machine)
    }

    /// Reads and applies the entries up to and including `last`, to which `responder` belongs.
    async fn apply_from_log(
        &mut self,
        last: u64,
        mut responder: Option<ApplyResponder<TypeConfig>>,
    ) -> io::Result<()> {
        let mut range = self.last_applied.next_index()..last + 1;
        while !range.is_empty() {
            let (entries, rest) = self.log.read_to_apply(range).await?;
            for entry in entries {
                let responder = responder.take_if(|_| entry.log_id.index == last);
                self.apply_next(entry, responder).await?;
            }
            range = rest;
        }
        Ok(())
    }

    /// Applies the next entry once the applier has capacity, and answers its proposer.
    async fn apply_next(
        &mut self,
        entry: Entry,
        responder: Option<ApplyResponder<TypeConfig>>,
    ) -> io::Result<()> {
        let log_id = entry.log_id;
        if self.proposals.fast_path.skip_if_applied(log_id.index) {
            self.last_applied = Some(log_id);
            return Ok(());
        }
        while !self.applier.has_capacity() {
            self.applier.wait_for_capacity().await?;
        }
        let tag = responder
            .as_ref()
            .and_then(|_| self.proposals.take_committed_tag(log_id.index));
        let applied = catch_unwind(AssertUnwindSafe(|| self.apply_entry(entry, tag)));
        if let Err(panic) = applied {
            let error = io::Error::other(JoinError::from_panic(panic).to_string());
            self.proposals.poison(&error);
            return Err(error);
        }
        if let Some(responder) = responder {
            responder.send(());
        }
        if let Some(tag) = tag
            && self
                .decoder
                .membership
                .nodes()
                .map(|(id, _)| *id)
                .eq([log_id.leader_id.node_id])
        {
            self.proposals.fast_path.on_applied_by_openraft(log_id, tag);
        }
        Ok(())
    }

    fn apply_entry(&mut self, entry: Entry, tag: Option<u64>) {
        let position = Position::from(entry.log_id);
        self.last_applied = Some(entry.log_id);
        let committed = self.decoder.decode(entry);
        if !matches!(committed, Committed::Fragment) {
            self.proposals.last_complete_entry.set(self.last_applied);
        }
        match committed {
            Committed::Payload(payload) => self.applier.apply(position, tag, payload),
            Committed::Fragment => self.applier.on_fragment(position),
            Committed::Internal(membership) => self.applier.on_internal_entry(position, membership),
            Committed::Split(membership, split) => {
                self.applier.on_split(position, membership, split)
            }
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = CheckpointChunks;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied, self.decoder.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.proposals.prefetch.remove(&entry);
            match is_placeholder(&entry) {
                true => self.apply_from_log(entry.log_id.index, responder).await?,
                false => self.apply_next(entry, responder).await?,
            }
        }
        Ok(())
    }

    /// Without `force`, this only reports an already complete checkpoint (`Group::checkpoint`) to openraft, and returns
    /// `None` if there is none, or if openraft does not know its last entry yet.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<CheckpointBuilder> {
        if force {
            return Some(self.get_snapshot_builder().await);
        }
        let (meta, fast_path) = (self.applier.checkpoint()?, &self.proposals.fast_path);
        let is_known = !fast_path.is_unknown_to_openraft(meta.position.index);
        is_known.then_some(CheckpointBuilder::Existing(Some(meta)))
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        match self.proposals.last_complete_entry.get() {
            Some(at) => CheckpointBuilder::New(self.applier.clone(), at),
            None => CheckpointBuilder::Existing(self.applier.checkpoint()),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &RaftSnapshotMeta,
        chunks: CheckpointChunks,
    ) -> io::Result<()> {
        let position = meta.last_log_id.map(Position::from).unwrap_or_default();
        let membership = codec::encode_stored_membership(&meta.last_membership);
        let checkpoint = CheckpointMeta {
            position,
            membership,
        };
        let installed = self.applier.install(checkpoint, chunks).await;
        installed.inspect_err(|error| self.proposals.poison(error))?;
        self.last_applied = meta.last_log_id;
        self.decoder = EntryDecoder::default();
        self.proposals.last_complete_entry.set(self.last_applied);
        self.decoder.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Checkpoint>> {
        let exported = self.applier.export_checkpoint();
        exported
            .map(|(meta, chunks)| to_snapshot(&meta, chunks))
            .transpose()
    }
}

/// openraft's snapshot builder.
pub(super) enum CheckpointBuilder {
    /// Returns the checkpoint that was the applier's newest.
    Existing(Option<CheckpointMeta>),
    /// Builds a checkpoint at this log id.
    New(Rc<dyn Applier>, LogId),
}

impl RaftSnapshotBuilder<TypeConfig> for CheckpointBuilder {
    type SnapshotData = CheckpointChunks;

    async fn build_snapshot(&mut self) -> io::Result<Checkpoint> {
        let meta = match self {
            Self::New(applier, at) => Some(applier.build_checkpoint((*at).into()).await?),
            Self::Existing(meta) => meta.clone(),
        };
        // openraft uses only the metadata of a locally built checkpoint. It requests the content when a follower needs
        // it.
        let no_chunks = futures::stream::empty().boxed_local();
        match meta {
            Some(meta) => to_snapshot(&meta, no_chunks),
            // Nothing was ever applied.
            None => Ok(Snapshot {
                meta: RaftSnapshotMeta::default(),
                snapshot: no_chunks,
            }),
        }
    }
}

fn to_snapshot(meta: &CheckpointMeta, chunks: CheckpointChunks) -> io::Result<Checkpoint> {
    Ok(Snapshot {
        meta: SnapshotMeta {
            last_log_id: Some(meta.position.into()),
            last_membership: codec::decode_stored_membership(&meta.membership)?,
        },
        snapshot: chunks,
    })
}
