//! Runs the commands that nodes of other Raft groups forward to this group's leader. They take the same path into the
//! log as the commands that a follower proxies to its leader (`order::proxied`). The sending node has already checked
//! the user's permissions.
//!
//! The format of a response:
//!
//! | type | field |
//! |---|---|
//! | u8 | status. 0: executed; 1: rejected; 2: outcome unknown; 3: rejected, and only an error text follows; 4: rejected for lack of memory (`reserve.rs`) |
//! | u64 | the revision of the shared catalog (settings, users, scripts) if the commands changed it, otherwise 0 |
//! | u32, bytes | length of the group map, and the map; empty unless the sender's map is evidently outdated |
//! | remaining bytes | the commands' replies, in the format that `order::remote` describes; after status 4, see `NoRoom` |

use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::{LocalBoxFuture, ready};

use crate::base::error::Unavailable;
use crate::base::limits::WAIT_LONG_POLL_MS;
use crate::base::payload::Payload;
use crate::command::cross_group::{MISROUTED_REPLY, carries_part};
use crate::command::{
    EXEC_ID, Flags, Group, ONCE_ID, Spec, by_id, custom, decode_queued_command, mutation,
    transaction_args,
};
use crate::net::resp::Error;
use crate::node::cluster::acks::ReplicaWait;
use crate::node::cluster::rpc;
use crate::node::order::call_id::CallId;
use crate::node::order::remote::{
    REQUEST_FLAG_ALL_VOTERS, REQUEST_FLAG_DIVISIBLE, STATUS_NO_ROOM, STATUS_REFUSED,
    STATUS_UNKNOWN, commands_of_request, decode_replies, rewrite_request,
};
use crate::raft::response::OK;
use crate::rt;

use super::gossip::Gossip;
use super::local_node::{LocalNode, ok_response};
use super::mirror::CatalogMirror;
use super::reserve::{CallReservation, CallReservations, NoRoom};
use super::transactions::Locks;

pub struct ForwardedCommandServer {
    node: Rc<LocalNode>,
    gossip: Rc<Gossip>,
    locks: Rc<Locks>,
    mirror: Rc<CatalogMirror>,
    pub reservations: Rc<CallReservations>,
}

impl ForwardedCommandServer {
    pub fn new(
        node: &Rc<LocalNode>,
        gossip: &Rc<Gossip>,
        locks: &Rc<Locks>,
        mirror: &Rc<CatalogMirror>,
    ) -> Rc<ForwardedCommandServer> {
        Rc::new(ForwardedCommandServer {
            node: node.clone(),
            gossip: gossip.clone(),
            locks: locks.clone(),
            mirror: mirror.clone(),
            reservations: CallReservations::new(node),
        })
    }

