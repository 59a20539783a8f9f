//! Agrees on opaque bytes, in one order, on every member of a group.
//!
//! What goes in through [`Group::propose`] comes out of [`Applier::apply`] on every member, in the
//! same order, once a quorum has it. openraft does the agreeing; this module gives it a runtime
//! (glommio), a log ([`Log`](crate::log::Log)), a vote store, a state machine (an [`Applier`]) and
//! a network, and keeps its types to itself.
//!
//! ```text
//! propose -> core (openraft) -> store -> Log            the entry is written
//!                            -> network -> peers        .. and replicated
//!            done, quorum    -> machine -> Applier      .. and applied, in order
//! ```
//!
//! Everything runs on the executor that started the group, and nothing is `Send`. With one voter
//! the same way is gone, without the peers.
//!
//! Invariants
//! - Every index is applied or skipped exactly once and in order, from the checkpoint on.
//! - A proposal that was accepted ends in exactly one of `apply` with its tag or `failed` with it.
//!   One whose fate is not known fails as uncertain, never as refused.
//! - The first storage failure, or a panic of the applier, poisons the group: nothing is accepted
//!   after it, what is in flight fails, and the executor goes on.
//! - The vote is on disk before anybody hears of it; so are blank and membership entries. For the
//!   others their proposer chooses.
//! - A vote is saved only after all earlier appends have completed.
//! - A node that may have forgotten what it acknowledged, or whom it follows, gives no vote.
//! - A witness votes by the places of entries, never leads, and keeps no payload.
//! - Membership changes one at a time, and votes through a joint configuration.
//! - A node that leaves in a split holds no entry of the old group after the split entry.
//! - The log behind a checkpoint goes only once the checkpoint is complete.
//! - No type of openraft is part of what this module exports.
//!
//! Not done here: what the bytes mean (`node/`), when to make a checkpoint (`node/`, by bytes and
//! time), which queue and core a group runs in (whoever starts it), and when to change the members
//! (`node/`).

mod applier;
mod codec;
#[cfg(test)]
pub mod conformance;
mod force_new_cluster;
mod group;
mod lineage;
mod machine;
mod member;
mod network;
mod peers;
mod pending_io;
#[cfg(feature = "sim")]
pub mod probe;
mod proposals;
mod runtime;
mod store;
#[cfg(test)]
pub mod tests;
mod types;
mod wire;

pub use applier::{Applier, CheckpointMeta, Chunks, VoteStore};
pub use force_new_cluster::{RecoveryPlan, SurvivorState};
pub use group::{
    ChangeError, CurrentVote, Group, GroupOptions, Leadership, Member, MemberProgress, MemberState,
    NOTHING_APPLIED, Role, State, Status, too_many_witnesses,
};
pub use lineage::{
    Destination, EPOCH_MAX, Split, display_term, epoch_of, group_of, is_splitting, term_in,
};
pub use network::{
    Admission, Architecture, CallError, PeerCertificates, PeerConnection, PeerHandler, Transport,
    TransportCounters, TransportOptions, response,
};

/// Allocates the tables that openraft's histograms share, once for the process: 26 MB in a build without the patch
/// in `Cargo.toml`, else nothing.
pub fn allocate_tables() {
    drop(base2histogram::Histogram::<()>::new());
}
