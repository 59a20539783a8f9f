//! The simulated clients' random requests, and how they are recorded in the history for the consistency checkers. A
//! register is a string key that is read and written on its own.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::base::limits::NO_QUORUM_TIMEOUT_MS;
use quorate::rt::{self, sim};

use crate::cluster::{ClientSession, Cluster};
use crate::durability;
use crate::history::{Event, EventKind, MicroOp};
use crate::record::{
    History, KEYS_PER_GENERATION, KeyGenerations, KeyOp, KeyRequest, PopResult, StreamDelivery,
};
use crate::reply::Reply;

/// A running node must reply within this time, even if only with `UNCERTAIN` (the outcome is unknown).
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(12);

/// A simulated client that sends requests until `stop` is set, mostly to `home_machine`.
pub struct Worker {
    pub cluster: Rc<Cluster>,
    pub history: Rc<History>,
    pub home_machine: u64,
    pub stop: Rc<Cell<bool>>,
    /// The client's id in the history. It changes after each request with an unknown outcome.
    pub id: u64,
}

/// A request that failed (`Fail`) or whose outcome is unknown (`Info`).
pub struct RequestError {
    pub kind: EventKind,
    pub reason: String,
}

/// The pause after a refusal that [needs one](RequestError::needs_backoff).
pub const REFUSAL_BACKOFF: Duration = Duration::from_millis(500);

/// The reply of a node that has not reached a leader within `no-quorum-timeout` after its start.
const STARTUP_REFUSAL: &str = "LOADING this node has not heard from its cluster";

impl RequestError {
    /// Whether the node refuses every request at once for as long as a fault lasts, so that quick retries would
    /// outnumber the run's other requests.
    pub fn needs_backoff(&self) -> bool {
        self.reason.starts_with(STARTUP_REFUSAL)
            || self.reason.starts_with("MISCONF") && self.reason.contains("input/output error")
    }
}

/// Classifies a reply as success, definite failure or unknown outcome. An unexpected error fails the run.
pub fn classify_reply(
    cluster: &Cluster,
    reply: Result<Reply, String>,
    request: &str,
) -> Result<Reply, RequestError> {
    let refused = |kind, reason: String| {
        tracing::debug!("refused: {reason}");
        Err(RequestError { kind, reason })
    };
    match reply {
        Err(reason) => refused(EventKind::Info, reason),
        Ok(Reply::Error(error)) => {
            let word = error.split(' ').next().unwrap_or_default();
            match word {
                "UNCERTAIN" => refused(EventKind::Info, error),
                "CLUSTERDOWN" | "LOADING" | "BUSY" | "SHUTDOWN" | "MISCONF" | "TRYAGAIN"
                | "NOREPLICAS" | "EXECABORT" => refused(EventKind::Fail, error),
                "MOVED"
                    if cluster.setup.has_multiple_groups()
                        && !cluster.setup.is_cluster_scope
                        && is_blocking(request) =>
                {
                    refused(EventKind::Fail, error)
                }
                _ => {
                    cluster.report_violation(format!("{request}: {error}"));
                    refused(EventKind::Info, error)
                }
            }
        }
        Ok(reply) => Ok(reply),
    }
}

/// Whether the request may block. Under `keyspace-scope group`, it gets `MOVED` for another Raft group's key.
fn is_blocking(request: &str) -> bool {
    request.starts_with("BLPOP") || request.contains(" BLOCK ")
}

fn outcome_kind<T>(result: &Result<T, RequestError>) -> EventKind {
    result
        .as_ref()
        .map_or_else(|failure| failure.kind, |_| EventKind::Ok)
}

fn parse_number(reply: &Reply) -> u64 {
    reply.text().parse().expect("a number that we wrote")
}

impl Worker {
    pub async fn run_mixed_workload(mut self) {
        while !self.stop.get() {
            let is_remote = sim::below(5) == 0;
            let machine = match is_remote {
                true => self.cluster.random_machine().clone(),
                false => self.cluster.machine(self.home_machine).clone(),
            };
            if let Some(session) = machine.connect() {
                let mut is_outcome_known = true;
                while is_outcome_known && !self.stop.get() && sim::below(40) > 0 {
                    let result = self.random_request(&session).await;
                    if result.as_ref().is_err_and(RequestError::needs_backoff) {
                        rt::sleep(REFUSAL_BACKOFF).await;
                    }
                    is_outcome_known =
                        !result.is_err_and(|failure| failure.kind == EventKind::Info);
                    self.sleep_think_time().await;
                }
                if !is_outcome_known {
                    self.switch_to_new_client_id();
                }
            }
            self.sleep_think_time().await;
        }
    }

