//! Allocates server ports for the unit tests, and for `tests/it`, which includes this file as a module.
//!
//! A port stays reserved until the process ends, so a node can restart on it at any time:
//! - A client port and its peer port (the node-to-node port, 10,000 higher) both lie below the kernel's ephemeral
//!   range.
//! - Concurrent test processes take their ports from different blocks of consecutive ports.
//! - A process never hands out a port twice. It claims another block when one is used up.

use std::net::TcpListener;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::Mutex;

/// The offset of a node's peer port from its client port.
pub const PEER_OFFSET: u16 = 10_000;

const FIRST_PORT: u16 = 10_000;
const PORTS_PER_BLOCK: u16 = 600;
/// The number of port blocks, chosen so that the last block ends below the peer ports of the first.
const BLOCK_COUNT: u16 = PEER_OFFSET / PORTS_PER_BLOCK;

/// A block of ports, locked for the life of the process by binding an abstract Unix socket.
struct PortBlock {
    unused_ports: Range<u16>,
    _lock: UnixListener,
}

impl PortBlock {
    fn claim(number: u16) -> Option<PortBlock> {
        let name = SocketAddr::from_abstract_name(format!("quorate-test-ports-{number}")).ok()?;
        let first = FIRST_PORT + number * PORTS_PER_BLOCK;
        Some(PortBlock {
            unused_ports: first..first + PORTS_PER_BLOCK,
            _lock: UnixListener::bind_addr(&name).ok()?,
        })
    }
}

/// Returns a free port whose peer port is free too.
pub fn free_port() -> u16 {
    static CLAIMED_BLOCKS: Mutex<Vec<PortBlock>> = Mutex::new(Vec::new());
    let mut claimed = CLAIMED_BLOCKS.lock().expect("no earlier allocation failed");
    loop {
        let mut unused = claimed.iter_mut().flat_map(|block| &mut block.unused_ports);
        if let Some(port) = unused.find(|port| is_free(*port)) {
            return port;
        }
        let block = (0..BLOCK_COUNT).find_map(PortBlock::claim);
        claimed.push(block.expect("no free block of ports: too many test processes"));
    }
}

/// Whether a node could listen on `port` and on its peer port.
pub fn is_free(port: u16) -> bool {
    [port, port + PEER_OFFSET].into_iter().all(|port| {
        TcpListener::bind(("0.0.0.0", port)).is_ok_and(|listener| {
            // A child process that another thread has just forked holds a copy of this socket until its exec. Closing
            // the descriptor would leave that copy listening; `shutdown` stops both.
            // SAFETY: `shutdown` takes no pointers, and the descriptor is open.
            unsafe { libc::shutdown(listener.as_raw_fd(), libc::SHUT_RDWR) == 0 }
        })
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn no_port_is_handed_out_twice() {
        let mut seen = HashSet::new();
        assert!((0..=PORTS_PER_BLOCK).all(|_| seen.insert(free_port())));
    }
}
