//! The serving side of the RPC `MoveSlots`; `leader_calls.rs` has its format.

use std::fmt::Display;
use std::rc::Rc;

use bytes::{BufMut, Bytes};
use futures::future::{LocalBoxFuture, ready};

use crate::base::error::Unavailable;
use crate::base::limits::{GOSSIP_TIMEOUT_MS, SPLIT_WAIT_MS};
use crate::base::payload::Payload;
use crate::base::slot_owners::SlotOwners;
use crate::catalog::{Feature, GroupPosition, Import, Move, MovePhase};
use crate::command::clients::{INHERIT_EVENTS_ID, PAUSE_STEP_ID};
use crate::command::cross_group::{LIST_LOCKS_ID, RESOLVE_ID};
use crate::command::move_step::MoveStep;
use crate::command::moves::{MOVE_STATE_ID, MOVE_STEP_ID, TAKE_ID};
use crate::command::{CACHE_SCRIPT_ID, mutation};
use crate::net::resp::encode_bulk;
use crate::net::resp::owned::Reply;
use crate::node::cluster::move_report::{MoveProgress, MoveReport};
use crate::node::cluster::rpc;
use crate::node::groups::leader_calls::{LEADER_REQUEST_ID, LeaderRequest, RETRY_INTERVAL};
use crate::node::groups::liveness::{check_committing, check_working};
use crate::node::groups::local_node::{check_sole_slot_owner, ok_response};
use crate::node::groups::move_error::{MoveError, MoveResult, invalid, temporary};
use crate::node::groups::walk::slot_sizes;

use super::{Moves, run_move_step};

/// A target's reply to the start of an import, from cluster version 4 on. Its source may reach that version first.
pub(super) const ACCEPTS_PATCHES_REPLY: &str = "patches";

/// The reply to `__move` and `__moves`.
#[derive(Debug, Clone)]
pub(super) struct LoggedState {
    pub outgoing: Option<Move>,
    pub import: Option<Import>,
    pub owners: SlotOwners,
}

impl LoggedState {
    pub(super) fn from_reply(reply: Reply) -> MoveResult<LoggedState> {
        let Reply::Array(items) = reply else {
            return temporary("unexpected reply");
        };
        let [outgoing, import, owners] = &items[..] else {
            return temporary("unexpected reply");
        };
        Ok(LoggedState {
            outgoing: (!outgoing.is_nil())
                .then(|| parse_reply(outgoing))
                .transpose()?,
            import: (!import.is_nil())
                .then(|| parse_reply(import))
                .transpose()?,
            owners: parse_reply(owners)?,
        })
    }
}

pub(super) fn parse_reply<T: std::str::FromStr>(reply: &Reply) -> MoveResult<T> {
    let text = reply
        .as_bytes()
        .and_then(|bytes| str::from_utf8(bytes).ok());
    text.and_then(|text| text.parse().ok())
        .map_or_else(|| temporary("unexpected reply"), Ok)
}

/// Encodes the replies that this RPC carries.
fn encode_reply(reply: &Reply, out: &mut Vec<u8>) {
    match reply {
        Reply::Array(items) => {
            out.put_slice(format!("*{}\r\n", items.len()).as_bytes());
            items.iter().for_each(|item| encode_reply(item, out));
        }
        Reply::Error(text) => out.put_slice(format!("-{text}\r\n").as_bytes()),
        other => match other.as_bytes() {
            Some(bytes) => encode_bulk(bytes, out),
            None => out.put_slice(b"$-1\r\n"),
        },
    }
}

fn text_reply(text: impl Display) -> Reply {
    Reply::Bytes(text.to_string().into_bytes())
}