    /// Sends reads to `home_machine` at random intervals, without waiting for earlier replies.
    pub async fn run_read_workload(self) {
        let reader = Rc::new(self);
        while !reader.stop.get() {
            if let Some(session) = reader.cluster.machine(reader.home_machine).connect() {
                let (reader, generation) = (reader.clone(), reader.history.generations().registers);
                rt::spawn(async move {
                    drop(
                        reader
                            .read_register(&session, Self::random_key(generation))
                            .await,
                    );
                });
            }
            rt::sleep(Duration::from_millis(sim::below(600))).await;
        }
    }

    /// Switches to a new client id. The checkers require this after a request with an unknown outcome: that request
    /// never completes, and a client may have only one request in progress.
    pub fn switch_to_new_client_id(&mut self) {
        self.id = 1000 + self.history.next_unique_id();
    }

    async fn sleep_think_time(&self) {
        let ms = match sim::below(10) {
            0 => 20 + sim::below(400),
            1..8 => sim::below(80),
            _ => return,
        };
        rt::sleep(Duration::from_millis(ms)).await;
    }

    /// Sends `requests` and classifies the last reply.
    pub async fn request(
        &self,
        session: &ClientSession,
        requests: &[String],
    ) -> Result<Reply, RequestError> {
        let request = requests.last().map_or("", String::as_str);
        let reply = session
            .send_and_await_last_reply(requests, REPLY_TIMEOUT)
            .await;
        self.check_reply(session, request, reply)
    }

    fn check_reply(
        &self,
        session: &ClientSession,
        request: &str,
        reply: Result<Reply, String>,
    ) -> Result<Reply, RequestError> {
        self.expect_reply(session, request, &reply);
        if matches!(&reply, Ok(Reply::Error(text)) if text.contains("aborted meanwhile")) {
            let reason = format!("{request} was refused, although nothing could overtake it");
            self.cluster.report_violation(reason);
        }
        classify_reply(&self.cluster, reply, request)
    }

    /// Fails the run if a running node did not reply, or refused a request that it should have held after its start.
    pub fn expect_reply(
        &self,
        session: &ClientSession,
        request: &str,
        reply: &Result<Reply, String>,
    ) {
        let uptime_ms = (History::now_ns() - session.machine.started_ns.get()) / 1_000_000;
        let reason = match reply {
            Err(reason) => reason,
            // The node measures its uptime in whole milliseconds.
            Ok(Reply::Error(text))
                if text.starts_with(STARTUP_REFUSAL) && uptime_ms + 1 < NO_QUORUM_TIMEOUT_MS =>
            {
                text
            }
            Ok(_) => return,
        };
        if session.is_alive() {
            let node = session.machine.number;
            self.cluster
                .report_violation(format!("{request} on node {node}: {reason}"));
        }
    }

    /// The name of a key for multi-key commands; `kind` is its prefix. With several Raft groups, a hash tag puts all
    /// keys that are in use at the same time (one generation, see [`KeyGenerations`]) in the same slot, unless they are
    /// for transactions over several groups.
    fn key_name(&self, kind: char, key: u64) -> String {
        let setup = &self.cluster.setup;
        match setup.has_multiple_groups() && (kind == 'q' || setup.transactions.is_none()) {
            true => format!("{kind}{key}{{{kind}{}}}", key / KEYS_PER_GENERATION),
            false => format!("{kind}{key}"),
        }
    }

    async fn random_request(&self, session: &ClientSession) -> Result<(), RequestError> {
        match sim::below(17) {
            15.. => self.write_marker(session).await,
            0..5 => self.random_register_op(session).await,
            14 => self.random_evictable_key_op(session).await,
            5..8 => self.random_list_transaction(session).await,
            8..10 => self.random_queue_op(session).await,
            10..12 => self.random_stream_op(session).await,
            _ => self.random_string_transaction(session).await,
        }
    }

