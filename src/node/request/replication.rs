//! `SYNC`, `PSYNC` and `REPLCONF`: all that the node holds, for who asks once (`redis-cli --rdb`, `quorate export`),
//! and for replicas of Redis or Valkey, which are sent every change behind that.

use crate::client::Client;
use crate::metrics::Fields;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Purpose, Question};
use crate::psync::{Asked, Pipe, Replica, ReplicaView};
use crate::rdb::Receiver;
use crate::resp::{Error, Reply, parse_int};
use crate::session::{EVENTUAL_DATABASES_QUERY, Replication, ReplyMode, Role};

use super::dispatch::Flow;
use super::functions::{Functions, Request, answer};

/// Bytes that say that the data was whole.
const MARK_BYTES: usize = 40;

const NEEDS_MARK: Error = Error::fixed(
    "ERR the data needs REPLCONF capa eof before it: how much comes is known in the end",
);

pub(super) const FUNCTIONS: Functions = &[
    ("psync", Engine::psync),
    ("replconf", replconf),
    ("sync", Engine::sync),
];

/// `REPLCONF option value ..`
fn replconf(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let args = request.args;
    if args.len().is_multiple_of(2) {
        return answer(client, Err(Error::SYNTAX));
    }
    let mut asked = client.session.replication;
    for at in (1..args.len()).step_by(2) {
        if args.is(at, "ack") {
            if let Some(replica) = &client.replica {
                // Who came by SYNC counts no offsets, and says -1.
                let offset = parse_int(args.get(at + 1)).and_then(|one| u64::try_from(one).ok());
                replica.acknowledge(offset.unwrap_or(0), engine.now_ms());
            }
            // Nobody waits for an answer to that.
            return Flow::Continue;
        } else if args.is(at, "listening-port") {
            let port = parse_int(args.get(at + 1)).and_then(|port| u16::try_from(port).ok());
            match port {
                Some(_) => asked.port = port,
                None => return answer(client, Err(Error::NOT_INTEGER)),
            }
        } else if args.is(at, "capa") {
            asked.takes_mark |= args.is(at + 1, "eof");
            asked.is_redis_8 |= args.is(at + 1, "rdb-channel-repl");
            asked.is_quorate |= args.is(at + 1, "quorate");
        } else if args.is(at, "version") {
            if let Some(Receiver::Valkey(version)) = Receiver::announced(args.get(at + 1)) {
                asked.valkey_rdb_version = Some(version);
            }
        } else if args.is(at, EVENTUAL_DATABASES_QUERY) {
            let mut settings = engine.catalog.settings();
            let found = settings.find(|(name, _)| *name == "eventual-databases");
            let databases = found.map_or(Vec::new(), |(_, value)| value.into_bytes());
            return answer(client, Ok(Reply::bulk_owned(databases)));
        }
    }
    client.session.replication = asked;
    answer(client, Ok(Reply::Ok))
}

/// The server that a connection has identified itself as. Redis announces no version, only capabilities.
fn announced(said: Replication) -> Option<Receiver> {
    if said.is_quorate {
        return Some(Receiver::Lossless);
    }
    let valkey = said.valkey_rdb_version.map(Receiver::Valkey);
    valkey.or(said.is_redis_8.then_some(Receiver::REDIS_8))
}

fn new_mark() -> Vec<u8> {
    let digits = || format!("{:020}", rand::random::<u64>());
    let mark = (digits() + &digits()).into_bytes();
    debug_assert!(mark.len() == MARK_BYTES);
    mark
}

impl Engine {
    /// `SYNC`: a checkpoint is written, and read from the disk while all else goes on. For a replica, what follows
    /// comes behind it.
    fn sync(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        if !client.is_idle() {
            return Flow::Wait;
        }
        let asked = client.session.replication;
        if asked.port.is_some() {
            return self.ask_to_follow(client, request, None);
        }
        if !asked.takes_mark {
            return answer(client, Err(NEEDS_MARK));
        }
        let receiver = announced(asked).unwrap_or(Receiver::Lossless);
        let question = Question::PourOut(new_mark(), receiver);
        self.ask_raft(client, request.id, question, Purpose::PourOut)
    }

