//! Simulated client connections. Their requests enter a core's engine as those from a socket do.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use futures::channel::oneshot;

use quorate::base::config::{Config, Name};
use quorate::base::metrics::Counters;
use quorate::client::Flow;
use quorate::client::{Client, ClientView, Clients, Wait};
use quorate::net::resp::{Args, Decoded, Decoder};
use quorate::node::Engine;
use quorate::node::simulated::SimulatedFront;

use crate::reply::Reply;

/// The connections of one core of one process.
#[derive(Default)]
pub struct SimConnections {
    connections: BTreeMap<u64, Connection>,
    next: u64,
    open: bool,
    /// The waits of blocked connections that have closed.
    abandoned_waits: Vec<Wait>,
}

#[derive(Default)]
struct Connection {
    client: Client,
    /// Requests that are not dispatched yet.
    requests: VecDeque<String>,
    /// One sender per expected reply, in order.
    reply_senders: VecDeque<oneshot::Sender<Reply>>,
}

impl SimConnections {
    pub fn new() -> Rc<RefCell<SimConnections>> {
        Rc::default()
    }

    /// Opens a connection and returns its id.
    pub fn connect(&mut self) -> u64 {
        self.next += 1;
        let mut connection = Connection::default();
        connection.client.session.id = self.next;
        self.connections.insert(self.next, connection);
        self.next
    }

    pub fn close(&mut self, id: u64) {
        if let Some(mut connection) = self.connections.remove(&id) {
            self.abandoned_waits
                .extend(connection.client.blocking.cancel());
        }
    }

    /// Queues an inline command. If the process dies first, no reply arrives.
    pub fn send(&mut self, id: u64, request: &str) -> oneshot::Receiver<Reply> {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.requests.push_back(format!("{request}\r\n"));
        }
        self.listen(id)
    }

    /// Awaits one more reply.
    pub fn listen(&mut self, id: u64) -> oneshot::Receiver<Reply> {
        let (sender, receiver) = oneshot::channel();
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.reply_senders.push_back(sender);
        }
        receiver
    }
}

/// Decodes an inline command with the real decoder, and passes its arguments to `run`.
fn with_args<R>(request: &str, run: impl FnOnce(Args<'_>) -> R) -> R {
    let mut decoder = Decoder::default();
    let decoded = decoder.decode(request.as_bytes());
    assert!(matches!(decoded, Ok(Decoded::Inline(_))), "{request}");
    run(Args::new(decoder.inline(), decoder.spans()))
}

impl Clients for SimConnections {
    fn client(&mut self, id: u64) -> Option<&mut Client> {
        self.connections.get_mut(&id).map(|one| &mut one.client)
    }

    fn each(&mut self, visit: &mut dyn FnMut(ClientView<'_>)) {
        for (id, one) in &self.connections {
            visit(ClientView {
                id: *id,
                session: &one.client.session,
                descriptor: 0,
                input_bytes: 0,
                output_bytes: 0,
                is_blocked: one.client.is_blocked(),
            });
        }
    }

    fn count(&self, _counters: &mut Counters) {}

    fn kill(&mut self, id: u64) {
        self.close(id);
    }

    fn take_cancelled_waits(&mut self) -> Vec<Wait> {
        std::mem::take(&mut self.abandoned_waits)
    }

    fn configure(&mut self, _config: &Config, _names: &[Name]) {}
}

impl SimulatedFront for SimConnections {
    fn open(&mut self) {
        self.open = true;
    }

    fn resume(&mut self, engine: &mut Engine) -> bool {
        let mut any = false;
        if !self.open {
            return false;
        }
        for (id, one) in &mut self.connections {
            while engine.has_capacity()
                && let Some(request) = one.requests.front()
            {
                let flow = with_args(request, |args| {
                    let resolved = engine.resolve(&one.client, args);
                    engine.dispatch(&mut one.client, *id, &resolved, args)
                });
                if flow == Flow::Wait {
                    break;
                }
                any = true;
                one.requests.pop_front();
            }
        }
        any
    }

    fn flush(&mut self) {
        for one in self.connections.values_mut() {
            while let Some((reply, length)) = Reply::read(&one.client.out) {
                one.client.out.drain(..length);
                if let Some(sender) = one.reply_senders.pop_front() {
                    // The client may have timed out.
                    let _ = sender.send(reply);
                }
                if one.client.out.is_empty() {
                    break;
                }
            }
        }
    }
}
