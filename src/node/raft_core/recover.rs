//! `--cluster-recover`: the majority of a cluster is lost for good, and one node begins a new cluster from what
//! it has. The node does not run meanwhile.
//!
//! It first asks the others whether they are there. Where enough of them are, they elect a leader by
//! themselves, and nothing has to be given up. Where one is there that has more, that one is to be recovered.
//!
//! A witness has the places of entries and not what they say. Where it has more than any node with data that is
//! there, they elect nobody, however many they are: what is missing was acknowledged by it and a lost node.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::join_all;

use crate::catalog;
use crate::checkpoint::Store;
use crate::clock;
use crate::config::Config;
use crate::error::{Fatal, WITHHELD_VOTE};
use crate::log::Position;
use crate::log::directory::DirectoryLock;
use crate::log::meta::Meta;
use crate::node::cluster::membership::{self, draw_id};
use crate::node::cluster::survey::{self, LogEnd};
use crate::node::cluster::withheld_vote;
use crate::node::groups::stored_map;
use crate::node::order::entry;
use crate::raft::{CheckpointMeta, Member, SurvivorState};
use crate::rt::{Doorbell, Runtime, backend};

use super::migration::migrate;
use super::start::{
    Kept, Votes, check_remembered, keep_no_longer, listen, open_log, wanted_backend,
};

/// Shows what a node has that does not run, and who else is there. Where `is_confirmed`, makes it the first
/// node of a new cluster. Answers with what to tell who asked.
///
/// # Errors
/// Where the node runs, a majority answers, or another node has more: nothing was done. Or as the disk: then it
/// may be asked for again.
pub fn recover(config: &Config, is_confirmed: bool) -> Result<String, Fatal> {
    let directory = config.dir();
    if !directory.join("log").exists() {
        return Err(nothing_here(config));
    }
    let _lock = DirectoryLock::acquire(directory)?;
    catalog::directory::enter(directory)?;
    let store = Arc::new(Store::open(&directory.join("checkpoint"))?);
    let doorbell =
        Doorbell::new().map_err(|error| Fatal::Setup(format!("cannot start: {error}")))?;
    let start = |backend| Runtime::new(backend, doorbell.clone());
    let runtime = backend::choose(wanted_backend(config), start).map_err(Fatal::Setup)?;
    runtime.run(async |ring| {
        let recover = async {
            let (log, may_have_lost) = open_log(config, &store)?;
            let meta = Rc::new(Meta::open(&directory.join("meta"))?);
            let kept = Kept {
                log: migrate(log, &meta, directory).await?,
                may_have_lost,
                meta,
                store,
                backend: "",
            };
            recover_on(config, kept, is_confirmed).await
        };
        ring.drive(recover).await
    })
}

fn nothing_here(config: &Config) -> Fatal {
    let directory = config.dir().display();
    Fatal::Setup(format!(
        "{directory} contains no cluster data: pass the --dir of the most up-to-date node"
    ))
}