    /// `PSYNC id offset`: the same for who may go on where it was.
    fn psync(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let args = request.args;
        let offset = parse_int(args.get(2));
        let Some(offset) = offset.filter(|_| args.len() == 3) else {
            return answer(client, Err(Error::NOT_INTEGER));
        };
        let id = String::from_utf8_lossy(args.get(1)).into_owned();
        self.ask_to_follow(client, request, Some((id, offset)))
    }

    fn ask_to_follow(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        onward: Option<(String, i64)>,
    ) -> Flow {
        if !client.is_idle() {
            return Flow::Wait;
        }
        let said = client.session.replication;
        if !said.takes_mark {
            return answer(client, Err(NEEDS_MARK));
        }
        let address = &client.session.address;
        let host = address.rsplit_once(':').map_or("", |(host, _)| host);
        let asked = Asked {
            knows_offsets: onward.is_some(),
            onward: onward.and_then(|(id, offset)| Some((id, u64::try_from(offset).ok()?))),
            address: host.trim_matches(['[', ']']).into(),
            port: said.port.unwrap_or(0),
            receiver: announced(said).unwrap_or(Receiver::UnknownRedis),
            connection: (self.core(), request.id),
        };
        let question = Question::Follow(asked, new_mark());
        self.ask_raft(client, request.id, question, Purpose::Follow)
    }
}

/// The connection is a replica's from now on: it is sent what is there, where `feed` has that, and then every change.
pub(super) fn begin_to_follow(client: &mut Client, seq: u32, replica: Replica, feed: Option<Pipe>) {
    let head = match &feed {
        Some(_) => String::new(),
        None => format!("+CONTINUE {}\r\n", replica.stream_id()),
    };
    client.complete(seq, false, &mut |out| {
        out.extend_from_slice(head.as_bytes());
    });
    client.session.role = Role::Replica;
    client.session.reply_mode = ReplyMode::Off;
    (client.feed, client.replica) = (feed, Some(replica));
}

/// Puts replicas of Redis behind the members in the fields of `INFO replication`. Their offsets are log indexes too.
pub(super) fn put_replicas(fields: &mut Fields, replicas: &[ReplicaView]) {
    let found = fields
        .iter()
        .position(|field| field.0 == "connected_slaves");
    let Some(at) = found else {
        return;
    };
    let members = fields[at].1.parse().unwrap_or(0);
    let own = fields.iter().find(|field| field.0 == "master_repl_offset");
    let own = own.map_or(String::new(), |field| field.1.clone());
    fields[at].1 = (members + replicas.len()).to_string();
    let lines = replicas.iter().enumerate().map(|(number, one)| {
        let mut line = format!(
            "ip={},port={},state={},offset={},lag={}",
            one.address,
            one.port,
            one.state,
            one.index.map_or(own.clone(), |index| index.to_string()),
            one.silent_ms / 1000
        );
        if one.omitted > 0 {
            line.push_str(&format!(",omitted={}", one.omitted));
        }
        (format!("slave{}", members + number), line)
    });
    let behind = at + 1 + members;
    fields.splice(behind..behind, lines.collect::<Vec<_>>());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_stand_behind_the_members() {
        let field = |name: &str, value: &str| (name.to_string(), value.to_string());
        let mut fields = vec![
            field("role", "master"),
            field("connected_slaves", "1"),
            field("slave0", "a member"),
            field("master_repl_offset", "9"),
        ];
        let replica = ReplicaView {
            address: "10.0.0.1".into(),
            port: 6380,
            state: "online",
            index: Some(8),
            silent_ms: 1500,
            omitted: 0,
        };
        let complete = ReplicaView {
            index: None,
            ..replica.clone()
        };
        put_replicas(&mut fields, &[replica, complete]);
        assert_eq!(fields[1], field("connected_slaves", "3"));
        let line = "ip=10.0.0.1,port=6380,state=online,offset=8,lag=1";
        assert_eq!(fields[3], field("slave1", line));
        assert!(fields[4].1.contains("offset=9,"));
        assert_eq!(fields.len(), 6);
    }
}
