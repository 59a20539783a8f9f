//! What clients ask, over and over, and how they take the answers.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::rt::{self, sim};

use crate::cluster::{Cluster, Session};
use crate::durability;
use crate::history::{Event, Kind, Part};
use crate::record::{Act, Generations, Given, History, KEYS, Popped, Single};
use crate::reply::Reply;

/// How long a client waits before it takes a request for lost. A node that runs has answered by
/// then, in the worst case that it does not know what became of it.
pub const PATIENCE: Duration = Duration::from_secs(12);

/// One client, on whatever node it finds, until `stop`.
pub struct Worker {
    pub cluster: Rc<Cluster>,
    pub history: Rc<History>,
    pub home: u64,
    pub stop: Rc<Cell<bool>>,
    /// Who it is in the history: another one after each request whose end is not known.
    pub name: u64,
}

/// Why a request brought nothing: `Fail` or `Info`, and in words.
pub struct Refusal {
    pub kind: Kind,
    pub why: String,
}

/// A node whose disk failed refuses every write at once until it is restarted, so its clients back off.
const FAILED_DISK_BACKOFF: Duration = Duration::from_millis(500);

impl Refusal {
    fn is_of_failed_disk(&self) -> bool {
        self.why.starts_with("MISCONF") && self.why.contains("input/output error")
    }
}

/// What a reply says of a request.
pub fn judge(
    cluster: &Cluster,
    reply: Result<Reply, String>,
    request: &str,
) -> Result<Reply, Refusal> {
    let refused = |kind, why: String| {
        tracing::debug!("refused: {why}");
        Err(Refusal { kind, why })
    };
    match reply {
        Err(why) => refused(Kind::Info, why),
        Ok(Reply::Error(error)) => {
            let word = error.split(' ').next().unwrap_or_default();
            match word {
                "UNCERTAIN" => refused(Kind::Info, error),
                "CLUSTERDOWN" | "LOADING" | "BUSY" | "SHUTDOWN" | "MISCONF" | "TRYAGAIN"
                | "NOREPLICAS" | "EXECABORT" => refused(Kind::Fail, error),
                "MOVED" if cluster.setup.is_partitioned() && blocks(request) => {
                    refused(Kind::Fail, error)
                }
                _ => {
                    cluster.alarm(format!("{request}: {error}"));
                    refused(Kind::Info, error)
                }
            }
        }
        Ok(reply) => Ok(reply),
    }
}

/// Such commands are not forwarded to another group.
fn blocks(request: &str) -> bool {
    request.starts_with("BLPOP") || request.contains(" BLOCK ")
}

fn kind_of<T>(asked: &Result<T, Refusal>) -> Kind {
    asked
        .as_ref()
        .map_or_else(|refusal| refusal.kind, |_| Kind::Ok)
}

fn number(reply: &Reply) -> u64 {
    reply.text().parse().expect("a number that we wrote")
}

impl Worker {
    pub async fn work(mut self) {
        while !self.stop.get() {
            let far = sim::below(5) == 0;
            let machine = match far {
                true => self.cluster.any().clone(),
                false => self.cluster.machine(self.home).clone(),
            };
            if let Some(session) = machine.connect() {
                let mut known = true;
                while known && !self.stop.get() && sim::below(40) > 0 {
                    let asked = self.once(&session).await;
                    if asked.as_ref().is_err_and(Refusal::is_of_failed_disk) {
                        rt::sleep(FAILED_DISK_BACKOFF).await;
                    }
                    known = !asked.is_err_and(|refusal| refusal.kind == Kind::Info);
                    self.think().await;
                }
                if !known {
                    self.take_new_name();
                }
            }
            self.think().await;
        }
    }

    /// Starts a read on its own node now and then, whether or not the earlier ones were answered.
    pub async fn read(self) {
        let reader = Rc::new(self);
        while !reader.stop.get() {
            if let Some(session) = reader.cluster.machine(reader.home).connect() {
                let (reader, generation) = (reader.clone(), reader.history.generations().singles);
                rt::spawn(async move {
                    drop(reader.read_single(&session, Self::key_of(generation)).await);
                });
            }
            rt::sleep(Duration::from_millis(sim::below(600))).await;
        }
    }