    /// Executes forwarded commands. They are queued before this function returns, so successive RPCs run in their order
    /// of arrival.
    pub fn serve_forwarded_commands(
        self: Rc<Self>,
        body: &Bytes,
        id: Option<CallId>,
    ) -> LocalBoxFuture<'static, Bytes> {
        let header = body.first_chunk::<3>();
        let is_local_group =
            |header: &&[u8; 3]| header[..2] == self.node.group().id().to_le_bytes();
        let Some([_, _, is_shared]) = header
            .filter(is_local_group)
            .filter(|_| self.node.is_leader_with_quorum() && self.node.awaited_split().is_none())
            .filter(|_| !self.node.rpc().sequencer.is_quarantined())
            .filter(|_| id.is_none_or(|id| self.node.rpc().may_accept_call(&id)))
            .copied()
        else {
            return Box::pin(ready(self.build_response(STATUS_REFUSED, 0, true, &[])));
        };
        let (commands, sender) = (body.slice(3..), id.map(|id| id.sender));
        if let Some(NoRoom(needs)) = self.writes_that_await_memory(&commands) {
            return Box::pin(ready(self.build_response(STATUS_NO_ROOM, 0, false, &needs)));
        }
        let request = self
            .locks
            .admit_locks(commands.clone(), sender)
            .and_then(|request| self.check_admission(request));
        let reservation = match request.as_ref().map(|one| self.reservations.reserve(one)) {
            Some(Err(NoRoom(needs))) => {
                return Box::pin(ready(self.build_response(STATUS_NO_ROOM, 0, false, &needs)));
            }
            Some(Ok(reservation)) => reservation,
            None => None,
        };
        let Some(served) =
            request.and_then(|one| self.node.rpc().sequencer.submit_proxied_request(one, id))
        else {
            return Box::pin(ready(rpc::error("cannot parse the forwarded commands")));
        };
        Box::pin(async move {
            let replies = match self.node.unless_stopped(served).await {
                Some(Ok(Some(replies))) => replies,
                Some(Ok(None)) => return self.build_response(STATUS_REFUSED, 0, true, &[]),
                Some(Err(_)) | None => return self.build_response(STATUS_UNKNOWN, 0, false, &[]),
            };
            reservation.into_iter().for_each(CallReservation::end);
            let revision = match is_shared {
                0 => 0,
                _ => self.mirror.propagate_catalog().await,
            };
            let parsed = decode_replies(replies.clone()).unwrap_or_default().replies;
            sender.inspect(|sender| self.locks.update_lock_queue(&commands, *sender, &parsed));
            let has_moved = parsed
                .iter()
                .any(|reply| reply.is_empty() || reply == MISROUTED_REPLY);
            self.build_response(OK, revision, has_moved, &replies)
        })
    }

    fn build_response(&self, kind: u8, revision: u64, with_map: bool, replies: &[u8]) -> Bytes {
        let map = if with_map {
            self.gossip.encode_reports(true)
        } else {
            Vec::new()
        };
        let mut response = BytesMut::with_capacity(13 + map.len() + replies.len());
        response.put_u8(kind);
        response.put_u64_le(revision);
        response.put_u32_le(map.len() as u32);
        response.put_slice(&map);
        response.put_slice(replies);
        response.freeze()
    }

    /// Like a local write, one that may need memory waits while the memory is full and some is being freed, as after a
    /// flush. Its sender tries again.
    fn writes_that_await_memory(&self, request: &[u8]) -> Option<NoRoom> {
        // Before the memory usage, because the freeing may finish between the two checks.
        let may_wait = rt::is_discarding() && request.first()? & REQUEST_FLAG_DIVISIBLE != 0;
        if !may_wait || !self.node.rpc().sequencer.is_memory_full() {
            return None;
        }
        let may_grow = |command| {
            let spec = mutation::parse_header(command).and_then(|header| by_id(header.id));
            let is_script = |spec: &Spec| spec.group == Group::Scripting && spec.writes();
            oom_error(command).is_some()
                || spec.is_some_and(|spec| is_script(spec) || spec.id == ONCE_ID)
        };
        let needs = Vec::from_iter(commands_of_request(request)?.map(may_grow).map(u8::from));
        needs.contains(&1).then_some(NoRoom(needs))
    }

    /// Applies the admission checks that only this group can make: whether its memory is full, and whether all its
    /// voters are reachable.
    fn check_admission(&self, request: Bytes) -> Option<Bytes> {
        if request.first()? & REQUEST_FLAG_ALL_VOTERS != 0
            && self.node.rpc().acks.has_unreachable_voter()
        {
            let error = Unavailable::NoReplicas.to_string();
            return rewrite_request(&request, REQUEST_FLAG_ALL_VOTERS, |_, out| {
                append_error_command(&error, out)
            });
        }
        match self.node.rpc().sequencer.is_memory_full() {
            true => rewrite_request(&request, 0, append_write_when_memory_full),
            false => Some(request),
        }
    }

    /// Serves `WAIT` or `WAITAOF` for a write that another node has forwarded.
    pub async fn serve_replica_acks(self: Rc<Self>, mut body: Bytes) -> Bytes {
        let mut decode = || {
            body.read_u16().filter(|id| *id == self.node.group().id())?;
            let wait = ReplicaWait {
                index: body.read_u64()?,
                replicas: body.read_u8()?,
                on_disk: body.read_bool()?,
                deadline_ms: 0,
                ack_count: 0,
                started_on_primary: true,
            };
            Some((wait, u64::from(body.read_u16()?)))
        };
        let Some((wait, timeout_ms)) = decode() else {
            return rpc::error("this node is not of that group");
        };
        let timeout = Duration::from_millis(timeout_ms.min(WAIT_LONG_POLL_MS));
        match self.node.rpc().acks.wait_for_replicas(wait, timeout).await {
            Ok(count) => ok_response(&[count as u8]),
            Err(error) => rpc::error(&error.to_string()),
        }
    }
}

/// Appends a command that does nothing but reply with `error`.
fn append_error_command(error: &str, out: &mut Vec<u8>) {
    let id = crate::command::ERROR_REPLY_ID;
    mutation::write_slices(out, id, mutation::NO_SINGLE_SLOT, 0, &[error.as_bytes()]);
}

/// Appends what to log for the write `command` while `maxmemory` is reached: an OOM error reply if the command needs
/// memory, otherwise the command itself with its memory-full flag set.
fn append_write_when_memory_full(command: &[u8], out: &mut Vec<u8>) {
    match oom_error(command) {
        Some(error) => append_error_command(&error, out),
        None => {
            let start = out.len();
            out.extend_from_slice(command);
            mutation::set_memory_full(&mut out[start..]);
        }
    }
}

/// The OOM error reply for a `DENYOOM` command or a transaction that contains one; `None` for any other command.
fn oom_error(command: &[u8]) -> Option<String> {
    let (header, mut spans, mut inner) = (mutation::parse_header(command)?, Vec::new(), Vec::new());
    let (spec, args) = custom::resolve_placeholder(
        by_id(header.id)?,
        mutation::parse_args(command, header, &mut spans)?,
    );
    let error = Error::OUT_OF_MEMORY.0;
    if spec.id != EXEC_ID && !carries_part(spec.id) {
        return spec.flags.has(Flags::DENYOOM).then(|| error.to_string());
    }
    let mut needs_memory = |queued| {
        decode_queued_command(queued, &mut inner)
            .is_some_and(|(spec, ..)| spec.flags.has(Flags::DENYOOM))
    };
    let needs_memory = transaction_args(spec, args)?
        .iter_from(2)
        .any(&mut needs_memory);
    needs_memory.then(|| match spec.id {
        EXEC_ID => Error::OUT_OF_MEMORY.discarding_transaction().0.to_string(),
        _ => error.to_string(),
    })
}
