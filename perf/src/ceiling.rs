//! An idealized server that shows the throughput ceiling of the benchmark setup. It stores nothing, and finds the end
//! of a request by counting bytes instead of parsing.
//!
//! All requests must have the same length, and all get the same reply. The rate that the closed-loop load generator
//! reaches against this server is the combined limit of client, kernel and loopback: no real server can be measured at
//! a higher rate.

use std::net::TcpListener;

use crate::socket_ring::{Event, SocketRing};

/// The maximum number of replies per send.
const REPLIES_PER_SEND: usize = 1024;

/// Serves one benchmark run after another until the process is killed. For each run, accepts `connections` connections
/// on `listener`, and serves them until all have closed.
///
/// # Errors
/// If the io_uring cannot be created or `accept` fails.
pub fn serve(
    listener: &TcpListener,
    connections: usize,
    request_bytes: usize,
    reply: &[u8],
) -> Result<(), String> {
    let replies = reply.repeat(REPLIES_PER_SEND);
    loop {
        let sockets = (0..connections)
            .map(|_| listener.accept().map(|(socket, _)| socket))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| format!("accepting: {error}"))?;
        let mut ring =
            SocketRing::from_sockets(sockets).map_err(|error| format!("io_uring: {error}"))?;
        if let Err(error) =
            serve_until_all_closed(&mut ring, connections, request_bytes, reply.len(), &replies)
        {
            eprintln!("ceiling: round ended: {error}");
        }
    }
}

fn serve_until_all_closed<'reply>(
    ring: &mut SocketRing<'reply>,
    connections: usize,
    request_bytes: usize,
    reply_bytes: usize,
    replies: &'reply [u8],
) -> std::io::Result<()> {
    let mut received = vec![0; connections];
    let mut dirty = Vec::new();
    let mut events = Vec::new();
    let mut open = connections;
    while open > 0 {
        ring.poll(&mut events, None)?;
        for event in events.drain(..) {
            match event {
                Event::Received {
                    connection,
                    buffer,
                    bytes,
                } => {
                    ring.recycle(buffer);
                    received[connection] += bytes;
                    dirty.push(connection);
                }
                Event::Closed => open -= 1,
                Event::Sent { .. } => {}
            }
        }
        for connection in dirty.drain(..) {
            let mut due = received[connection] / request_bytes;
            received[connection] %= request_bytes;
            while due > 0 {
                let now = due.min(REPLIES_PER_SEND);
                ring.send(connection, &replies[..now * reply_bytes], false)?;
                due -= now;
            }
        }
    }
    Ok(())
}
