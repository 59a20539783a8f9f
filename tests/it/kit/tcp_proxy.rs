//! A TCP proxy whose address survives the death of a node, for clients that take only one address. It can also stand
//! between nodes, to reset their connections.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use super::{Cluster, NodeEndpoint};

/// Forwards connections to the first node of a list that accepts them, as a load balancer does.
pub struct TcpProxy {
    address: SocketAddr,
    /// The endpoint at which this process reaches the proxy.
    endpoint: NodeEndpoint,
    stopping: Arc<AtomicBool>,
    refusing: Arc<AtomicBool>,
    accepted: Arc<Mutex<Vec<TcpStream>>>,
    acceptor: Option<JoinHandle<()>>,
}

impl TcpProxy {
    /// Prefers `node`, and falls back to the following nodes in order.
    pub fn start(cluster: &Cluster, node: usize) -> TcpProxy {
        let order = (0..cluster.node_count()).map(|step| (node + step) % cluster.node_count());
        TcpProxy::to_endpoints(order.map(|node| cluster.endpoint(node)).collect())
    }

    /// Forwards connections to the peer port of `node`.
    pub fn to_peer_port(cluster: &Cluster, node: usize) -> TcpProxy {
        TcpProxy::to_port(cluster, node, cluster.peer_port(node))
    }

    /// Forwards connections to a port in the namespace of `node`.
    pub fn to_port(cluster: &Cluster, node: usize, port: u16) -> TcpProxy {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        TcpProxy::to_endpoints(vec![cluster.endpoint(node).with_address(address)])
    }

    fn to_endpoints(nodes: Vec<NodeEndpoint>) -> TcpProxy {
        let listener = nodes[0].listen();
        let address = listener.local_addr().expect("its own address");
        let endpoint = nodes[0].with_address(address);
        let stopping = Arc::new(AtomicBool::new(false));
        let accepted = Arc::<Mutex<Vec<TcpStream>>>::default();
        let refusing = Arc::<AtomicBool>::default();
        let (stop_flag, streams) = (stopping.clone(), accepted.clone());
        TcpProxy {
            address,
            endpoint,
            refusing: refusing.clone(),
            stopping,
            accepted,
            acceptor: Some(std::thread::spawn(move || {
                accept(&listener, &nodes, &stop_flag, &refusing, &streams)
            })),
        }
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Starts or ends an outage, in which every connection is closed at once.
    pub fn set_refusing(&self, is_refusing: bool) {
        self.refusing.store(is_refusing, Ordering::SeqCst);
        self.reset_connections();
    }

    /// Closes all current connections.
    pub fn reset_connections(&self) {
        for stream in self.accepted.lock().unwrap().drain(..) {
            // It may be closed already.
            let _ = stream.shutdown(Shutdown::Both);
        }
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

fn accept(
    listener: &TcpListener,
    nodes: &[NodeEndpoint],
    stopping: &AtomicBool,
    refusing: &AtomicBool,
    accepted: &Mutex<Vec<TcpStream>>,
) {
    for client in listener.incoming() {
        if stopping.load(Ordering::SeqCst) {
            return;
        }
        if refusing.load(Ordering::SeqCst) {
            continue;
        }
        accepted
            .lock()
            .unwrap()
            .retain(|stream| stream.peer_addr().is_ok());
        // If no node accepts, the client sees its connection close.
        let found = nodes.iter().find_map(|node| node.stream().ok());
        if let (Ok(client), Some(node)) = (client, found) {
            accepted.lock().unwrap().extend(client.try_clone());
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
