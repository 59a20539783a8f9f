//! `--cluster-recover`: forces a new cluster from one stopped node's data, after a majority is permanently lost.
//!
//! The node first probes the other voters. If a quorum is reachable, those nodes can elect a leader without losing
//! data, and the recovery is rejected. If a reachable node has a longer log, the recovery must run on that node
//! instead.
//!
//! In a cluster of several Raft groups, the other groups are queried too: see `recover_group.rs`.
//!
//! A witness is a voter that stores log ids but no payloads. If its log is ahead of every reachable data node's log,
//! even a quorum cannot elect a leader: only the witness and a lost node acknowledged the missing entries.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::{join, join_all};

use crate::base::clock;
use crate::base::config::{Config, RecoveryOptions};
use crate::base::error::{Fatal, WITHHELD_VOTE_MESSAGE};
use crate::base::slot_set::SlotSet;
use crate::catalog;
use crate::catalog::standalone::Standalone;
use crate::net::tls::Credentials;
use crate::node::cluster::membership::{self, generate_id};
use crate::node::cluster::probe::{self, LogEnd};
use crate::node::cluster::withheld_vote;
use crate::node::groups::{GROUP_MAP_KEY, fence};
use crate::node::order::entry;
use crate::raft::{CheckpointMeta, Member, RecoveryPlan, SurvivorState, Transport, display_term};
use crate::rt::{Doorbell, Runtime, backend};
use crate::storage::backup_store::parse_slots;
use crate::storage::checkpoint::Store;
use crate::storage::log::directory::DirectoryLock;
use crate::storage::log::meta::MetaStore;
use crate::storage::log::{self, Position};

use super::migration::migrate;
use super::quarantine::has_stored_mark;
use super::recover_group::GroupRecovery;
use super::start::{
    MetaVoteStore, PersistentState, check_meta_complete, clear_loss_marker, configured_backend,
    listen, open_log,
};
use super::state_machine::meta_of;

/// Reports a stopped node's log and the reachable members. With `--yes`, makes the node the first member of a new
/// cluster. Returns the text for the operator.
///
/// # Errors
/// If the node is running, a quorum responds, or another node has a longer log; nothing is changed then. Also on a disk
/// error, after which the recovery can be repeated.
#[cfg(not(feature = "sim"))]
pub fn recover(config: &Config, recovery: &RecoveryOptions) -> Result<String, Fatal> {
    let directory = config.dir();
    if !directory.join("log").exists() {
        return Err(no_data_error(config));
    }
    let _lock = DirectoryLock::acquire(directory)?;
    catalog::directory::check_or_init(directory)?;
    let version = catalog::directory::stored_version(directory).unwrap_or(catalog::version::FIRST);
    let restored = restored_slots(directory)?;
    let store = Arc::new(Store::open(&directory.join("checkpoint"))?);
    let force_new_cluster = async |recovery: &RecoveryOptions| {
        let (log, may_have_lost_entries) = open_log(config, &store)?;
        let meta = Rc::new(MetaStore::open(&directory.join("meta"))?);
        let storage = PersistentState {
            log: migrate(log, &meta, directory).await?,
            may_have_lost_entries,
            meta,
            store: store.clone(),
            log_backend: "",
        };
        recover_with_storage(config, storage, recovery, version, restored).await
    };
    super::salvage::with_salvage(&store, directory, recovery, |recovery| {
        run_offline(config, force_new_cluster(recovery))
    })
}

/// Runs `work` on this thread, with a runtime as a core has it.
pub(super) fn run_offline<T>(
    config: &Config,
    work: impl Future<Output = Result<T, Fatal>>,
) -> Result<T, Fatal> {
    let doorbell =
        Doorbell::new().map_err(|error| Fatal::Setup(format!("cannot start: {error}")))?;
    let start = |backend| Runtime::new(backend, doorbell.clone());
    let runtime =
        backend::start_with_fallback(configured_backend(config), start).map_err(Fatal::Setup)?;
    runtime.run(async |ring| ring.drive(work).await)
}

