//! A TCP proxy whose address survives the death of a node, for clients that take only one address.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use super::{Cluster, NodeEndpoint};

/// Forwards connections to the first node of a list that accepts them, as a load balancer does.
pub struct TcpProxy {
    address: SocketAddr,
    /// The endpoint at which this process reaches the proxy.
    endpoint: NodeEndpoint,
    stopping: Arc<AtomicBool>,
    acceptor: Option<JoinHandle<()>>,
}

impl TcpProxy {
    /// Prefers `node`, and falls back to the following nodes in order.
    pub fn start(cluster: &Cluster, node: usize) -> TcpProxy {
        let order = (0..cluster.node_count()).map(|step| (node + step) % cluster.node_count());
        let nodes: Vec<NodeEndpoint> = order.map(|node| cluster.endpoint(node)).collect();
        let listener = nodes[0].listen();
        let address = listener.local_addr().expect("its own address");
        let endpoint = nodes[0].with_address(address);
        let stopping = Arc::new(AtomicBool::new(false));
        let stop_flag = stopping.clone();
        TcpProxy {
            address,
            endpoint,
            stopping,
            acceptor: Some(std::thread::spawn(move || {
                accept(&listener, &nodes, &stop_flag)
            })),
        }
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for TcpProxy {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::SeqCst);
        // Wake the thread from `accept`.
        let _ = self.endpoint.stream();
        if let Some(acceptor) = self.acceptor.take() {
            let _ = acceptor.join();
        }
    }
}

fn accept(listener: &TcpListener, nodes: &[NodeEndpoint], stopping: &AtomicBool) {
    for client in listener.incoming() {
        if stopping.load(Ordering::SeqCst) {
            return;
        }
        // If no node accepts, the client sees its connection close.
        let found = nodes.iter().find_map(|node| node.stream().ok());
        if let (Ok(client), Some(node)) = (client, found) {
            // Ignore a connection that breaks at once.
            let _ = relay(client, node);
        }
    }
}

/// Copies bytes in both directions, on threads that exit when the connections close.
fn relay(client: TcpStream, node: TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let directions = [(client.try_clone()?, node.try_clone()?), (node, client)];
    for (mut from, mut to) in directions {
        std::thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            // Close both sides fully: Redis clients do not half-close.
            let _ = from.shutdown(Shutdown::Both);
            let _ = to.shutdown(Shutdown::Both);
        });
    }
    Ok(())
}