    /// Whoever asked for what nobody knows the end of asks no more.
    pub fn take_new_name(&mut self) {
        self.name = 1000 + self.history.unique();
    }

    async fn think(&self) {
        let ms = match sim::below(10) {
            0 => 20 + sim::below(400),
            1..8 => sim::below(80),
            _ => return,
        };
        rt::sleep(Duration::from_millis(ms)).await;
    }

    /// Asks, and takes the last reply.
    pub async fn ask(&self, session: &Session, requests: &[String]) -> Result<Reply, Refusal> {
        let request = requests.last().map_or("", String::as_str);
        let reply = session.ask_all(requests, PATIENCE).await;
        self.expect_reply(session, request, &reply);
        judge(&self.cluster, reply, request)
    }

    /// A node that runs answers every request.
    pub fn expect_reply(&self, session: &Session, request: &str, reply: &Result<Reply, String>) {
        if let Err(why) = reply
            && session.is_alive()
        {
            let node = session.machine.number;
            self.cluster
                .alarm(format!("{request} on node {node}: {why}"));
        }
    }

    /// The name of a key that is used with others of its generation: among groups, they share a slot.
    fn named(&self, kind: char, key: u64) -> String {
        match self.cluster.setup.is_partitioned() {
            true => format!("{kind}{key}{{{kind}{}}}", key / KEYS),
            false => format!("{kind}{key}"),
        }
    }

    async fn once(&self, session: &Session) -> Result<(), Refusal> {
        match sim::below(17) {
            15.. => self.marker(session).await,
            0..5 => self.single(session).await,
            14 => self.caches(session).await,
            5..8 => self.lists(session).await,
            8..10 => self.queues(session).await,
            10..12 => self.groups(session).await,
            _ => self.texts(session).await,
        }
    }

    /// Writes a value that can be found in the log, and checks the disks when the reply comes.
    pub async fn marker(&self, session: &Session) -> Result<(), Refusal> {
        let setup = &self.cluster.setup;
        let marker = format!("<marker:{}>", self.history.unique());
        let key = match setup.is_partitioned() {
            true => format!("marker{}", sim::below(8)),
            false => "marker".to_string(),
        };
        let (mut request, mut level) = (format!("SET {key} {marker}"), setup.durability);
        if setup.mixes_levels && sim::below(2) == 0 {
            level = ["high", "high", "all"][sim::below(3) as usize];
            request = format!("WITH DURABILITY {level} {request}");
        }
        let sent = History::now();
        let reply = self.ask(session, &[request]).await;
        self.history.count(kind_of(&reply));
        if reply.is_ok() && setup.checks_disks {
            durability::check_reply(&self.cluster, &key, &marker, level, sent);
        }
        reply.map(drop)
    }

    /// A key of those that are in use.
    fn key_of(generation: u64) -> u64 {
        generation * KEYS + sim::below(KEYS)
    }

    async fn single(&self, session: &Session) -> Result<(), Refusal> {
        let key = Self::key_of(self.history.generations().singles);
        let value = format!("{};", self.history.unique());
        let (request, act) = match sim::below(10) {
            0..3 => (format!("SET k{key} {value}"), Act::Set(value)),
            3..5 => (format!("APPEND k{key} {value}"), Act::Append(value, None)),
            _ => (format!("GET k{key}"), Act::Get(None)),
        };
        self.record_single(session, key, &request, act).await
    }

    /// Asks for a key, and records it.
    pub async fn record_single(
        &self,
        session: &Session,
        key: u64,
        request: &str,
        act: Act,
    ) -> Result<(), Refusal> {
        let begun = History::now();
        let reply = self.ask(session, &[request.to_string()]).await;
        self.history.count(kind_of(&reply));
        let (act, ended, asked) = match (reply, act) {
            (Err(refusal), _) if refusal.kind == Kind::Fail => return Err(refusal),
            (Err(refusal), act) => (act, u64::MAX, Err(refusal)),
            (Ok(Reply::Int(length)), Act::Append(value, _)) => {
                (Act::Append(value, Some(length)), History::now(), Ok(()))
            }
            (Ok(Reply::Text(text)), Act::Get(_)) => (Act::Get(Some(text)), History::now(), Ok(())),
            (Ok(_), act) => (act, History::now(), Ok(())),
        };
        self.history.singles.borrow_mut().push(Single {
            client: self.name,
            key,
            begun,
            ended,
            act,
        });
        asked
    }