/// Makes a directory that has only a checkpoint, at `index` of term 0, the only member of a new cluster in `epoch`.
///
/// # Errors
/// On a disk error.
pub fn start_cluster_from_checkpoint(config: &Config, index: u64, epoch: u32) -> Result<(), Fatal> {
    run_offline(config, async {
        let directory = config.dir();
        // The log gets one entry, and a segment of the default size takes long to prepare.
        let options = log::Options {
            segment_bytes: 1 << 20,
            ..log::Options::default()
        };
        let (log, _) = log::open(
            &directory.join("log"),
            log::Backend::Segment,
            options,
            &mut |_| {},
        )?;
        let meta = Rc::new(MetaStore::open(&directory.join("meta"))?);
        let member = membership::local_member(&meta, config, None).await?;
        let write = async {
            let checkpoint = CheckpointMeta {
                position: Position {
                    index,
                    ..Position::default()
                },
                membership: Default::default(),
            };
            let plan = RecoveryPlan {
                group: 0,
                epoch,
                payload: None,
            };
            let survivor = SurvivorState::read(&*log, Some(&checkpoint)).await?;
            survivor
                .force_new_cluster(&*log, &MetaVoteStore(meta.clone()), &member, plan)
                .await?;
            membership::reset_identity(&meta, member.id, None).await?;
            Standalone::Written.write(directory)?;
            log.close().await
        };
        write
            .await
            .map_err(|error| Fatal::io("writing", directory, error))
    })
}