    /// Writes a marker: a unique value that can be found in the Raft log. When the write is acknowledged, checks that
    /// enough disks have its log entry.
    pub async fn write_marker(&self, session: &ClientSession) -> Result<(), RequestError> {
        let setup = &self.cluster.setup;
        let marker = format!("<marker:{}>", self.history.next_unique_id());
        let key = match setup.has_multiple_groups() {
            true => format!("marker{}", sim::below(8)),
            false => "marker".to_string(),
        };
        let (mut request, mut level) = (format!("SET {key} {marker}"), setup.durability);
        if setup.mixes_durability_levels && sim::below(2) == 0 {
            level = ["high", "high", "all"][sim::below(3) as usize];
            request = format!("WITH DURABILITY {level} {request}");
        }
        let sent = History::now_ns();
        let reply = self.request(session, &[request]).await;
        self.history.count_outcome(&reply);
        if reply.is_ok() && setup.checks_acks_against_disks {
            durability::check_acknowledged_write(&self.cluster, &key, &marker, level, sent);
        }
        reply.map(drop)
    }

    /// A random key of `generation`.
    fn random_key(generation: u64) -> u64 {
        generation * KEYS_PER_GENERATION + sim::below(KEYS_PER_GENERATION)
    }

    async fn random_register_op(&self, session: &ClientSession) -> Result<(), RequestError> {
        let key = Self::random_key(self.history.generations().registers);
        let value = format!("{};", self.history.next_unique_id());
        let (request, op) = match sim::below(10) {
            0..3 => (format!("SET k{key} {value}"), KeyOp::Set(value)),
            3..5 => (format!("APPEND k{key} {value}"), KeyOp::Append(value, None)),
            _ => (format!("GET k{key}"), KeyOp::Get(None)),
        };
        self.run_register_request(session, key, &request, op).await
    }

    /// Sends a single-key request and records it.
    pub async fn run_register_request(
        &self,
        session: &ClientSession,
        key: u64,
        request: &str,
        op: KeyOp,
    ) -> Result<(), RequestError> {
        let started_ns = History::now_ns();
        let reply = self.request(session, &[request.to_string()]).await;
        self.history.count_outcome(&reply);
        let (op, ended_ns, result) = match (reply, op) {
            (Err(failure), _) if failure.kind == EventKind::Fail => return Err(failure),
            (Err(failure), op) => (op, u64::MAX, Err(failure)),
            (Ok(Reply::Int(length)), KeyOp::Append(value, _)) => (
                KeyOp::Append(value, Some(length)),
                History::now_ns(),
                Ok(()),
            ),
            (Ok(Reply::Text(text)), KeyOp::Get(_)) => {
                (KeyOp::Get(Some(text)), History::now_ns(), Ok(()))
            }
            (Ok(_), op) => (op, History::now_ns(), Ok(())),
        };
        self.history
            .register_requests
            .borrow_mut()
            .push(KeyRequest {
                client: self.id,
                key,
                started_ns,
                ended_ns,
                op,
            });
        result
    }

    pub async fn random_list_transaction(
        &self,
        session: &ClientSession,
    ) -> Result<(), RequestError> {
        let generation = self.history.generations().lists;
        let count = 1 + sim::below(3);
        let ops: Vec<MicroOp> = (0..count)
            .map(|_| {
                let key = Self::random_key(generation);
                match sim::below(2) {
                    0 => MicroOp::Append(key, self.history.next_unique_id()),
                    _ => MicroOp::ReadList(key, Vec::new()),
                }
            })
            .collect();
        let words = |part: &MicroOp| match part {
            MicroOp::Append(key, value) => format!("RPUSH {} {value}", self.key_name('l', *key)),
            MicroOp::ReadList(key, _) => format!("LRANGE {} 0 -1", self.key_name('l', *key)),
            _ => unreachable!("lists only"),
        };
        let with_result = |part: &MicroOp, reply: &Reply| match part {
            MicroOp::ReadList(key, _) => {
                MicroOp::ReadList(*key, reply.elements().iter().map(parse_number).collect())
            }
            part => part.clone(),
        };
        let mut requests: Vec<String> = ops.iter().map(words).collect();
        if let [request] = &mut requests[..] {
            if sim::below(3) == 0 {
                let declares_key = sim::below(2) == 0 || self.cluster.setup.has_multiple_groups();
                *request = wrap_in_script(request, declares_key);
            }
            return self
                .run_transaction(false, session, &requests, &ops, |reply| {
                    Some(vec![with_result(&ops[0], reply)])
                })
                .await;
        }
        requests.insert(0, "MULTI".to_string());
        requests.push("EXEC".to_string());
        self.run_transaction(false, session, &requests, &ops, |reply| match reply {
            Reply::Nil => None,
            reply => {
                let replies = ops.iter().zip(reply.elements());
                Some(
                    replies
                        .map(|(part, reply)| with_result(part, reply))
                        .collect(),
                )
            }
        })
        .await
    }

