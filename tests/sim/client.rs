//! Simulated client connections. Their requests are dispatched to a core's command engine in the same way as requests
//! read from a socket.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use futures::channel::oneshot;

use quorate::base::config::{Config, Name};
use quorate::client::Flow;
use quorate::client::{Client, ClientView, Clients, WaitHandle};
use quorate::net::resp::{Args, Decoded, Decoder};
use quorate::node::Engine;
use quorate::node::simulated::SimulatedClients;

use crate::reply::Reply;

/// The client connections of one core (event loop) of a simulated server process.
#[derive(Default)]
pub struct SimConnections {
    connections: BTreeMap<u64, Connection>,
    last_connection_id: u64,
    is_serving: bool,
    /// The waits of clients that disconnected during a blocking command. The engine still has to cancel them.
    cancelled_waits: Vec<WaitHandle>,
}

#[derive(Default)]
struct Connection {
    client: Client,
    /// Requests that are not dispatched yet.
    requests: VecDeque<String>,
    /// One sender per expected reply, in order.
    reply_senders: VecDeque<oneshot::Sender<Reply>>,
    /// RESP3 push messages that the client has not read.
    pushes: Vec<Reply>,
}

impl SimConnections {
    pub fn new() -> Rc<RefCell<SimConnections>> {
        Rc::default()
    }

    /// Opens a connection and returns its id.
    pub fn connect(&mut self) -> u64 {
        self.last_connection_id += 1;
        let mut connection = Connection::default();
        connection.client.session.id = self.last_connection_id;
        self.connections.insert(self.last_connection_id, connection);
        self.last_connection_id
    }

    pub fn close(&mut self, id: u64) {
        if let Some(mut connection) = self.connections.remove(&id) {
            self.cancelled_waits
                .extend(connection.client.blocking.cancel());
        }
    }

    pub fn is_open(&self, id: u64) -> bool {
        self.connections.contains_key(&id)
    }

    pub fn take_pushes(&mut self, id: u64) -> Vec<Reply> {
        let connection = self.connections.get_mut(&id);
        connection.map_or(Vec::new(), |connection| {
            std::mem::take(&mut connection.pushes)
        })
    }

    /// Queues an inline command. If the process dies first, no reply arrives.
    pub fn send(&mut self, id: u64, request: &str) -> oneshot::Receiver<Reply> {
        if let Some(connection) = self.connections.get_mut(&id) {
            if connection.requests.is_empty() {
                connection.client.backlog.on_new_request();
            }
            connection.requests.push_back(format!("{request}\r\n"));
        }
        self.next_reply(id)
    }

    /// Returns a receiver for one more reply, without sending a request.
    pub fn next_reply(&mut self, id: u64) -> oneshot::Receiver<Reply> {
        let (sender, receiver) = oneshot::channel();
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.reply_senders.push_back(sender);
        }
        receiver
    }
}

/// Decodes an inline command with the real decoder, and passes its arguments to `run`.
fn with_decoded_args<R>(request: &str, run: impl FnOnce(Args<'_>) -> R) -> R {
    let mut decoder = Decoder::default();
    let decoded = decoder.decode(request.as_bytes());
    assert!(matches!(decoded, Ok(Decoded::Inline(_))), "{request}");
    run(Args::new(decoder.inline_buffer(), decoder.spans()))
}

impl Clients for SimConnections {
    fn client(&mut self, id: u64) -> Option<&mut Client> {
        self.connections
            .get_mut(&id)
            .map(|connection| &mut connection.client)
    }

    fn for_each(&mut self, visit: &mut dyn FnMut(ClientView<'_>)) {
        for (id, connection) in &self.connections {
            visit(ClientView {
                id: *id,
                session: &connection.client.session,
                descriptor: 0,
                input_bytes: 0,
                output_bytes: 0,
                memory_bytes: 0,
                is_sending: false,
                is_blocked: connection.client.is_blocked(),
            });
        }
    }

    fn kill(&mut self, id: u64) {
        self.close(id);
    }

    fn take_cancelled_waits(&mut self) -> Vec<WaitHandle> {
        std::mem::take(&mut self.cancelled_waits)
    }

    fn configure(&mut self, _config: &Config, _names: &[Name]) {}
}

impl SimulatedClients for SimConnections {
    fn open(&mut self) {
        self.is_serving = true;
    }

    fn resume(&mut self, engine: &mut Engine) -> bool {
        let mut made_progress = false;
        if !self.is_serving {
            return false;
        }
        for (id, connection) in &mut self.connections {
            while engine.has_capacity()
                && let Some(request) = connection.requests.front()
            {
                let flow = with_decoded_args(request, |args| {
                    let resolved = engine.resolve(&connection.client, args);
                    engine.dispatch(&mut connection.client, *id, &resolved, args)
                });
                if flow == Flow::Retry {
                    break;
                }
                made_progress = true;
                connection.requests.pop_front();
            }
        }
        made_progress
    }

    fn flush(&mut self) {
        for connection in self.connections.values_mut() {
            while let Some((reply, length)) = Reply::parse(&connection.client.out) {
                let is_push = connection.client.out[0] == b'>';
                connection.client.out.drain(..length);
                if is_push {
                    connection.pushes.push(reply);
                } else if let Some(sender) = connection.reply_senders.pop_front() {
                    // The client may have timed out.
                    let _ = sender.send(reply);
                }
                if connection.client.out.is_empty() {
                    break;
                }
            }
        }
    }
}
