//! The relay's side of a *tunnel*, by which two nodes that cannot reach each other exchange calls.
//!
//! The caller authenticates with the class `Tunnel`, and sends one `OpenTunnel` request with the destination's address.
//! After the response, the relay copies the bytes of the two TCP connections, and the caller starts an ordinary
//! handshake with the destination. So the ends authenticate each other, and the relay sees only what the network would.
//!
//! A relay connects only to nodes of its cluster, and only directly. It holds one buffer for each direction.

use std::io;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::future::{Either, select};

use super::channel::Channel;
use super::connection::Reader;
use super::connection_class::{ConnectionClass, REFUSAL, RESPONSE};
use super::dial::{LinkTarget, connect_tcp};
use super::frame::put_frame;
use super::transport::TransportState;
use crate::base::limits::{
    PEER_CONNECT_TIMEOUT_MS, PEER_HANDSHAKE_TIMEOUT_MS, PEER_TCP_TIMEOUT_MS, PEER_TIMEOUT_CHECK_MS,
    TUNNEL_BUFFER_BYTES,
};
use crate::rt::net::{self, Stream};
use crate::rt::socket::TcpProgress;

/// Serves an authenticated connection of the class `Tunnel` until either end closes or stalls.
pub(super) async fn serve(shared: &TransportState, channel: &Channel, mut reader: Reader) {
    let timeout = Duration::from_millis(PEER_HANDSHAKE_TIMEOUT_MS);
    let Some(Ok(request)) = net::with_timeout(timeout, reader.next()).await else {
        return;
    };
    let destination = match ConnectionClass::Tunnel.decode_kind(request.kind) {
        Ok(_) => connect_to_node(shared, &request.payload).await,
        Err(violation) => Err(violation.to_string()),
    };
    let (kind, text) = match &destination {
        Ok(_) => (RESPONSE, ""),
        Err(reason) => (REFUSAL, reason.as_str()),
    };
    let mut response = Vec::new();
    put_frame(&mut response, kind, request.id, |out| {
        out.extend_from_slice(text.as_bytes())
    });
    let ((Ok(()), _), Ok(destination)) = (channel.send(response).await, destination) else {
        return;
    };
    let caller = channel.stream();
    // The destination would take a FIN for the caller's exit, also if it is due to this node's; see `callers.rs`.
    destination.set_reset_on_close(true);
    let stalled = pin!(async {
        while ![caller, &destination]
            .iter()
            .any(|end| end.progress() == TcpProgress::Stalled)
        {
            crate::rt::sleep(Duration::from_millis(PEER_TIMEOUT_CHECK_MS)).await;
        }
    });
    let (requests, responses) = (
        pin!(copy(caller, &destination)),
        pin!(copy(&destination, caller)),
    );
    match select(select(requests, responses), stalled).await {
        Either::Left((Either::Left((Ok(()), _)), _)) if caller.is_closed_by_peer() => {
            destination.set_reset_on_close(false);
            destination.shutdown();
        }
        _ => destination.abort(),
    }
}

async fn connect_to_node(shared: &TransportState, requested: &[u8]) -> Result<Stream, String> {
    let mut addresses = shared.other_nodes().into_keys();
    let address = addresses.find(|address| address.to_string().as_bytes() == requested);
    let address = address.ok_or("the relay knows no such node")?;
    // The caller's fault may lie at the destination, and so affect this node's calls too. A leader is replaced only if
    // most followers have noticed.
    let own_link = LinkTarget::for_calls(&address, ConnectionClass::NodeRpc);
    if let Some(link) = shared.links.borrow().get(&own_link) {
        link.route.borrow_mut().doubt(Instant::now());
    }
    let timeout = Duration::from_millis(PEER_CONNECT_TIMEOUT_MS);
    let connected = net::with_timeout(timeout, connect_tcp(&address, true)).await;
    let stream = connected
        .ok_or("timed out")?
        .map_err(|failure| failure.error.to_string())?;
    let timeout = Duration::from_millis(PEER_TCP_TIMEOUT_MS);
    stream
        .set_timeout(timeout)
        .map_err(|error| error.to_string())?;
    Ok(stream)
}

/// Copies until `from` reaches EOF.
async fn copy(from: &Stream, to: &Stream) -> io::Result<()> {
    let mut buffer = vec![0; TUNNEL_BUFFER_BYTES];
    loop {
        let (count, mut received) = from.receive(buffer).await;
        received.truncate(count?);
        if received.is_empty() {
            return Ok(());
        }
        let (result, sent) = to.send(received).await;
        result?;
        buffer = sent;
        buffer.resize(TUNNEL_BUFFER_BYTES, 0);
    }
}