    /// Pushes to a queue, or pops with `BLPOP`.
    async fn random_queue_op(&self, session: &ClientSession) -> Result<(), RequestError> {
        let generation = self.history.generations().queues;
        let (one, other) = (Self::random_key(generation), Self::random_key(generation));
        if sim::below(2) == 0 {
            let values =
                (0..1 + sim::below(2)).map(|_| format!("{};", self.history.next_unique_id()));
            let values: Vec<String> = values.collect();
            let request = format!("RPUSH {} {}", self.key_name('q', one), values.join(" "));
            let op = KeyOp::Append(values.concat(), None);
            let pushed = self
                .run_queue_request(session, &[one], &request, |_| op.clone())
                .await;
            return pushed;
        }
        let keys = match one == other {
            true => vec![one],
            false => vec![one, other],
        };
        let names: Vec<String> = keys.iter().map(|key| self.key_name('q', *key)).collect();
        let ms = 1 + sim::below(500);
        let request = format!("BLPOP {} {}", names.join(" "), ms as f64 / 1000.0);
        self.run_queue_request(session, &keys, &request, |reply| {
            KeyOp::Pop(match reply {
                None => PopResult::Unknown,
                Some(Reply::Nil) => PopResult::Nothing,
                Some(reply) => PopResult::Element(reply.elements()[1].text().to_string()),
            })
        })
        .await
    }

    /// Sends a queue request. Records it for the key that the reply names, or else for all `keys`.
    async fn run_queue_request(
        &self,
        session: &ClientSession,
        keys: &[u64],
        request: &str,
        op: impl Fn(Option<&Reply>) -> KeyOp,
    ) -> Result<(), RequestError> {
        let started_ns = History::now_ns();
        let interruptions_before = sim::interrupted_wait_count();
        let process = session.machine.process().filter(|_| session.is_alive());
        let reply = self.request(session, &[request.to_string()]).await;
        self.history.count_outcome(&reply);
        let is_unknown = outcome_kind(&reply) == EventKind::Info;
        let attempts = sim::interrupted_wait_count() - interruptions_before + u64::from(is_unknown);
        for key in keys.iter().filter(|_| attempts > 0 && is_blocking(request)) {
            *self
                .history
                .interrupted_pops
                .borrow_mut()
                .entry((*key, process))
                .or_default() += attempts;
        }
        let ended_ns = match &reply {
            Err(failure) if failure.kind == EventKind::Fail => return reply.map(drop),
            Err(_) => u64::MAX,
            Ok(_) => History::now_ns(),
        };
        let replied_key = match &reply {
            Ok(Reply::Array(parts)) => {
                let first = parts.first().map(Reply::text);
                first.filter(|one| one.starts_with('q'))
            }
            _ => None,
        };
        let is_affected = |key: &&u64| {
            replied_key.is_none_or(|replied_key| replied_key == self.key_name('q', **key))
        };
        for key in keys.iter().filter(is_affected) {
            self.history.queue_requests.borrow_mut().push(KeyRequest {
                client: self.id,
                key: *key,
                started_ns,
                ended_ns,
                op: op(reply.as_ref().ok()),
            });
        }
        reply.map(drop)
    }

