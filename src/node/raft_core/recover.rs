//! `--cluster-recover`: the majority of a cluster is lost for good, and one node begins a new cluster from what
//! it has. The node does not run meanwhile.
//!
//! It first asks the others whether they are there. Where enough of them are, they elect a leader by
//! themselves, and nothing has to be given up. Where one is there that has more, that one is to be recovered.
//!
//! The other groups of a partitioned cluster are asked too: `recover_group.rs`.
//!
//! A witness has the places of entries and not what they say. Where it has more than any node with data that is
//! there, they elect nobody, however many they are: what is missing was acknowledged by it and a lost node.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::{join, join_all};

use crate::backup_store::parse_slots;
use crate::catalog;
use crate::checkpoint::Store;
use crate::clock;
use crate::config::{Config, Recovery};
use crate::error::{Fatal, WITHHELD_VOTE};
use crate::log::Position;
use crate::log::directory::DirectoryLock;
use crate::log::meta::Meta;
use crate::node::cluster::membership::{self, generate_id};
use crate::node::cluster::probe::{self, LogEnd};
use crate::node::cluster::withheld_vote;
use crate::node::groups::{STORED_MAP, fence};
use crate::node::order::entry;
use crate::raft::{CheckpointMeta, Member, SurvivorState, Transport, display_term};
use crate::rt::{Doorbell, Runtime, backend};
use crate::slot::SlotRange;

use super::migration::migrate;
use super::recover_group::GroupRecovery;
use super::start::{
    PersistentState, Votes, check_meta_complete, clear_loss_marker, listen, open_log,
    wanted_backend,
};

/// Shows what a node has that does not run, and who else is there. If confirmed, makes it the first
/// node of a new cluster. Answers with what to tell who asked.
///
/// # Errors
/// Where the node runs, a majority answers, or another node has more: nothing was done. Or as the disk: then it
/// may be asked for again.
pub fn recover(config: &Config, recovery: &Recovery) -> Result<String, Fatal> {
    let directory = config.dir();
    if !directory.join("log").exists() {
        return Err(no_data_error(config));
    }
    let _lock = DirectoryLock::acquire(directory)?;
    catalog::directory::check_or_init(directory)?;
    let version = catalog::directory::stored_version(directory).unwrap_or(catalog::version::FIRST);
    let restored = restored_slots(directory)?;
    let store = Arc::new(Store::open(&directory.join("checkpoint"))?);
    let doorbell =
        Doorbell::new().map_err(|error| Fatal::Setup(format!("cannot start: {error}")))?;
    let start = |backend| Runtime::new(backend, doorbell.clone());
    let runtime = backend::choose(wanted_backend(config), start).map_err(Fatal::Setup)?;
    runtime.run(async |ring| {
        let recover = async {
            let (log, may_have_lost) = open_log(config, &store)?;
            let meta = Rc::new(Meta::open(&directory.join("meta"))?);
            let storage = PersistentState {
                log: migrate(log, &meta, directory).await?,
                may_have_lost,
                meta,
                store,
                backend: "",
            };
            recover_on(config, storage, recovery, version, restored).await
        };
        ring.drive(recover).await
    })
}