    async fn lists(&self, session: &Session) -> Result<(), Refusal> {
        let generation = self.history.generations().lists;
        let count = 1 + sim::below(3);
        let parts: Vec<Part> = (0..count)
            .map(|_| {
                let key = Self::key_of(generation);
                match sim::below(2) {
                    0 => Part::Append(key, self.history.unique()),
                    _ => Part::List(key, Vec::new()),
                }
            })
            .collect();
        let words = |part: &Part| match part {
            Part::Append(key, value) => format!("RPUSH {} {value}", self.named('l', *key)),
            Part::List(key, _) => format!("LRANGE {} 0 -1", self.named('l', *key)),
            _ => unreachable!("lists only"),
        };
        let came = |part: &Part, reply: &Reply| match part {
            Part::List(key, _) => Part::List(*key, reply.elements().iter().map(number).collect()),
            part => part.clone(),
        };
        let mut requests: Vec<String> = parts.iter().map(words).collect();
        if let [request] = &mut requests[..] {
            if sim::below(3) == 0 {
                let is_confined = sim::below(2) == 0 || self.cluster.setup.is_partitioned();
                *request = as_script(request, is_confined);
            }
            return self
                .transaction(false, session, &requests, &parts, |reply| {
                    Some(vec![came(&parts[0], reply)])
                })
                .await;
        }
        requests.insert(0, "MULTI".to_string());
        requests.push("EXEC".to_string());
        self.transaction(false, session, &requests, &parts, |reply| match reply {
            Reply::Nil => None,
            reply => {
                let replies = parts.iter().zip(reply.elements());
                Some(replies.map(|(part, reply)| came(part, reply)).collect())
            }
        })
        .await
    }

    /// Pushes to queues, and pops: some wait for an element.
    async fn queues(&self, session: &Session) -> Result<(), Refusal> {
        let generation = self.history.generations().queues;
        let (one, other) = (Self::key_of(generation), Self::key_of(generation));
        if sim::below(2) == 0 {
            let values = (0..1 + sim::below(2)).map(|_| format!("{};", self.history.unique()));
            let values: Vec<String> = values.collect();
            let request = format!("RPUSH {} {}", self.named('q', one), values.join(" "));
            let act = Act::Append(values.concat(), None);
            let pushed = self
                .note_queue(session, &[one], &request, |_| act.clone())
                .await;
            return pushed;
        }
        let keys = match one == other {
            true => vec![one],
            false => vec![one, other],
        };
        let names: Vec<String> = keys.iter().map(|key| self.named('q', *key)).collect();
        let ms = 1 + sim::below(500);
        let request = format!("BLPOP {} {}", names.join(" "), ms as f64 / 1000.0);
        self.note_queue(session, &keys, &request, |reply| {
            Act::Pop(match reply {
                None => Popped::Unknown,
                Some(Reply::Nil) => Popped::Nothing,
                Some(reply) => Popped::One(reply.elements()[1].text().to_string()),
            })
        })
        .await
    }

    /// Asks for something of queues, and records it: of all `keys` but where the reply names one.
    async fn note_queue(
        &self,
        session: &Session,
        keys: &[u64],
        request: &str,
        act: impl Fn(Option<&Reply>) -> Act,
    ) -> Result<(), Refusal> {
        let begun = History::now();
        let reply = self.ask(session, &[request.to_string()]).await;
        self.history.count(kind_of(&reply));
        let ended = match &reply {
            Err(refusal) if refusal.kind == Kind::Fail => return reply.map(drop),
            Err(_) => u64::MAX,
            Ok(_) => History::now(),
        };
        let named = match &reply {
            Ok(Reply::Array(parts)) => {
                let first = parts.first().map(Reply::text);
                first.filter(|one| one.starts_with('q'))
            }
            _ => None,
        };
        let is_meant = |key: &&u64| named.is_none_or(|named| named == self.named('q', **key));
        for key in keys.iter().filter(is_meant) {
            self.history.queues.borrow_mut().push(Single {
                client: self.name,
                key: *key,
                begun,
                ended,
                act: act(reply.as_ref().ok()),
            });
        }
        reply.map(drop)
    }

