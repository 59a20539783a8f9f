//! The RPC `MoveSlots`, by which any node asks a group's leader for its part in a move, or about a transaction.
//!
//! A request is the group (u16), then a command in the encoding of the log. Its id is that of an internal command to
//! run, or [`LEADER_REQUEST_ID`]. A response is the length of the responder's group map (u32), that map, and a reply in
//! RESP2. The map is empty in the response to a piece of the copy. An error that starts with `ERR` is final.

use std::fmt::Display;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};
use futures::future::{LocalBoxFuture, ready};

use crate::base::error::Unavailable;
use crate::base::limits::{
    GOSSIP_TIMEOUT_MS, GROUP_DOWN_AFTER_MS, MOVE_CALL_TIMEOUT_MS, MOVE_COMMAND_TIMEOUT_MS,
    SPLIT_WAIT_MS,
};
use crate::base::slot_owners::SlotOwners;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Import, Move, MovePhase};
use crate::command::cross_group::{LIST_LOCKS_ID, RESOLVE_ID};
use crate::command::moves::{MOVE_STATE_ID, MOVE_STEP_ID, TAKE_ID};
use crate::command::{CACHE_SCRIPT_ID, mutation};
use crate::net::resp::owned::Reply;
use crate::net::resp::{self, encode_bulk};
use crate::node::cluster::move_report::{MoveProgress, MoveReport};
use crate::node::cluster::rpc;
use crate::node::groups::split::{invalid_request_error, retryable_error};
use crate::node::groups::{Groups, ok_response};
use crate::raft::{CallError, MembershipChangeError, PeerCall};
use crate::rt::{self, net};

use super::{MoveResult, RETRY_INTERVAL};

/// The id of a request that needs the leader's own knowledge. Its first argument says what is asked.
const LEADER_REQUEST_ID: u16 = 0;

pub(in crate::node::groups) struct Request {
    id: u16,
    arguments: Vec<Vec<u8>>,
}

impl Request {
    pub fn new(id: u16, arguments: Vec<Vec<u8>>) -> Request {
        Request { id, arguments }
    }

    fn with_words(id: u16, first: &str, rest: &[&dyn Display]) -> Request {
        let rest = rest.iter().map(|word| word.to_string().into_bytes());
        Request::new(id, [first.into()].into_iter().chain(rest).collect())
    }

    /// A step of `__move`.
    pub fn step(step: &str, arguments: &[&dyn Display]) -> Request {
        Request::with_words(MOVE_STEP_ID, step, arguments)
    }

    pub fn state() -> Request {
        Request::new(MOVE_STATE_ID, Vec::new())
    }

    /// See [`Groups::serve_leader_request`].
    pub fn to_leader(what: &str, arguments: &[&dyn Display]) -> Request {
        Request::with_words(LEADER_REQUEST_ID, what, arguments)
    }

    pub fn arguments(&self) -> Vec<&[u8]> {
        self.arguments.iter().map(Vec::as_slice).collect()
    }

    pub fn bytes(&self) -> usize {
        self.arguments.iter().map(Vec::len).sum()
    }
}

/// The reply to `__move` and `__moves`.
pub(in crate::node::groups) struct LoggedState {
    pub outgoing: Option<Move>,
    pub import: Option<Import>,
    pub owners: SlotOwners,
}