/// As [`recover`], on what the disk keeps.
///
/// # Errors
/// As there.
pub async fn recover_on(config: &Config, kept: Kept, is_confirmed: bool) -> Result<String, Fatal> {
    let (log, meta, store) = (kept.log, kept.meta, kept.store);
    let withholds_vote =
        (kept.may_have_lost || withheld_vote::is_stored(&meta)) && !config.votes_after_loss();
    check_remembered(&meta, &*log, &store, config.dir())?;
    if membership::was_witness(&meta) {
        let why = "cannot recover a cluster from a witness, which stores no data: use a data node";
        return Err(Fatal::Setup(why.to_string()));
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
    let remains = SurvivorState::of(&*log, newest.as_ref())
        .await
        .map_err(failed)?;
    let (Some(end), false) = (remains.end, remains.voters().is_empty()) else {
        return Err(nothing_here(config));
    };
    let address = membership::own_address(config)?;
    let address = address.ok_or_else(|| Fatal::Setup("this node has no peer port".into()))?;
    let own = Member {
        id: membership::identity(&meta).await?,
        address: address.to_string(),
        zone: config.zone(),
        is_witness: false,
    };
    let found = Found::ask(config, own, &remains, end, withholds_vote).await?;
    found.refuse()?;
    if !is_confirmed {
        log.close().await.map_err(failed)?;
        return Ok(format!(
            "{found}\n\n\
             Acknowledged writes that this node lacks will be lost, and their number is unknown. If another \
             node or its disk can be restored, do that instead: it loses nothing.\n\
             Nothing was changed. To force a new cluster from this node's data, repeat the command with --yes \
             after --cluster-recover."
        ));
    }
    let member = Member {
        id: draw_id(),
        ..found.own.clone()
    };
    let votes = Votes(meta.clone());
    let begun = remains.begin_anew(&*log, &votes, &member).await;
    begun.map_err(failed)?;
    membership::begin_anew(&meta, member.id, !stored_map(&meta).is_empty())
        .await
        .map_err(failed)?;
    keep_no_longer(&*log)?;
    log.close().await.map_err(failed)?;
    Ok(format!(
        "{found}\n\n\
         This node is now a single-node cluster. Start it normally. Then start the others, each with an empty \
         directory, with --join {address} or with the original bootstrap options.\n\
         Delete the old nodes' remaining data: if restarted, a majority of them would continue as the old \
         cluster (split brain)."
    ))
}

/// What a node that may begin anew has, and who else is there.
struct Found {
    own: Member,
    end: Position,
    /// When the last entry was made that the log has; `None` where a checkpoint covers all.
    written_ms: Option<u64>,
    /// The other voters, with the ends of their logs, or why they count as gone.
    others: Vec<(Member, Result<LogEnd, String>)>,
    /// Those that are there are a quorum.
    has_quorum: bool,
    /// Those of them that withhold their votes, if the rest is no quorum.
    withholding: Vec<String>,
}

impl Found {
    async fn ask(
        config: &Config,
        own: Member,
        remains: &SurvivorState,
        end: Position,
        withholds_vote: bool,
    ) -> Result<Found, Fatal> {
        let mut others = remains.voters();
        others.retain(|voter| voter.id != own.id && voter.address != own.address);
        let mut answers = Vec::new();
        if let Some(transport) = listen(config, own.id, true, false).await? {
            let asked = others.iter().map(|one| survey::log_end_of(&transport, one));
            answers = join_all(asked).await;
            transport.stop().await;
        }
        let others: Vec<_> = others.into_iter().zip(answers).collect();
        let there = others.iter().filter(|(_, answer)| answer.is_ok());
        let mut there: BTreeSet<u64> = there.map(|(member, _)| member.id).collect();
        there.insert(own.id);
        let withholding = others
            .iter()
            .filter_map(|(member, answer)| answer.as_ref().ok()?.withholds_vote.then_some(member));
        let mut withholding: Vec<_> = withholding.chain(withholds_vote.then_some(&own)).collect();
        let mut voting = there.clone();
        voting.retain(|id| withholding.iter().all(|member| member.id != *id));
        let is_data_missing =
            { others.iter() }.any(|(member, answer)| !member.is_witness && answer.is_err());
        withholding.retain(|_| is_data_missing && !remains.is_quorum(&voting));
        let withholding = withholding.iter().map(|one| one.address.clone()).collect();
        let payload = remains.last_payload.as_ref();
        let mut found = Found {
            has_quorum: remains.is_quorum(&there),
            withholding,
            own,
            end,
            written_ms: payload.map(|payload| entry::stamps(payload).0),
            others,
        };
        found.has_quorum &= found.unfilled().is_none();
        Ok(found)
    }

    /// Where the log of a witness ends that has more than all who are there with data.
    fn unfilled(&self) -> Option<Position> {
        let end_of = |is_witness: bool| {
            let there = self.others.iter();
            let there = there.filter(move |(member, _)| member.is_witness == is_witness);
            there
                .filter_map(|(_, answer)| answer.as_ref().ok()?.position)
                .max()
        };
        end_of(true).filter(|end| Some(*end) > end_of(false).max(Some(self.end)))
    }

    /// Refuses what would give up more than has to be.
    fn refuse(&self) -> Result<(), Fatal> {
        if self.others.is_empty() {
            return Err(Fatal::Setup(format!(
                "{self}\n\nThis node is already a single-node cluster: start it normally."
            )));
        }
        if self.has_quorum && !self.withholding.is_empty() {
            return Err(Fatal::Setup(format!(
                "{self}\n\nTogether with this node they form a quorum, but they elect no leader: {WITHHELD_VOTE}. \
                 The rebooted nodes are {}. Nothing was changed.",
                self.withholding.join(", ")
            )));
        }
        if self.has_quorum {
            return Err(Fatal::Setup(format!(
                "{self}\n\nTogether with this node they form a quorum: start it normally, and they elect a \
                 leader. Nothing was changed."
            )));
        }
        let has_more = |(member, answer): &&(Member, Result<LogEnd, String>)| {
            !member.is_witness
                && answer
                    .as_ref()
                    .is_ok_and(|other| other.position > Some(self.end))
        };
        match self.others.iter().find(has_more) {
            None => Ok(()),
            Some((other, _)) => Err(Fatal::Setup(format!(
                "{self}\n\n{} is more up to date than this node: recover the cluster there. Nothing was changed.",
                other.address
            ))),
        }
    }
}

impl std::fmt::Display for Found {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Position { term, index, .. } = self.end;
        write!(
            f,
            "{} has a log up to entry {index} of term {term}",
            self.own.address
        )?;
        match self.written_ms {
            Some(ms) => write!(f, ", last written {}.", clock::written(ms))?,
            None => f.write_str(", all of it in its checkpoint.")?,
        }
        for (other, answer) in &self.others {
            let kind = if other.is_witness { "witness" } else { "voter" };
            write!(f, "\n{}, a {kind}, ", other.address)?;
            match answer.as_ref().map(|end| end.position) {
                Ok(Some(Position { term, index, .. })) => {
                    write!(
                        f,
                        "is reachable: its log ends at entry {index} of term {term}."
                    )?;
                }
                Ok(None) => f.write_str("is reachable: its log is empty.")?,
                Err(why) => write!(f, "is unreachable: {why}")?,
            }
        }
        if let Some(Position { index, .. }) = self.unfilled() {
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