    /// Adds to a stream, or reads it for a group, under the client's own name: what is new, or what it has not
    /// acknowledged.
    async fn groups(&self, session: &Session) -> Result<(), Refusal> {
        let key = sim::below(KEYS);
        let consumer = format!("GROUP g c{}", self.name);
        let request = match sim::below(5) {
            0..2 => format!("XADD x{key} * v {}", self.history.unique()),
            2 => format!("XREADGROUP {consumer} STREAMS x{key} 0"),
            _ => {
                let ms = 1 + sim::below(300);
                format!("XREADGROUP {consumer} COUNT 2 BLOCK {ms} STREAMS x{key} >")
            }
        };
        let create = format!("XGROUP CREATE x{key} g 0 MKSTREAM");
        let reply = self.ask(session, &[create, request.clone()]).await;
        self.history.count(kind_of(&reply));
        let reply = reply?;
        let Reply::Array(streams) = &reply else {
            return Ok(());
        };
        let entries = streams[0].elements()[1].elements().iter();
        let ids = entries.map(|entry| entry.elements()[0].text().to_string());
        for id in ids.collect::<Vec<String>>() {
            let place = (key, id.clone());
            let is_back = self.history.acknowledged.borrow().contains(&place);
            self.history.given.borrow_mut().push(Given {
                key,
                id: id.clone(),
                client: self.name,
                is_back,
            });
            if sim::below(3) > 0 {
                self.ask(session, &[format!("XACK x{key} g {id}")]).await?;
                self.history.acknowledged.borrow_mut().insert(place);
            }
        }
        Ok(())
    }

    /// Only the last of a number's keys is acknowledged, which speaks for the others if they are in its slot.
    fn cached(&self, number: u64, part: u64) -> String {
        match self.cluster.setup.is_partitioned() {
            true => format!("{{c{number}}}:{part}"),
            false => format!("c{number}:{part}"),
        }
    }

    /// Sets keys that may go for want of room, or looks for one that was set.
    async fn caches(&self, session: &Session) -> Result<(), Refusal> {
        let cached = self.history.cached.borrow().last().copied();
        let (Some(number), true) = (cached, sim::below(2) == 0) else {
            let number = self.history.unique();
            let requests: Vec<String> = (0..20)
                .map(|part| format!("SET {} {number} EX 1000000000", self.cached(number, part)))
                .collect();
            let reply = self.ask(session, &requests).await;
            self.history.count(kind_of(&reply));
            reply?;
            self.history.cached.borrow_mut().push(number);
            return Ok(());
        };
        let request = format!("GET {}", self.cached(number, sim::below(20)));
        let reply = self.ask(session, &[request.clone()]).await;
        self.history.count(kind_of(&reply));
        match reply? {
            Reply::Nil if self.cluster.setup.is_full => self.history.note_eviction(),
            // It may have been lost with a disk.
            Reply::Nil if !self.cluster.setup.is_durable() => {}
            Reply::Text(text) if text == number.to_string() => {}
            other => self.cluster.alarm(format!("{request}: {other:?}")),
        }
        Ok(())
    }

    async fn texts(&self, session: &Session) -> Result<(), Refusal> {
        let generation = self.history.generations().texts;
        let (writes, first) = (sim::below(2) == 0, sim::below(KEYS));
        let keys = (0..1 + sim::below(KEYS)).map(|n| generation * KEYS + (first + n) % KEYS);
        let part = |key| match writes {
            true => Part::Write(key, self.history.unique()),
            false => Part::Read(key, None),
        };
        self.record_texts(session, keys.map(part).collect()).await
    }