/// The slot range whose keys the `restore` tool has written to the directory; all slots if there is no record of a
/// restore.
fn restored_slots(directory: &Path) -> Result<SlotSet, Fatal> {
    let path = directory.join(catalog::directory::RESTORED_SLOTS_FILE);
    match std::fs::read(&path) {
        Ok(text) => parse_slots(text.trim_ascii()).map_err(|reason| Fatal::Corrupt {
            what: format!("{}: {reason}", path.display()),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(SlotSet::all()),
        Err(error) => Err(Fatal::io("reading", path, error)),
    }
}

fn no_data_error(config: &Config) -> Fatal {
    let directory = config.dir().display();
    Fatal::Setup(format!(
        "{directory} contains no cluster data: pass the --dir of the most up-to-date node"
    ))
}

/// Like [`recover`], on opened storage. `version` is the cluster version of that storage, and `restored` is the slot
/// range whose keys it holds.
///
/// # Errors
/// As [`recover`].
pub async fn recover_with_storage(
    config: &Config,
    storage: PersistentState,
    recovery: &RecoveryOptions,
    version: u16,
    restored: SlotSet,
) -> Result<String, Fatal> {
    let (log, meta, store) = (storage.log, storage.meta, storage.store);
    let withholds_vote = (storage.may_have_lost_entries || withheld_vote::needs_catch_up(&meta))
        && !config.votes_after_loss();
    check_meta_complete(&meta, &*log, &store, config.dir())?;
    if membership::was_witness(&meta) {
        let reason =
            "cannot recover a cluster from a witness, which stores no data: use a data node";
        return Err(Fatal::Setup(reason.to_string()));
    }
    let failed = |error: io::Error| Fatal::Setup(format!("cluster recovery failed: {error}"));
    let newest = store.newest().map(|meta| meta_of(&meta.origin));
    let survivor = SurvivorState::read(&*log, newest.as_ref())
        .await
        .map_err(failed)?;
    let (Some(end), false) = (survivor.last_position, survivor.voters().is_empty()) else {
        return Err(no_data_error(config));
    };
    let address = membership::advertised_address(config);
    let address = address.ok_or_else(|| Fatal::Setup("no peer port: add --port".into()))?;
    let local = Member {
        is_witness: false,
        ..membership::local_member(&meta, config, Some(&address)).await?
    };
    let mut group =
        GroupRecovery::load(&meta, &survivor, recovery, version).map_err(Fatal::Setup)?;
    let tls = Credentials::load(config).map_err(Fatal::Setup)?;
    let transport = listen(config, tls, local.id, true, false).await?;
    let transport = transport.expect("a node with an address listens");
    let probe = VoterSurvey::run(&transport, local, &survivor, end, withholds_vote);
    let (survey_result, ()) = join(
        probe,
        group.survey_groups(&transport, config, &address, &survivor),
    )
    .await;
    transport.stop().await;
    let report = format!("{survey_result}{group}");
    let missing = group.assume_down_error();
    let refusal = survey_result
        .rejection_reason(recovery)
        .or(group.rejection_reason(recovery, &restored));
    if let Some(reason) = refusal.or(missing.clone().filter(|_| recovery.is_confirmed)) {
        return Err(Fatal::Setup(format!(
            "{report}\n\n{reason} Nothing was changed."
        )));
    }
    if !recovery.is_confirmed {
        log.close().await.map_err(failed)?;
        let missing = missing.map_or(String::new(), |reason| reason + "\n");
        return Ok(format!("{report}\n\n{missing}{DRY_RUN_NOTICE}"));
    }
    let member = Member {
        id: generate_id(),
        ..survey_result.local.clone()
    };
    // Write the node id last. Until then the node is not a member according to its log, and serves nothing.
    let write = async {
        let (votes, new_start) = (
            MetaVoteStore(meta.clone()),
            group.recovery_plan(survey_result.last_entry_ms),
        );
        survivor
            .force_new_cluster(&*log, &votes, &member, new_start)
            .await?;
        if !group.survey.map.is_empty() {
            meta.put(GROUP_MAP_KEY, group.survey.map.encode_for_storage())
                .await?;
        }
        // New members must get a salvaged or diverged checkpoint, not the entries that it does not match.
        let differs_from_log = recovery.salvage.is_some() || has_stored_mark(&meta);
        if let (true, Some(checkpoint)) = (differs_from_log, &newest) {
            log.purge(checkpoint.position).await?;
        }
        if Standalone::read(config.dir()).is_some() && recovery.as_group.is_some() {
            Standalone::remove(config.dir())?;
        }
        fence::clear(&meta).await?;
        membership::reset_identity(&meta, member.id, group.cluster_id()).await
    };
    write.await.map_err(failed)?;
    clear_loss_marker(&*log)?;
    log.close().await.map_err(failed)?;
    let steps = operator_instructions(&group.slots(), &address.to_string());
    Ok(format!("{report}\n\n{steps}"))
}

/// Instructions for the operator, shown once the node at `address` has been recovered with `slots`.
fn operator_instructions(slots: &SlotSet, address: &str) -> String {
    let (what, options) = match slots.is_all() {
        true => (
            "a single-node cluster",
            " or with the original bootstrap options",
        ),
        false => ("the only member of its group", ""),
    };
    format!(
        "This node is now {what}. Start it normally. Then start the others, each with an empty directory, with \
         --join {address}{options}.\n\
         Delete the old nodes' remaining data: if restarted, a majority of them would continue as the old \
         cluster (split brain)."
    )
}

const NEEDLESS_SALVAGE_NOTICE: &str = "\
Other voters are running. If they have a leader, start this node with an empty directory, which loses nothing; a \
leader of an earlier release must first write a full checkpoint (docs/upgrading.md). Otherwise stop them, and recover \
the cluster on the node with the longest log.";

const DRY_RUN_NOTICE: &str = "\
Acknowledged writes that this node lacks will be lost, and their number is unknown. If another node or its disk can be \
restored, do that instead: it loses nothing.
Nothing was changed. To force a new cluster from this node's data, repeat the command with --yes after --cluster-recover.";

/// The state of the node to recover, and the results of probing the other voters.
struct VoterSurvey {
    local: Member,
    end: Position,
    /// The timestamp of the log's last entry; `None` if a checkpoint covers the whole log.
    last_entry_ms: Option<u64>,
    /// The other voters, each with the end of its log or the probe's error.
    other_voters: Vec<(Member, Result<LogEnd, String>)>,
    /// This node is the only voter. False after an interrupted recovery, which has logged a new node id as the only
    /// voter before this node adopted that id.
    is_sole_voter: bool,
    /// The reachable voters form a quorum.
    has_quorum: bool,
    /// The addresses of the reachable voters that refuse to vote because a crash may have lost entries from their logs.
    /// Empty unless a data node is unreachable and the remaining voters do not form a quorum.
    withholding_voters: Vec<String>,
}

impl VoterSurvey {
    async fn run(
        transport: &Transport,
        local: Member,
        survivor: &SurvivorState,
        end: Position,
        withholds_vote: bool,
    ) -> VoterSurvey {
        let mut other_voters = survivor.voters();
        let is_voter = other_voters.iter().any(|voter| voter.id == local.id);
        other_voters.retain(|voter| voter.id != local.id && voter.address != local.address);
        let responses = join_all(
            other_voters
                .iter()
                .map(|one| probe::fetch_log_end(transport, one)),
        )
        .await;
        let other_voters: Vec<_> = other_voters.into_iter().zip(responses).collect();
        let reachable = other_voters.iter().filter(|(_, response)| response.is_ok());
        let mut reachable: BTreeSet<u64> = reachable.map(|(member, _)| member.id).collect();
        reachable.insert(local.id);
        let withholding_voters = other_voters.iter().filter_map(|(member, response)| {
            response.as_ref().ok()?.withholds_vote.then_some(member)
        });
        let mut withholding_voters: Vec<_> = withholding_voters
            .chain(withholds_vote.then_some(&local))
            .collect();
        let mut voting = reachable.clone();
        voting.retain(|id| withholding_voters.iter().all(|member| member.id != *id));
        let is_data_missing = { other_voters.iter() }
            .any(|(member, response)| !member.is_witness && response.is_err());
        withholding_voters.retain(|_| is_data_missing && !survivor.is_quorum(&voting));
        let withholding_voters = withholding_voters
            .iter()
            .map(|one| one.address.clone())
            .collect();
        let payload = survivor.last_payload.as_ref();
        let mut survey_result = VoterSurvey {
            is_sole_voter: is_voter && other_voters.is_empty(),
            has_quorum: survivor.is_quorum(&reachable),
            withholding_voters,
            local,
            end,
            last_entry_ms: payload.map(|payload| entry::time_and_seed(payload).0),
            other_voters,
        };
        survey_result.has_quorum &= survey_result.witness_log_end_if_ahead().is_none();
        survey_result
    }

    /// The last position in a witness's log, if that log is ahead of every reachable data node's log.
    fn witness_log_end_if_ahead(&self) -> Option<Position> {
        let end_of = |is_witness: bool| {
            let reachable = self.other_voters.iter();
            let reachable = reachable.filter(move |(member, _)| member.is_witness == is_witness);
            reachable
                .filter_map(|(_, response)| response.as_ref().ok()?.position)
                .max()
        };
        end_of(true).filter(|end| Some(*end) > end_of(false).max(Some(self.end)))
    }

    /// The reason to reject the recovery, if it is unnecessary or would lose more data than necessary.
    fn rejection_reason(&self, recovery: &RecoveryOptions) -> Option<String> {
        if self.is_sole_voter {
            let reason = "This node is already a single-node cluster: start it normally.";
            return (recovery.as_group.is_none() && recovery.salvage.is_none())
                .then(|| reason.into());
        }
        if self.has_quorum && recovery.salvage.is_some() {
            return Some(NEEDLESS_SALVAGE_NOTICE.into());
        }
        if self.has_quorum && !self.withholding_voters.is_empty() {
            return Some(format!(
                "Together with this node they form a quorum, but they elect no leader: {WITHHELD_VOTE_MESSAGE}. The \
                 rebooted nodes are {}.",
                self.withholding_voters.join(", ")
            ));
        }
        if self.has_quorum {
            return Some("Together with this node they form a quorum: start it normally, and they elect a leader.".into());
        }
        let is_ahead = |(member, response): &&(Member, Result<LogEnd, String>)| {
            !member.is_witness
                && response
                    .as_ref()
                    .is_ok_and(|other| other.position > Some(self.end))
        };
        let (other, _) = self.other_voters.iter().find(is_ahead)?;
        Some(format!(
            "{} is more up to date than this node: recover the cluster there.",
            other.address
        ))
    }
}

impl std::fmt::Display for VoterSurvey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (term, index) = (display_term(self.end.term), self.end.index);
        write!(
            f,
            "{} has a log up to entry {index} of term {term}",
            self.local.address
        )?;
        match self.last_entry_ms {
            Some(ms) => write!(f, ", last written {}.", clock::format_utc(ms))?,
            None => f.write_str(", all of it in its checkpoint.")?,
        }
        for (other, response) in &self.other_voters {
            let kind = if other.is_witness { "witness" } else { "voter" };
            write!(f, "\n{}, a {kind}, ", other.address)?;
            match response.as_ref().map(|end| end.position) {
                Ok(Some(Position { term, index, .. })) => {
                    let term = display_term(term);
                    write!(
                        f,
                        "is reachable: its log ends at entry {index} of term {term}."
                    )?;
                }
                Ok(None) => f.write_str("is reachable: its log is empty.")?,
                Err(reason) => write!(f, "is unreachable: {reason}")?,
            }
        }
        if let Some(Position { index, .. }) = self.witness_log_end_if_ahead() {
            let lost = index.saturating_sub(self.end.index);
            write!(
                f,
                "\nNo reachable node has the last {lost} entries that the witness has seen: none of them can be \
                 elected."
            )?;
        }
        Ok(())
    }
}
