//! An address that stays when its node dies: for clients that know but one.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use super::{Cluster, NodeEndpoint};

/// Takes connections to the first node of a list that accepts them, as a load balancer does.
pub struct Forwarder {
    address: SocketAddr,
    /// Where it can be reached by this process.
    endpoint: NodeEndpoint,
    stopping: Arc<AtomicBool>,
    acceptor: Option<JoinHandle<()>>,
}

impl Forwarder {
    /// Prefers `node`, and takes those behind it in turn when it is gone.
    pub fn start(cluster: &Cluster, node: usize) -> Forwarder {
        let order = (0..cluster.count()).map(|step| (node + step) % cluster.count());
        let nodes: Vec<NodeEndpoint> = order.map(|node| cluster.endpoint(node)).collect();
        let listener = nodes[0].listen();
        let address = listener.local_addr().expect("its own address");
        let endpoint = nodes[0].at(address);
        let stopping = Arc::new(AtomicBool::new(false));
        let stop_flag = stopping.clone();
        Forwarder {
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

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::SeqCst);
        // It looks up.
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
        // Where nobody accepts, the client sees its connection close.
        let found = nodes.iter().find_map(|node| node.stream().ok());
        if let (Ok(client), Some(node)) = (client, found) {
            // A connection that breaks at once is no more than that.
            let _ = relay(client, node);
        }
    }
}

/// Carries bytes both ways, by threads that end with the connections.
fn relay(client: TcpStream, node: TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let directions = [(client.try_clone()?, node.try_clone()?), (node, client)];
    for (mut from, mut to) in directions {
        std::thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            // Whoever ends, ends both: Redis' clients do not close one way alone.
            let _ = from.shutdown(Shutdown::Both);
            let _ = to.shutdown(Shutdown::Both);
        });
    }
    Ok(())
}