    /// Adds an entry to a stream, or reads new or pending entries as a member of the stream's consumer group.
    async fn random_stream_op(&self, session: &ClientSession) -> Result<(), RequestError> {
        let key = sim::below(KEYS_PER_GENERATION);
        let consumer = format!("GROUP g c{}", self.id);
        let request = match sim::below(5) {
            0..2 => format!("XADD x{key} * v {}", self.history.next_unique_id()),
            2 => format!("XREADGROUP {consumer} STREAMS x{key} 0"),
            _ => {
                let ms = 1 + sim::below(300);
                format!("XREADGROUP {consumer} COUNT 2 BLOCK {ms} STREAMS x{key} >")
            }
        };
        let create = format!("XGROUP CREATE x{key} g 0 MKSTREAM");
        let mut created = session.send(&[create]).remove(0);
        let reply = session
            .send_and_await_last_reply(std::slice::from_ref(&request), REPLY_TIMEOUT)
            .await;
        // A blocking read outlasts the outage in which the creation of its group has failed.
        if matches!(&reply, Ok(Reply::Error(text)) if text.starts_with("NOGROUP"))
            && matches!(created.try_recv(), Ok(Some(Reply::Error(text))) if !text.starts_with("BUSYGROUP"))
        {
            return Ok(());
        }
        let reply = self.check_reply(session, &request, reply);
        self.history.count_outcome(&reply);
        let reply = reply?;
        let Reply::Array(streams) = &reply else {
            return Ok(());
        };
        let entries = streams[0].elements()[1].elements().iter();
        let ids = entries.map(|entry| entry.elements()[0].text().to_string());
        for id in ids.collect::<Vec<String>>() {
            let entry_id = (key, id.clone());
            let was_acked = self
                .history
                .acked_stream_entries
                .borrow()
                .contains(&entry_id);
            self.history
                .stream_deliveries
                .borrow_mut()
                .push(StreamDelivery {
                    key,
                    id: id.clone(),
                    client: self.id,
                    was_acked,
                });
            if sim::below(3) > 0 {
                self.request(session, &[format!("XACK x{key} g {id}")])
                    .await?;
                self.history
                    .acked_stream_entries
                    .borrow_mut()
                    .insert(entry_id);
            }
        }
        Ok(())
    }

    /// The name of the evictable key `index` in batch `number`. Only the reply to a batch's last `SET` is checked. With
    /// several Raft groups, that reply confirms the earlier `SET`s only if all keys share a slot, hence the hash tag.
    fn evictable_key_name(&self, number: u64, index: u64) -> String {
        match self.cluster.setup.has_multiple_groups() {
            true => format!("{{c{number}}}:{index}"),
            false => format!("c{number}:{index}"),
        }
    }

    /// Sets a batch of evictable keys (keys with a TTL), or reads a key of the latest acknowledged batch.
    async fn random_evictable_key_op(&self, session: &ClientSession) -> Result<(), RequestError> {
        let cached = self.history.evictable_batch_ids.borrow().last().copied();
        let (Some(number), true) = (cached, sim::below(2) == 0) else {
            let number = self.history.next_unique_id();
            let requests: Vec<String> = (0..20)
                .map(|part| {
                    format!(
                        "SET {} {number} EX 1000000000",
                        self.evictable_key_name(number, part)
                    )
                })
                .collect();
            let reply = self.request(session, &requests).await;
            self.history.count_outcome(&reply);
            reply?;
            self.history.evictable_batch_ids.borrow_mut().push(number);
            return Ok(());
        };
        let request = format!("GET {}", self.evictable_key_name(number, sim::below(20)));
        let reply = self.request(session, &[request.clone()]).await;
        self.history.count_outcome(&reply);
        match reply? {
            Reply::Nil if self.cluster.setup.is_memory_full => self.history.record_eviction(),
            // The key may have been lost in a power failure.
            Reply::Nil if !self.cluster.setup.is_durable() => {}
            Reply::Text(text) if text == number.to_string() => {}
            other => self
                .cluster
                .report_violation(format!("{request}: {other:?}")),
        }
        Ok(())
    }

    pub async fn random_string_transaction(
        &self,
        session: &ClientSession,
    ) -> Result<(), RequestError> {
        let generation = self.history.generations().strings;
        let (writes, first) = (sim::below(2) == 0, sim::below(KEYS_PER_GENERATION));
        let keys = (0..1 + sim::below(KEYS_PER_GENERATION))
            .map(|n| generation * KEYS_PER_GENERATION + (first + n) % KEYS_PER_GENERATION);
        let part = |key| match writes {
            true => MicroOp::Write(key, self.history.next_unique_id()),
            false => MicroOp::Read(key, None),
        };
        self.run_string_transaction(session, keys.map(part).collect())
            .await
    }

