//! One of the two servers (quorate or Redis) in a differential test, with its clients. A test case is a sequence of
//! steps, in each of which one client sends requests or reconnects.

use std::time::{Duration, Instant};

use crate::kit::{Connection, SeededRng, TEST_TIMEOUT, Value, field};

use super::grammar::Step;

/// Timeout for a step's replies. Longer than any of the server's own timeouts.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

struct Client {
    connection: Connection,
    id: String,
    protocol: &'static str,
    /// The number of requests that have no reply yet.
    pending_replies: usize,
}

impl Client {
    fn connect(port: u16, protocol: &'static str) -> Client {
        let mut connection = Connection::open(port, TEST_TIMEOUT).expect("the server accepts");
        connection.run(&format!("HELLO {protocol}"));
        let id = connection.run("CLIENT ID").int().to_string();
        Client {
            connection,
            id,
            protocol,
            pending_replies: 0,
        }
    }

    fn read(&mut self) -> Value {
        let reply = self.connection.reply();
        reply.unwrap_or_else(|error| Value::Error(format!("no reply: {error}")))
    }
}

/// How to detect that all replies of a step have arrived.
#[derive(Clone, Copy)]
pub enum StepBarrier {
    /// Every client with a pending reply is blocked.
    PendingClientsBlocked,
    /// Every client got the reply to a PING, which arrives after any earlier Pub/Sub messages.
    PingAnswered,
}

/// The replies that each client received in a step.
pub type Replies = Vec<Vec<String>>;

/// Formats a reply, with its type, for comparison and display.
pub fn format_typed(value: &Value) -> String {
    let all = |values: &[Value]| {
        values
            .iter()
            .map(format_typed)
            .collect::<Vec<_>>()
            .join(" ")
    };
    match value {
        Value::Simple(text) => format!("+{text}"),
        Value::Error(text) => format!("-{text}"),
        Value::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Value::Array(values) => format!("[{}]", all(values)),
        Value::Push(values) => format!(">[{}]", all(values)),
        Value::Map(values) => format!("%[{}]", all(values)),
        Value::Set(values) => format!("~[{}]", all(values)),
        other => format!("{other:?}"),
    }
}

/// A server and the clients of a case.
pub struct ComparedServer {
    port: u16,
    /// The connection for setting up and inspecting the server. It takes no part in the steps.
    control: Connection,
    clients: Vec<Client>,
    barrier: StepBarrier,
    ping_count: usize,
}

impl ComparedServer {
    pub fn connect(port: u16, barrier: StepBarrier) -> ComparedServer {
        ComparedServer {
            port,
            control: Connection::open(port, TEST_TIMEOUT).expect("the server accepts"),
            clients: Vec::new(),
            barrier,
            ping_count: 0,
        }
    }

    /// Starts a test case: deletes all data, and connects `count` new clients, each with RESP2 or RESP3 at random.
    pub fn start_case(&mut self, count: usize, rng: &mut SeededRng) {
        let previous = std::mem::take(&mut self.clients);
        self.disconnect(previous);
        crate::kit::eventually("the previous case's blocked clients to disconnect", || {
            self.blocked_count() == 0
        });
        self.control.run("FLUSHALL");
        self.control.run("SCRIPT FLUSH");
        let mut protocol = || if rng.one_in(2) { "2" } else { "3" };
        let clients = (0..count).map(|_| Client::connect(self.port, protocol()));
        self.clients = clients.collect();
    }

    /// Closes `clients`, and waits until the server has noticed. Until then they count as subscribers.
    fn disconnect(&mut self, clients: Vec<Client>) {
        let closed = Vec::from_iter(
            clients
                .into_iter()
                .map(|client| format!("id={} ", client.id)),
        );
        crate::kit::eventually("the closed clients to disappear", || {
            let list = self.call(&["CLIENT", "LIST"]).text();
            !list
                .lines()
                .any(|line| closed.iter().any(|id| line.starts_with(id)))
        });
    }

    /// The indexes of the clients that are waiting for a reply.
    pub fn waiting_clients(&self) -> Vec<usize> {
        let clients = self.clients.iter().enumerate();
        let waiting = clients.filter(|(_, client)| client.pending_replies > 0);
        waiting.map(|(index, _)| index).collect()
    }

    /// The number of replies that a client is waiting for.
    pub fn pending_count(&self, client: usize) -> usize {
        self.clients[client].pending_replies
    }

    pub fn call(&mut self, words: &[&str]) -> Value {
        self.control.call(words).expect("the server answers")
    }

