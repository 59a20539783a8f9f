//! Asks the members of a cluster, by their addresses, whether they are there: for a node that does not run.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::address::NodeAddress;
use crate::raft::{CallError, Member, Transport};
use crate::rt::{self, net};

use super::membership_rpc::{HELLO, LOG_END};
pub use super::membership_rpc::{Introduction, LogEnd};
use super::{membership_rpc, rpc};

/// For how long a member is asked that does not answer, and the pause between.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// Where a member's log ends, and whether it votes.
///
/// # Errors
/// Why it counts as gone: nobody answers there, or another node does.
pub async fn log_end_of(transport: &Transport, member: &Member) -> Result<LogEnd, String> {
    let address: NodeAddress = member.address.parse()?;
    let begun = Instant::now();
    loop {
        let asked = net::within(ANSWER_WITHIN, ask(transport, member.id, &address)).await;
        let why = match asked {
            Some(Ok(answer)) => return answer,
            Some(Err(error)) => error.to_string(),
            None => "no answer".to_string(),
        };
        if begun.elapsed() > ANSWER_WITHIN {
            return Err(why);
        }
        rt::sleep(ASK_AGAIN).await;
    }
}

async fn ask(
    transport: &Transport,
    id: u64,
    address: &NodeAddress,
) -> Result<Result<LogEnd, String>, CallError> {
    if hello(transport, address).await?.node_id != id {
        return Ok(Err(
            "a different node, started without data, has this address".to_string(),
        ));
    }
    let end = transport.call(address, Bytes::from_static(&[LOG_END]));
    let end = end.await?;
    let end = rpc::done(&end).and_then(membership_rpc::log_end);
    end.map(Ok).ok_or_else(garbled)
}

/// Who the node at an address is.
///
/// # Errors
/// None answers.
pub async fn hello(
    transport: &Transport,
    address: &NodeAddress,
) -> Result<Introduction, CallError> {
    let answer = transport
        .call(address, Bytes::from_static(&[HELLO]))
        .await?;
    membership_rpc::introduction(&answer).ok_or_else(garbled)
}

fn garbled() -> CallError {
    CallError::Refused("unexpected reply".to_string())
}
