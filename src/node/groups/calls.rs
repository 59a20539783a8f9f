//! Sends the RPCs (*calls*) that forward local clients' commands to the Raft groups that own their slots.

use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures::future::join_all;

use crate::base::clock;
use crate::base::limits::{GOSSIP_TIMEOUT_MS, SHARED_CATALOG_WAIT_MS};
use crate::node::cluster::acks::ReplicaWait;
use crate::node::cluster::rpc;
use crate::node::order::remote::{Outcome, RemoteReplies};
use crate::raft::{CallError, PeerCall};
use crate::rt::{self, net};
use crate::shard::ForwardedCommand;

use super::Groups;
use super::forwarder::{ForwardedCommandReply, GroupCall};

impl Groups {
    /// Queues commands for other groups. [`Groups::send_pending_calls`] sends them.
    pub fn queue_for_forwarding(&self, commands: Vec<ForwardedCommand>) {
        let (mut forwarder, map) = (self.forwarder.borrow_mut(), self.cluster.group_map.borrow());
        let now_ms = clock::monotonic_ms();
        for command in commands {
            forwarder.push(command, &map, now_ms);
        }
    }

    /// Whether the event loop has commands to forward, or replies to pass to clients.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.forwarder.borrow().has_work()
    }

    #[inline]
    pub fn take_replies(&self) -> Vec<ForwardedCommandReply> {
        self.forwarder.borrow_mut().take_replies()
    }

    /// Starts every RPC that is ready to be sent, and any split maintenance that is due. Called once per event loop
    /// iteration.
    #[inline]
    pub fn send_pending_calls(self: &Rc<Self>) {
        self.add_new_groups_to_pubsub_relay();
        if self.is_maintenance_due.take() {
            self.run_split_maintenance();
        }
        if self.has_work() {
            self.send_calls();
        }
    }

    fn send_calls(self: &Rc<Self>) {
        let (calls, leaderless) = self.forwarder.borrow_mut().take_calls(
            &self.cluster.group_map.borrow(),
            |id| self.leader_of(id),
            clock::monotonic_ms(),
        );
        for call in calls {
            self.spawn_call(call);
        }
        for (id, backoff_ms) in leaderless {
            let groups = self.clone();
            rt::spawn(async move {
                rt::sleep(Duration::from_millis(backoff_ms)).await;
                if id != groups.group().id() {
                    groups.poll_group(id, true).await;
                }
                groups.forwarder.borrow_mut().on_lookup_done(id);
                groups.rpc().sequencer.parker().notify();
            });
        }
    }

    pub(super) fn expire_calls(&self) {
        let leader_of = |id| self.leader_of(id).map(|(leader, _)| leader);
        let map = self.cluster.group_map.borrow();
        let mut forwarder = self.forwarder.borrow_mut();
        forwarder.expire(&map, leader_of, clock::monotonic_ms());
    }

    fn spawn_call(self: &Rc<Self>, call: GroupCall) {
        let GroupCall {
            id,
            group,
            leader,
            changes_shared_catalog,
        } = call;
        let header = self.request_header(PeerCall::RunForwardedCommands);
        let response = self.call_node_with_encoder(&leader.1, |out| {
            out.put_slice(&header);
            out.put_u16_le(group);
            out.put_u8(changes_shared_catalog.into());
            self.forwarder.borrow().request(id).encode(out);
        });
        let groups = self.clone();
        rt::spawn(async move {
            let (outcome, reports, revision) = match response.await {
                Ok(response) => {
                    decode_response(response).unwrap_or((Outcome::Unknown, Bytes::new(), 0))
                }
                // The node does not accept RPCs yet, so none of the commands has run.
                Err(CallError::Refused(_)) => (Outcome::Refused, Bytes::new(), 0),
                Err(error) => (Outcome::from_error(&error), Bytes::new(), 0),
            };
            if !matches!(outcome, Outcome::Done(..)) {
                groups
                    .cluster
                    .group_map
                    .borrow_mut()
                    .invalidate_leader(group, leader.0);
            }
            if !reports.is_empty() {
                groups.merge_reports(&reports);
            }
            // If the commands changed the shared catalog (settings, users, scripts), wait until the change reaches this
            // node: the client's next command, such as `AUTH`, may depend on it.
            let has_arrived = || groups.catalog.borrow().revision() >= revision;
            if changes_shared_catalog && groups.group().has_quorum() {
                groups.wait_until(SHARED_CATALOG_WAIT_MS, has_arrived).await;
            }
            let map = groups.cluster.group_map.borrow();
            groups
                .forwarder
                .borrow_mut()
                .on_call_done(id, outcome, &map);
            groups.rpc().sequencer.parker().notify();
        });
    }

    /// Implements `WAIT` and `WAITAOF` for writes that ran in other groups. `write_positions` holds the group id and
    /// log index of each. Returns the lowest count of acknowledging replicas in any of those groups, once every group
    /// has enough or after about `timeout`.
    pub async fn wait_for_acks(
        self: &Rc<Self>,
        wait: ReplicaWait,
        write_positions: &[(u16, u64)],
        timeout: Duration,
    ) -> usize {
        let query = async |(group, index): &(u16, u64)| -> Option<usize> {
            let (_, leader) = self.leader_of(*group)?;
            let mut request = self.request_header(PeerCall::WaitForForwardedWriteAcks);
            request.put_u16_le(*group);
            request.put_u64_le(*index);
            request.put_slice(&[wait.replicas, wait.on_disk.into()]);
            request.put_u16_le(timeout.as_millis() as u16);
            let call_timeout = timeout + Duration::from_millis(GOSSIP_TIMEOUT_MS);
            let response = net::with_timeout(call_timeout, self.call_node(&leader, request))
                .await?
                .ok()?;
            Some((*rpc::parse_ok(&response)?.first()?).into())
        };
        let counts = join_all(write_positions.iter().map(query)).await;
        if counts.contains(&None) {
            // Some group did not respond. Sleep to avoid a busy loop, because the caller retries at once.
            rt::sleep(timeout).await;
        }
        counts
            .into_iter()
            .map(|count| count.unwrap_or(0))
            .min()
            .unwrap_or(usize::MAX)
    }
}

/// Decodes the response to forwarded commands into their outcome, the responder's encoded group map (which may be
/// empty), and the revision of the shared catalog.
fn decode_response(mut response: Bytes) -> Option<(Outcome<RemoteReplies>, Bytes, u64)> {
    if rpc::parse_error(&response).is_some() {
        return Some((Outcome::Refused, Bytes::new(), 0));
    }
    let status = response.try_get_u8().ok()?;
    let revision = response.try_get_u64_le().ok()?;
    let length = response.try_get_u32_le().ok()? as usize;
    let reports = (length <= response.len()).then(|| response.split_to(length))?;
    Some((Outcome::decode(status, response)?, reports, revision))
}