/// The slots that `restore` has filled the directory with; all, if it has not said.
fn restored_slots(directory: &Path) -> Result<SlotRange, Fatal> {
    let path = directory.join(catalog::directory::RESTORED_SLOTS_FILE);
    match std::fs::read(&path) {
        Ok(text) => parse_slots(text.trim_ascii()).map_err(|reason| Fatal::Corrupt {
            what: format!("{}: {reason}", path.display()),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(SlotRange::ALL),
        Err(error) => Err(Fatal::io("reading", path, error)),
    }
}

fn no_data_error(config: &Config) -> Fatal {
    let directory = config.dir().display();
    Fatal::Setup(format!(
        "{directory} contains no cluster data: pass the --dir of the most up-to-date node"
    ))
}

/// As [`recover`], on what the disk keeps at this cluster version, with the keys of the slots `restored`.
///
/// # Errors
/// As there.
pub async fn recover_on(
    config: &Config,
    storage: PersistentState,
    recovery: &Recovery,
    version: u16,
    restored: SlotRange,
) -> Result<String, Fatal> {
    let (log, meta, store) = (storage.log, storage.meta, storage.store);
    let withholds_vote =
        (storage.may_have_lost || withheld_vote::is_stored(&meta)) && !config.votes_after_loss();
    check_meta_complete(&meta, &*log, &store, config.dir())?;
    if membership::was_witness(&meta) {
        let reason =
            "cannot recover a cluster from a witness, which stores no data: use a data node";
        return Err(Fatal::Setup(reason.to_string()));
    }
    let failed = |error: io::Error| Fatal::Setup(format!("cluster recovery failed: {error}"));
    let newest = store.newest().map(|meta| CheckpointMeta {
        position: Position {
            term: meta.origin.term,
            leader: meta.origin.leader,
            index: meta.origin.index,
        },
        membership: meta.origin.membership.into(),
    });
    let survivor = SurvivorState::read(&*log, newest.as_ref())
        .await
        .map_err(failed)?;
    let (Some(end), false) = (survivor.end, survivor.voters().is_empty()) else {
        return Err(no_data_error(config));
    };
    let address = membership::advertised_address(config)?;
    let address = address.ok_or_else(|| Fatal::Setup("this node has no peer port".into()))?;
    let local = Member {
        id: membership::load_node_id(&meta).await?,
        address: address.to_string(),
        zone: config.zone(),
        is_witness: false,
    };
    let mut group =
        GroupRecovery::load(&meta, &survivor, recovery, version).map_err(Fatal::Setup)?;
    let transport = listen(config, local.id, true, false).await?;
    let transport = transport.expect("a node with an address listens");
    let probe = VoterSurvey::run(&transport, local, &survivor, end, withholds_vote);
    let (survey_result, ()) = join(
        probe,
        group.survey_groups(&transport, config, &address, &survivor),
    )
    .await;
    transport.stop().await;
    let report = format!("{survey_result}{group}");
    let missing = group.missing_consent();
    let refusal = survey_result
        .refusal(recovery)
        .or(group.refusal(recovery, restored));
    if let Some(reason) = refusal.or(missing.clone().filter(|_| recovery.is_confirmed)) {
        return Err(Fatal::Setup(format!(
            "{report}\n\n{reason} Nothing was changed."
        )));
    }
    if !recovery.is_confirmed {
        log.close().await.map_err(failed)?;
        let missing = missing.map_or(String::new(), |reason| reason + "\n");
        return Ok(format!("{report}\n\n{missing}{DRY_RUN}"));
    }
    let member = Member {
        id: generate_id(),
        ..survey_result.local.clone()
    };
    // The node's id comes last: until then it is no member of what its log says, and serves nothing.
    let write = async {
        let (votes, new_start) = (
            Votes(meta.clone()),
            group.recovery_plan(survey_result.written_ms),
        );
        survivor
            .force_new_cluster(&*log, &votes, &member, new_start)
            .await?;
        if !group.survey.map.is_empty() {
            meta.put(STORED_MAP, group.survey.map.seeds()).await?;
        }
        fence::lift(&meta).await?;
        membership::reset_identity(&meta, member.id, group.cluster_id()).await
    };
    write.await.map_err(failed)?;
    clear_loss_marker(&*log)?;
    log.close().await.map_err(failed)?;
    let (what, options) = match group.slots() == SlotRange::ALL {
        true => (
            "a single-node cluster",
            " or with the original bootstrap options",
        ),
        false => ("the only member of its group", ""),
    };
    Ok(format!(
        "{report}\n\n\
         This node is now {what}. Start it normally. Then start the others, each with an empty directory, with \
         --join {address}{options}.\n\
         Delete the old nodes' remaining data: if restarted, a majority of them would continue as the old \
         cluster (split brain)."
    ))
}

const DRY_RUN: &str = "\
Acknowledged writes that this node lacks will be lost, and their number is unknown. If another node or its disk can be \
restored, do that instead: it loses nothing.
Nothing was changed. To force a new cluster from this node's data, repeat the command with --yes after --cluster-recover.";

/// What a node that may begin anew has, and who else is there.
struct VoterSurvey {
    local: Member,
    end: Position,
    /// When the last entry was made that the log has; `None` where a checkpoint covers all.
    written_ms: Option<u64>,
    /// The other voters, with the ends of their logs, or why they count as gone.
    others: Vec<(Member, Result<LogEnd, String>)>,
    /// It is the only voter. Not so after a recovery that was cut short, which has given the vote to another id.
    is_sole_voter: bool,
    /// Those that are there are a quorum.
    has_quorum: bool,
    /// Those of them that withhold their votes, if the rest is no quorum.
    withholding: Vec<String>,
}

impl VoterSurvey {
    async fn run(
        transport: &Transport,
        local: Member,
        survivor: &SurvivorState,
        end: Position,
        withholds_vote: bool,
    ) -> VoterSurvey {
        let mut others = survivor.voters();
        let is_voter = others.iter().any(|voter| voter.id == local.id);
        others.retain(|voter| voter.id != local.id && voter.address != local.address);
        let responses = join_all(others.iter().map(|one| probe::log_end_of(transport, one))).await;
        let others: Vec<_> = others.into_iter().zip(responses).collect();
        let reachable = others.iter().filter(|(_, response)| response.is_ok());
        let mut reachable: BTreeSet<u64> = reachable.map(|(member, _)| member.id).collect();
        reachable.insert(local.id);
        let withholding = others.iter().filter_map(|(member, response)| {
            response.as_ref().ok()?.withholds_vote.then_some(member)
        });
        let mut withholding: Vec<_> = withholding
            .chain(withholds_vote.then_some(&local))
            .collect();
        let mut voting = reachable.clone();
        voting.retain(|id| withholding.iter().all(|member| member.id != *id));
        let is_data_missing =
            { others.iter() }.any(|(member, response)| !member.is_witness && response.is_err());
        withholding.retain(|_| is_data_missing && !survivor.is_quorum(&voting));
        let withholding = withholding.iter().map(|one| one.address.clone()).collect();
        let payload = survivor.last_payload.as_ref();
        let mut survey_result = VoterSurvey {
            is_sole_voter: is_voter && others.is_empty(),
            has_quorum: survivor.is_quorum(&reachable),
            withholding,
            local,
            end,
            written_ms: payload.map(|payload| entry::time_and_seed(payload).0),
            others,
        };
        survey_result.has_quorum &= survey_result.witness_ahead().is_none();
        survey_result
    }

    /// Where the log of a witness ends that has more than all who are there with data.
    fn witness_ahead(&self) -> Option<Position> {
        let end_of = |is_witness: bool| {
            let reachable = self.others.iter();
            let reachable = reachable.filter(move |(member, _)| member.is_witness == is_witness);
            reachable
                .filter_map(|(_, response)| response.as_ref().ok()?.position)
                .max()
        };
        end_of(true).filter(|end| Some(*end) > end_of(false).max(Some(self.end)))
    }

    /// Why a recovery would give up more than has to be.
    fn refusal(&self, recovery: &Recovery) -> Option<String> {
        if self.is_sole_voter {
            let reason = "This node is already a single-node cluster: start it normally.";
            return recovery.as_group.is_none().then(|| reason.into());
        }
        if self.has_quorum && !self.withholding.is_empty() {
            return Some(format!(
                "Together with this node they form a quorum, but they elect no leader: {WITHHELD_VOTE}. The \
                 rebooted nodes are {}.",
                self.withholding.join(", ")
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
        let (other, _) = self.others.iter().find(is_ahead)?;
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
        match self.written_ms {
            Some(ms) => write!(f, ", last written {}.", clock::format_utc(ms))?,
            None => f.write_str(", all of it in its checkpoint.")?,
        }
        for (other, response) in &self.others {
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
        if let Some(Position { index, .. }) = self.witness_ahead() {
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