    /// Sends one `MSET` or `MGET` and records it.
    async fn run_string_transaction(
        &self,
        session: &ClientSession,
        ops: Vec<MicroOp>,
    ) -> Result<(), RequestError> {
        let writes = matches!(ops[..], [MicroOp::Write(..), ..]);
        let mut request = if writes { "MSET" } else { "MGET" }.to_string();
        for part in &ops {
            match part {
                MicroOp::Write(key, value) => {
                    request += &format!(" {} {value}", self.key_name('t', *key))
                }
                MicroOp::Read(key, _) => request += &format!(" {}", self.key_name('t', *key)),
                _ => unreachable!("strings only"),
            }
        }
        let with_result = |reply: &Reply| {
            if writes {
                return Some(ops.clone());
            }
            let read = |(part, reply): (&MicroOp, &Reply)| match (part, reply) {
                (MicroOp::Read(key, _), Reply::Nil) => MicroOp::Read(*key, None),
                (MicroOp::Read(key, _), reply) => MicroOp::Read(*key, Some(parse_number(reply))),
                (part, _) => part.clone(),
            };
            Some(ops.iter().zip(reply.elements()).map(read).collect())
        };
        self.run_transaction(true, session, &[request], &ops, with_result)
            .await
    }

    async fn run_transaction(
        &self,
        is_strings: bool,
        session: &ClientSession,
        requests: &[String],
        ops: &[MicroOp],
        with_result: impl Fn(&Reply) -> Option<Vec<MicroOp>>,
    ) -> Result<(), RequestError> {
        let events = match is_strings {
            true => &self.history.string_transactions,
            false => &self.history.list_transactions,
        };
        let record = |kind, ops: &[MicroOp]| {
            events.borrow_mut().push(Event {
                process: self.id,
                kind,
                ops: ops.to_vec(),
            });
        };
        record(EventKind::Invoke, ops);
        let done = self.request(session, requests).await.and_then(|reply| {
            with_result(&reply).ok_or_else(|| RequestError {
                kind: EventKind::Fail,
                reason: "a watched key has changed".to_string(),
            })
        });
        let kind = outcome_kind(&done);
        record(kind, done.as_deref().unwrap_or(ops));
        self.history.count_outcome(&done);
        done.map(drop)
    }

    /// Appends to register 0, which the final checks read afterwards.
    pub async fn final_write(&self, session: &ClientSession) -> Result<(), RequestError> {
        let value = format!("{};", self.history.next_unique_id());
        let request = format!("APPEND k0 {value}");
        self.run_register_request(session, 0, &request, KeyOp::Append(value, None))
            .await
    }

    pub async fn read_register(
        &self,
        session: &ClientSession,
        key: u64,
    ) -> Result<(), RequestError> {
        let request = format!("GET k{key}");
        self.run_register_request(session, key, &request, KeyOp::Get(None))
            .await
    }

    /// Reads a queue's remaining elements.
    pub async fn read_queue(&self, session: &ClientSession, key: u64) -> Result<(), RequestError> {
        let request = format!("LRANGE {} 0 -1", self.key_name('q', key));
        self.run_queue_request(session, &[key], &request, |reply| {
            let elements = reply.map(|reply| reply.elements().iter().map(Reply::text).collect());
            KeyOp::Get(elements.filter(|text: &String| !text.is_empty()))
        })
        .await
    }

    pub async fn read_list(&self, session: &ClientSession, key: u64) -> Result<(), RequestError> {
        let with_result = |reply: &Reply| {
            let values = reply.elements().iter().map(parse_number).collect();
            Some(vec![MicroOp::ReadList(key, values)])
        };
        let request = format!("LRANGE {} 0 -1", self.key_name('l', key));
        let parts = [MicroOp::ReadList(key, Vec::new())];
        self.run_transaction(false, session, &[request], &parts, with_result)
            .await
    }

    /// Reads all string keys of one generation.
    pub async fn read_strings(
        &self,
        session: &ClientSession,
        generation: u64,
    ) -> Result<(), RequestError> {
        let keys = KeyGenerations::keys(generation);
        let parts = keys.map(|key| MicroOp::Read(key, None)).collect();
        self.run_string_transaction(session, parts).await
    }
}

/// Wraps a command in a script. If `declares_key` is set, the script lists its key in `KEYS`, and so runs on only that
/// key's shard (keyspace partition). Otherwise it needs all shards.
fn wrap_in_script(request: &str, declares_key: bool) -> String {
    let (name, rest) = request.split_once(' ').expect("a command with a key");
    match declares_key {
        true => format!(r#"EVAL "return redis.call('{name}',KEYS[1],unpack(ARGV))" 1 {rest}"#),
        false => format!(r#"EVAL "return redis.call('{name}',unpack(ARGV))" 0 {rest}"#),
    }
}