impl LoggedState {
    pub(super) fn from_reply(reply: Reply) -> MoveResult<LoggedState> {
        let Reply::Array(items) = reply else {
            return retryable_error("unexpected reply");
        };
        let [outgoing, import, owners] = &items[..] else {
            return retryable_error("unexpected reply");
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
        .map_or_else(|| retryable_error("unexpected reply"), Ok)
}

/// Makes the error of an internal command final if the command itself has failed.
pub(super) fn classify(error: MembershipChangeError) -> MembershipChangeError {
    match error {
        MembershipChangeError::Timeout(text) => match text.strip_prefix("ERR ") {
            Some(reason) => MembershipChangeError::Invalid(reason.into()),
            None => MembershipChangeError::Timeout(text.trim_start_matches("TRYAGAIN ").into()),
        },
        other => other,
    }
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

impl Groups {
    /// Sends `request` to the leader of `group` at once. Requests to one leader run in the order in which they are sent.
    pub(super) fn send_to_leader(
        self: &Rc<Self>,
        group: u16,
        request: &Request,
    ) -> LocalBoxFuture<'static, MoveResult<Reply>> {
        let groups = self.clone();
        let no_leader = move || retryable_error(format!("group {group} has no reachable leader"));
        let Some((leader, address)) = self.leader_of(group) else {
            return Box::pin(ready(no_leader()));
        };
        let call = self.call_node_with_encoder(&address, |out| {
            out.put_slice(&self.request_header(PeerCall::MoveSlots));
            out.put_u16_le(group);
            mutation::write_slices(
                out,
                request.id,
                mutation::NO_SINGLE_SLOT,
                0,
                &request.arguments(),
            );
        });
        Box::pin(async move {
            match groups.decode_move_response(call.await) {
                Some(Reply::Error(text)) => Err(classify(MembershipChangeError::Timeout(text))),
                Some(reply) => Ok(reply),
                None => {
                    groups
                        .cluster
                        .group_map
                        .borrow_mut()
                        .invalidate_leader(group, leader);
                    no_leader()
                }
            }
        })
    }

    fn decode_move_response(self: &Rc<Self>, response: Result<Bytes, CallError>) -> Option<Reply> {
        let response = response.ok()?;
        let mut body = rpc::parse_ok(&response)?;
        let length = body.try_get_u32_le().ok()? as usize;
        let reports = body.split_off(..length)?;
        if !reports.is_empty() {
            self.merge_reports(reports);
        }
        resp::parse(body)
    }

    /// Looks up the leader of `group`, if it is not known.
    pub(super) async fn find_leader(self: &Rc<Self>, group: u16) {
        if self.leader_of(group).is_none() && group != self.group().id() {
            self.poll_group(group, false).await;
        }
    }

    /// Sends `request` once, and waits for the reply.
    pub(in crate::node::groups) async fn call_leader(
        self: &Rc<Self>,
        group: u16,
        request: &Request,
    ) -> MoveResult<Reply> {
        self.find_leader(group).await;
        let leader = self.leader_of(group).map(|(id, _)| id);
        let may_weigh = request.id == LEADER_REQUEST_ID
            && matches!(&request.arguments[0][..], b"weigh" | b"sizes");
        let deadline = Instant::now()
            + Duration::from_millis(if may_weigh {
                MOVE_COMMAND_TIMEOUT_MS
            } else {
                MOVE_CALL_TIMEOUT_MS
            });
        let mut response = self.send_to_leader(group, request);
        loop {
            if let Some(reply) = net::with_timeout(5 * RETRY_INTERVAL, &mut response).await {
                return reply;
            }
            if Instant::now() > deadline
                || self.has_stopped()
                || self.leader_of(group).map(|(id, _)| id) != leader
            {
                return retryable_error(format!("group {group} does not respond"));
            }
        }
    }

    /// Like [`Groups::call_leader`], but outlasts an election. The request must be idempotent.
    pub(super) async fn call_group(
        self: &Rc<Self>,
        group: u16,
        request: &Request,
    ) -> MoveResult<Reply> {
        let deadline = Instant::now() + Duration::from_millis(GROUP_DOWN_AFTER_MS);
        loop {
            match self.call_leader(group, request).await {
                Err(MembershipChangeError::Timeout(_))
                    if Instant::now() < deadline && !self.has_stopped() =>
                {
                    rt::sleep(RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    /// Serves the RPC. A command is queued before this function returns, so pieces are logged in their order of arrival.
    pub fn serve_move_call(self: Rc<Self>, body: Bytes) -> LocalBoxFuture<'static, Bytes> {
        let (mut spans, mut command) = (Vec::new(), &body[..]);
        let is_ours = command.try_get_u16_le().ok() == Some(self.group().id())
            && self.is_leader_with_quorum()
            && self.awaited_split().is_none();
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
        let groups = self.clone();
        let reply: LocalBoxFuture<'static, MoveResult<Reply>> = match id {
            TAKE_ID if self.rpc().sequencer.is_memory_full() => {
                Box::pin(ready(invalid_request_error("the target is out of memory")))
            }
            TAKE_ID | MOVE_STEP_ID | MOVE_STATE_ID | CACHE_SCRIPT_ID | RESOLVE_ID
            | LIST_LOCKS_ID => {
                let submitted = self.submit_internal_command(id, &arguments);
                Box::pin(async move { groups.await_internal_command(submitted).await })
            }
            LEADER_REQUEST_ID => {
                let words = Vec::from_iter(
                    arguments
                        .iter()
                        .map(|word| String::from_utf8_lossy(word).into_owned()),
                );
                Box::pin(async move { groups.serve_leader_request(&words).await })
            }
            _ => return Box::pin(ready(rpc::error("unknown request"))),
        };
        Box::pin(async move {
            let reply = reply
                .await
                .unwrap_or_else(|error| Reply::Error(classify(error).to_string()));
            let map = if id == TAKE_ID {
                Vec::new()
            } else {
                self.encode_reports(false)
            };
            let mut response = (map.len() as u32).to_le_bytes().to_vec();
            response.put_slice(&map);
            encode_reply(&reply, &mut response);
            ok_response(&response)
        })
    }

    /// | request | reply |
    /// |---|---|
    /// | `reports` | the group's last moves and its running one |
    /// | `weigh slots free` | the bytes in `slots`, or of all its data if they are below `free` |
    /// | `close` | null once the group refuses imports |
    /// | `resolved id` | the reply to a transaction's part that this leader has run without the coordinator, or null |
    /// | `room` | the bytes that the group can add |
    /// | `begin id target slots`, `import source attempt slots` | as the step of `__move`, or the objection to it |
    async fn serve_leader_request(self: &Rc<Self>, words: &[String]) -> MoveResult<Reply> {
        let parse_slots = |text: &str| {
            text.parse::<SlotSet>()
                .map_err(MembershipChangeError::Invalid)
        };
        match Vec::from_iter(words.iter().map(String::as_str))[..] {
            ["reports"] => {
                self.await_current_catalog().await?;
                Ok(Reply::Array(
                    self.move_reports().iter().map(text_reply).collect(),
                ))
            }
            ["room"] if self.catalog().is_closed() => {
                invalid_request_error(format!("group {} is being retired", self.group().id()))
            }
            ["room"] => Ok(text_reply(
                self.rpc().sequencer.free_memory_bytes().unwrap_or(u64::MAX),
            )),
            ["weigh", slots, free] => {
                let (slots, total) = (parse_slots(slots)?, self.usage.borrow().size().1);
                self.await_current_catalog().await?;
                self.catalog()
                    .objection_to_move(&slots)
                    .map_or(Ok(()), invalid_request_error)?;
                self.check_sole_slot_owner().await?;
                // The reported total is up to a tick old, hence the margin.
                if free.parse().is_ok_and(|free: u64| {
                    free == u64::MAX || total.saturating_add(1 << 26) < free / 2
                }) {
                    return Ok(text_reply(total));
                }
                let sizes = self.slot_sizes().await?;
                Ok(text_reply(
                    slots
                        .iter()
                        .map(|slot| sizes[usize::from(slot)])
                        .sum::<u64>(),
                ))
            }
            ["sizes"] => {
                let (sizes, catalog) = (self.slot_sizes().await?, self.catalog());
                let pairs = catalog
                    .owned_slots()
                    .iter()
                    .map(|slot| [slot.into(), sizes[usize::from(slot)]]);
                let numbers = pairs.filter(|[_, bytes]| *bytes > 0).flatten();
                Ok(Reply::Array(numbers.map(text_reply).collect()))
            }
            ["resolved", id] => Ok(self
                .serve_resolved_reply(id)
                .await
                .map_or(Reply::Nil, |reply| Reply::Bytes(reply.into()))),
            ["close"] => {
                self.clean_up_decisions().await;
                self.run_move_step("close", &[]).await?;
                match self
                    .wait_until(GOSSIP_TIMEOUT_MS, || self.catalog.borrow().is_closed())
                    .await
                {
                    true => Ok(Reply::Nil),
                    false => retryable_error(format!(
                        "group {} has slots, or takes part in a move or a transaction",
                        self.group().id()
                    )),
                }
            }
            [step @ ("begin" | "import"), first, second, slots] => {
                self.begin_unless_splitting(step, [first, second], &parse_slots(slots)?)
                    .await
            }
            _ => invalid_request_error("unknown request"),
        }
    }

    /// Waits until this node's catalog has the steps of moves that are committed by now.
    async fn await_current_catalog(&self) -> MoveResult<()> {
        let logged = LoggedState::from_reply(self.run_internal_command(MOVE_STATE_ID, &[]).await?)?;
        let key = |outgoing: Option<&Move>| outgoing.map(|one| (one.id, one.phase));
        let is_current =
            || key(self.catalog.borrow().outgoing_move()) == key(logged.outgoing.as_ref());
        self.wait_until(RETRY_INTERVAL.as_millis() as u64, is_current)
            .await;
        Ok(())
    }

    /// A split entry cannot be refused when it is applied, so a split and the start of a move exclude each other here.
    async fn begin_unless_splitting(
        &self,
        step: &str,
        [first, second]: [&str; 2],
        slots: &SlotSet,
    ) -> MoveResult<Reply> {
        let group = self.group().id();
        let Some(_splitting) = self.split_lock.try_lock() else {
            return retryable_error(format!("group {group} is being split"));
        };
        let logged = self.run_move_step(step, &[&first, &second, slots]).await?;
        let has_begun = || match step {
            "begin" => first
                .parse()
                .is_ok_and(|id| self.catalog.borrow().has_move(id)),
            _ => second
                .parse()
                .is_ok_and(|attempt| self.catalog.borrow().import_of(attempt).is_some()),
        };
        let is_logged = match step {
            "begin" => logged
                .outgoing
                .is_some_and(|one| one.id.to_string() == first),
            _ => logged
                .import
                .is_some_and(|one| one.attempt.to_string() == second),
        };
        if self
            .wait_until(if is_logged { SPLIT_WAIT_MS } else { 0 }, has_begun)
            .await
        {
            return Ok(Reply::Nil);
        }
        let catalog = self.catalog();
        let objection = match step {
            "begin" => catalog.objection_to_move(slots),
            _ => catalog
                .objection_to_import(slots)
                .map(|reason| format!("group {group} {reason}")),
        };
        match objection {
            Some(reason) if step == "begin" || catalog.is_closed() => invalid_request_error(reason),
            Some(reason) => retryable_error(reason),
            None => Err(Unavailable::Busy("the log makes no progress").into()),
        }
    }

    fn move_reports(&self) -> Vec<MoveReport> {
        let catalog = self.catalog();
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
        ended.chain(self.outgoing_move_report(&catalog)).collect()
    }
}