    /// Writes or reads texts, all in one request.
    async fn record_texts(&self, session: &Session, parts: Vec<Part>) -> Result<(), Refusal> {
        let writes = matches!(parts[..], [Part::Write(..), ..]);
        let mut request = if writes { "MSET" } else { "MGET" }.to_string();
        for part in &parts {
            match part {
                Part::Write(key, value) => {
                    request += &format!(" {} {value}", self.named('t', *key))
                }
                Part::Read(key, _) => request += &format!(" {}", self.named('t', *key)),
                _ => unreachable!("texts only"),
            }
        }
        let came = |reply: &Reply| {
            if writes {
                return Some(parts.clone());
            }
            let read = |(part, reply): (&Part, &Reply)| match (part, reply) {
                (Part::Read(key, _), Reply::Nil) => Part::Read(*key, None),
                (Part::Read(key, _), reply) => Part::Read(*key, Some(number(reply))),
                (part, _) => part.clone(),
            };
            Some(parts.iter().zip(reply.elements()).map(read).collect())
        };
        self.transaction(true, session, &[request], &parts, came)
            .await
    }

    async fn transaction(
        &self,
        texts: bool,
        session: &Session,
        requests: &[String],
        parts: &[Part],
        came: impl Fn(&Reply) -> Option<Vec<Part>>,
    ) -> Result<(), Refusal> {
        let events = match texts {
            true => &self.history.texts,
            false => &self.history.lists,
        };
        let note = |kind, parts: &[Part]| {
            events.borrow_mut().push(Event {
                process: self.name,
                kind,
                parts: parts.to_vec(),
            });
        };
        note(Kind::Invoke, parts);
        let done = self.ask(session, requests).await.and_then(|reply| {
            came(&reply).ok_or_else(|| Refusal {
                kind: Kind::Fail,
                why: "what was watched has changed".to_string(),
            })
        });
        let kind = kind_of(&done);
        note(kind, done.as_deref().unwrap_or(parts));
        self.history.count(kind);
        done.map(drop)
    }

    /// Writes a key that will be read at the end.
    pub async fn write_last(&self, session: &Session) -> Result<(), Refusal> {
        let value = format!("{};", self.history.unique());
        let request = format!("APPEND k0 {value}");
        self.record_single(session, 0, &request, Act::Append(value, None))
            .await
    }

    pub async fn read_single(&self, session: &Session, key: u64) -> Result<(), Refusal> {
        let request = format!("GET k{key}");
        self.record_single(session, key, &request, Act::Get(None))
            .await
    }

    /// Reads what is left of a queue.
    pub async fn read_queue(&self, session: &Session, key: u64) -> Result<(), Refusal> {
        let request = format!("LRANGE {} 0 -1", self.named('q', key));
        self.note_queue(session, &[key], &request, |reply| {
            let elements = reply.map(|reply| reply.elements().iter().map(Reply::text).collect());
            Act::Get(elements.filter(|text: &String| !text.is_empty()))
        })
        .await
    }

    pub async fn read_list(&self, session: &Session, key: u64) -> Result<(), Refusal> {
        let came = |reply: &Reply| {
            let values = reply.elements().iter().map(number).collect();
            Some(vec![Part::List(key, values)])
        };
        let request = format!("LRANGE {} 0 -1", self.named('l', key));
        let parts = [Part::List(key, Vec::new())];
        self.transaction(false, session, &[request], &parts, came)
            .await
    }

    /// Reads all texts of one generation.
    pub async fn read_texts(&self, session: &Session, generation: u64) -> Result<(), Refusal> {
        let keys = Generations::keys(generation);
        let parts = keys.map(|key| Part::Read(key, None)).collect();
        self.record_texts(session, parts).await
    }
}

/// The same command from a script: one that is confined to its key's shard, or one that needs all shards.
fn as_script(request: &str, is_confined: bool) -> String {
    let (name, rest) = request.split_once(' ').expect("a command with a key");
    match is_confined {
        true => format!(r#"EVAL "return redis.call('{name}',KEYS[1],unpack(ARGV))" 1 {rest}"#),
        false => format!(r#"EVAL "return redis.call('{name}',unpack(ARGV))" 0 {rest}"#),
    }
}