impl Moves {
    /// Serves the RPC. A command is queued before this function returns, so pieces are logged in their order of arrival.
    pub fn serve_move_call(self: Rc<Self>, body: Bytes) -> LocalBoxFuture<'static, Bytes> {
        let (mut spans, mut command) = (Vec::new(), &body[..]);
        let is_ours = command.read_u16() == Some(self.node.group().id())
            && self.node.is_leader_with_quorum()
            && self.node.awaited_split().is_none();
        let header = mutation::parse_header(command).filter(|_| is_ours);
        let Some((id, args)) = header.and_then(|header| {
            Some((
                header.id,
                mutation::parse_args(command, header, &mut spans)?,
            ))
        }) else {
            return Box::pin(ready(rpc::error("this node does not lead that group")));
        };
        let arguments = Vec::from_iter(args.iter_from(1));
        let moves = self.clone();
        let reply: LocalBoxFuture<'static, MoveResult<Reply>> = match id {
            TAKE_ID if self.node.rpc().sequencer.is_memory_full() => {
                Box::pin(ready(Err(MoveError::TargetFull)))
            }
            PAUSE_STEP_ID | INHERIT_EVENTS_ID
                if !self.node.catalog().supports(Feature::ClusterWideClients) =>
            {
                Box::pin(ready(invalid("this needs cluster version 5")))
            }
            TAKE_ID | MOVE_STEP_ID | MOVE_STATE_ID | CACHE_SCRIPT_ID | RESOLVE_ID
            | LIST_LOCKS_ID | PAUSE_STEP_ID | INHERIT_EVENTS_ID => {
                let submitted = self.node.submit_internal_command(id, &arguments);
                Box::pin(async move { Ok(moves.node.await_internal_command(submitted).await?) })
            }
            LEADER_REQUEST_ID => match LeaderRequest::parse(&arguments) {
                Some(request) => Box::pin(async move { moves.serve_leader_request(request).await }),
                None => Box::pin(ready(invalid("unknown request"))),
            },
            _ => return Box::pin(ready(rpc::error("unknown request"))),
        };
        Box::pin(async move {
            let reply = reply
                .await
                .unwrap_or_else(|error| Reply::Error(error.to_string()));
            let map = if id == TAKE_ID {
                Vec::new()
            } else {
                self.gossip.encode_reports(false)
            };
            let mut response = (map.len() as u32).to_le_bytes().to_vec();
            response.put_slice(&map);
            encode_reply(&reply, &mut response);
            ok_response(&response)
        })
    }

    async fn serve_leader_request(self: &Rc<Self>, request: LeaderRequest) -> MoveResult<Reply> {
        match request {
            LeaderRequest::Reports => {
                self.await_current_catalog().await?;
                Ok(Reply::Array(
                    self.move_reports().iter().map(text_reply).collect(),
                ))
            }
            LeaderRequest::Room if self.node.catalog().is_closed() => {
                Err(MoveError::TargetRetired(self.node.group().id()))
            }
            LeaderRequest::Room => Ok(text_reply(
                self.node
                    .rpc()
                    .sequencer
                    .free_memory_bytes()
                    .unwrap_or(u64::MAX),
            )),
            LeaderRequest::EvictableBytes => {
                Ok(text_reply(match self.node.catalog().eviction().policy {
                    None => 0,
                    Some(policy) if policy.volatile => self.node.usage().volatile_bytes(),
                    Some(_) => self.node.usage().size().1,
                }))
            }
            LeaderRequest::Weigh { slots, free } => {
                let (_, total) = self.node.usage().size();
                self.await_current_catalog().await?;
                self.node
                    .catalog()
                    .objection_to_move(&slots)
                    .map_or(Ok(()), invalid)?;
                check_sole_slot_owner(&self.node).await?;
                // The reported total is up to a tick old, hence the margin.
                if free == u64::MAX || total.saturating_add(1 << 26) < free / 2 {
                    return Ok(text_reply(total));
                }
                let sizes = slot_sizes(&self.node).await?;
                Ok(text_reply(
                    slots
                        .iter()
                        .map(|slot| sizes[usize::from(slot)])
                        .sum::<u64>(),
                ))
            }
            LeaderRequest::Sizes => {
                let (sizes, catalog) = (slot_sizes(&self.node).await?, self.node.catalog());
                let pairs = catalog
                    .owned_slots()
                    .iter()
                    .map(|slot| [slot.into(), sizes[usize::from(slot)]]);
                let numbers = pairs.filter(|[_, bytes]| *bytes > 0).flatten();
                Ok(Reply::Array(numbers.map(text_reply).collect()))
            }
            LeaderRequest::Resolved(id) => Ok(self
                .resolver
                .serve_resolved_reply(id)
                .await
                .map_or(Reply::Nil, |reply| Reply::Bytes(reply.into()))),
            LeaderRequest::Position => {
                self.node.run_internal_command(MOVE_STATE_ID, &[]).await?;
                Ok(Reply::Bytes(GroupPosition::encode_list([&self
                    .node
                    .applied_position()])))
            }
            LeaderRequest::Committing => check_committing(&self.node).await.map(|()| Reply::Nil),
            LeaderRequest::Working => {
                check_working(&self.node, &self.leader_calls).await?;
                Ok(Reply::Nil)
            }
            LeaderRequest::Close => {
                self.resolver.clean_up_decisions().await;
                run_move_step(&self.node, MoveStep::Close).await?;
                match self
                    .node
                    .wait_until(GOSSIP_TIMEOUT_MS, || self.node.catalog().is_closed())
                    .await
                {
                    true => Ok(Reply::Nil),
                    false => temporary(format!(
                        "group {} has slots, or takes part in a move or a transaction",
                        self.node.group().id()
                    )),
                }
            }
            LeaderRequest::Start(step) => self.begin_unless_splitting(step).await,
        }
    }

    /// Waits until this node's catalog has the steps of moves that are committed by now.
    async fn await_current_catalog(&self) -> MoveResult<()> {
        let logged =
            LoggedState::from_reply(self.node.run_internal_command(MOVE_STATE_ID, &[]).await?)?;
        let key = |outgoing: Option<&Move>| outgoing.map(|one| (one.id, one.phase));
        let is_current =
            || key(self.node.catalog().outgoing_move()) == key(logged.outgoing.as_ref());
        self.node
            .wait_until(RETRY_INTERVAL.as_millis() as u64, is_current)
            .await;
        Ok(())
    }

    /// A split entry cannot be refused when it is applied, so a split and the start of a move exclude each other here.
    async fn begin_unless_splitting(&self, step: MoveStep) -> MoveResult<Reply> {
        let group = self.node.group().id();
        let Some(_splitting) = self.split_lock.try_lock() else {
            return temporary(format!("group {group} is being split"));
        };
        let logged = run_move_step(&self.node, step.clone()).await?;
        let wait_ms = |is_logged| if is_logged { SPLIT_WAIT_MS } else { 0 };
        let objection = match step {
            MoveStep::Begin { id, slots, .. } => {
                let is_logged = logged.outgoing.is_some_and(|outgoing| outgoing.id == id);
                let has_begun = || self.node.catalog().has_move(id);
                if self.node.wait_until(wait_ms(is_logged), has_begun).await {
                    return Ok(Reply::Nil);
                }
                self.node
                    .catalog()
                    .objection_to_move(&slots)
                    .map(MoveError::Invalid)
            }
            MoveStep::Import { attempt, slots, .. } => {
                let is_logged = logged
                    .import
                    .is_some_and(|import| import.attempt == attempt);
                let has_begun = || self.node.catalog().import_of(attempt).is_some();
                if self.node.wait_until(wait_ms(is_logged), has_begun).await {
                    return Ok(match self.node.catalog().supports(Feature::MovePatches) {
                        true => text_reply(ACCEPTS_PATCHES_REPLY),
                        false => Reply::Nil,
                    });
                }
                let catalog = self.node.catalog();
                catalog
                    .objection_to_import(&slots)
                    .map(|reason| match catalog.is_closed() {
                        true => MoveError::TargetRetired(group),
                        false => MoveError::Temporary(format!("group {group} {reason}")),
                    })
            }
            other => unreachable!("{other:?} starts nothing"),
        };
        Err(
            objection.unwrap_or(MoveError::Unavailable(Unavailable::Busy(
                "the log makes no progress",
            ))),
        )
    }

    fn move_reports(&self) -> Vec<MoveReport> {
        let catalog = self.node.catalog();
        let last_done = catalog
            .ended_moves()
            .iter()
            .rposition(|one| one.phase == MovePhase::Done);
        let ended = catalog
            .ended_moves()
            .iter()
            .enumerate()
            .map(|(index, record)| MoveReport {
                source: catalog.group_id(),
                progress: MoveProgress {
                    bytes: record.bytes,
                    percent: if record.phase == MovePhase::Done {
                        100
                    } else {
                        0
                    },
                    remaining_ms: Some(0),
                    is_waiting: last_done == Some(index) && catalog.has_unowned_keys(),
                },
                record: record.clone(),
            });
        ended.chain(self.status.report(&catalog)).collect()
    }
}