    /// The `blocked_clients` field of `INFO clients`.
    fn blocked_count(&mut self) -> usize {
        let info = self.call(&["INFO", "clients"]).text();
        let blocked = field(&info, "blocked_clients").expect("blocked_clients");
        blocked.parse().expect("a number")
    }

    /// Runs a step, and returns all replies that it causes. Waits until each client has at least as many replies as in
    /// `expected`.
    ///
    /// # Errors
    /// On a timeout.
    pub fn run_step(&mut self, step: &Step, expected: Option<&Replies>) -> Result<Replies, String> {
        match step {
            Step::Send { client, lines } => {
                let ids: Vec<String> = self.clients.iter().map(|one| one.id.clone()).collect();
                let mut bytes = Vec::new();
                for line in lines {
                    let words = line.iter().map(|word| match word.strip_prefix('@') {
                        Some(client) => ids[client.parse::<usize>().expect("a client")].clone(),
                        None => word.clone(),
                    });
                    crate::kit::encode(&words.collect::<Vec<_>>(), &mut bytes);
                }
                let client = &mut self.clients[*client];
                client.connection.send(&bytes).expect("the server reads");
                client.pending_replies += lines.len();
            }
            Step::Reconnect { client } => {
                let new = Client::connect(self.port, self.clients[*client].protocol);
                let old = std::mem::replace(&mut self.clients[*client], new);
                self.disconnect(vec![old]);
            }
        }
        match self.barrier {
            StepBarrier::PendingClientsBlocked => self.await_replies(expected),
            StepBarrier::PingAnswered => Ok(self.collect_messages(expected)),
        }
    }

    fn await_replies(&mut self, expected: Option<&Replies>) -> Result<Replies, String> {
        let started = Instant::now();
        let mut found = vec![Vec::new(); self.clients.len()];
        loop {
            self.read_available(&mut found);
            // The step is complete when every client that still awaits a reply is reported as blocked.
            let (waiting, blocked) = (self.waiting_clients().len(), self.blocked_count());
            if blocked == waiting
                && expected.is_none_or(|expected| has_all_replies(&found, expected))
            {
                // One more round trip ensures that replies written before a client blocked have been sent.
                self.blocked_count();
                if !self.read_available(&mut found) {
                    return Ok(found);
                }
            }
            if started.elapsed() > STEP_TIMEOUT {
                return Err(format!(
                    "{found:?}; {waiting} wait, of which {blocked} blocked"
                ));
            }
        }
    }

    /// Reads the available replies. Returns whether there were any.
    fn read_available(&mut self, found: &mut Replies) -> bool {
        let before: usize = found.iter().map(Vec::len).sum();
        for (client, found) in self.clients.iter_mut().zip(&mut *found) {
            while !client.connection.is_quiet() {
                found.push(format_typed(&client.read()));
                client.pending_replies = client.pending_replies.saturating_sub(1);
            }
        }
        before < found.iter().map(Vec::len).sum()
    }

    /// Sends a PING on each client's connection, and collects the replies and Pub/Sub messages up to its reply.
    fn collect_messages(&mut self, expected: Option<&Replies>) -> Replies {
        self.ping_count += 1;
        let text = format!("ping {}", self.ping_count);
        let started = Instant::now();
        let mut all = Vec::new();
        for (index, client) in self.clients.iter_mut().enumerate() {
            let wanted = expected.map_or(0, |expected| expected[index].len());
            client.pending_replies = 0;
            let mut found = Vec::new();
            let ping = crate::kit::command(&["PING", &text]);
            client.connection.send(&ping).expect("the server reads");
            let mut got_pong = false;
            while !got_pong || (found.len() < wanted && started.elapsed() < STEP_TIMEOUT) {
                if got_pong && client.connection.is_quiet() {
                    continue;
                }
                match client.read() {
                    Value::Bulk(bytes) if bytes == text.as_bytes() => got_pong = true,
                    Value::Array(pong) if pong.last() == Some(&crate::kit::bulk(&text)) => {
                        got_pong = true;
                    }
                    message => found.push(format_typed(&message)),
                }
            }
            // Since Redis 7.2, a client that publishes to itself gets its reply before the message.
            found.sort_by_key(|reply| reply.contains("message\" "));
            // The order of pattern matches is unspecified.
            for run in found.chunk_by_mut(|one, other| is_pmessage(one) && is_pmessage(other)) {
                run.sort();
            }
            all.push(found);
        }
        all
    }
}

fn has_all_replies(found: &Replies, expected: &Replies) -> bool {
    let mut pairs = found.iter().zip(expected);
    pairs.all(|(found, expected)| found.len() >= expected.len())
}

fn is_pmessage(message: &str) -> bool {
    message.contains("[\"pmessage\"")
}
