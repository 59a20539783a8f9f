//! Probes the members of a cluster by address, on behalf of a node whose Raft group is not running.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::base::address::NodeAddress;
use crate::raft::{CallError, Member, PeerCall, Transport};
use crate::rt::{self, net};

pub use super::membership_rpc::{HelloResponse, LogEnd};
use super::{membership_rpc, rpc};

/// How long to keep retrying an unresponsive member, and the delay between attempts.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Asks a member for the position of its last log entry, and whether it refuses to vote because it may have lost
/// entries in a crash.
///
/// # Errors
/// If no node responds at the member's address, or a different node does.
pub async fn fetch_log_end(transport: &Transport, member: &Member) -> Result<LogEnd, String> {
    let address: NodeAddress = member.address.parse()?;
    let started = Instant::now();
    loop {
        let result = net::with_timeout(
            PROBE_TIMEOUT,
            try_fetch_log_end(transport, member.id, &address),
        )
        .await;
        let reason = match result {
            Some(Ok(response)) => return response,
            Some(Err(error)) => error.to_string(),
            None => "no answer".to_string(),
        };
        if started.elapsed() > PROBE_TIMEOUT {
            return Err(reason);
        }
        rt::sleep(RETRY_DELAY).await;
    }
}

async fn try_fetch_log_end(
    transport: &Transport,
    id: u64,
    address: &NodeAddress,
) -> Result<Result<LogEnd, String>, CallError> {
    if hello(transport, address).await?.node_id != id {
        return Ok(Err(
            "a different node, started without data, has this address".to_string(),
        ));
    }
    let end = transport.call(address, Bytes::from_static(&[PeerCall::LogEnd as u8]));
    let end = end.await?;
    let end = rpc::parse_ok(&end).and_then(membership_rpc::decode_log_end);
    end.map(Ok).ok_or_else(invalid_response)
}

/// Identifies the node at `address`.
///
/// # Errors
/// If no valid response arrives.
pub async fn hello(
    transport: &Transport,
    address: &NodeAddress,
) -> Result<HelloResponse, CallError> {
    let response = transport
        .call(address, Bytes::from_static(&[PeerCall::Hello as u8]))
        .await?;
    membership_rpc::decode_hello(&response).ok_or_else(invalid_response)
}

fn invalid_response() -> CallError {
    CallError::Refused("unexpected reply".to_string())
}
