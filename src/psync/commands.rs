//! `REPLCONF`, `SYNC` and `PSYNC` on the connection's core, and the replicas' lines in `INFO`.

use crate::base::metrics::Fields;
use crate::catalog::Catalog;
use crate::command::session::{EVENTUAL_DATABASES_QUERY, Replication, Session};
use crate::data::rdb::Receiver;
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::stream::{Replica, ReplicaView, StreamRequest};

/// The `REPLCONF` option that asks which slots a snapshot holds. A release without partitioning answers `OK`.
pub const SLOTS_QUERY: &str = "quorate-slots";

/// Length of the mark that ends a snapshot.
const MARK_BYTES: usize = 40;

const NEEDS_MARK: Error = Error::fixed(
    "ERR send REPLCONF capa eof first: the snapshot is streamed, and its length is not known in advance",
);

/// A `SYNC` or `PSYNC`, for the Raft core.
#[derive(Debug, Clone)]
pub struct SyncRequest {
    pub(super) mark: Vec<u8>,
    pub(super) kind: SyncKind,
}

#[derive(Debug, Clone)]
pub(super) enum SyncKind {
    /// One snapshot, as for `redis-cli --rdb` and `quorate export`.
    Snapshot(Receiver),
    /// The command stream, after a snapshot unless a partial resync is possible.
    Stream(StreamRequest),
}

impl SyncRequest {
    /// Parses `SYNC`, or `PSYNC id offset`, of the connection with this core and id.
    ///
    /// # Errors
    /// The offset is not an integer, or the client has not announced `capa eof`.
    pub fn of(
        is_psync: bool,
        args: Args<'_>,
        session: &Session,
        connection: (usize, u64),
    ) -> Result<SyncRequest, Error> {
        let mut resume_from = None;
        if is_psync {
            let offset = parse_int(args.get(2)).filter(|_| args.len() == 3);
            let offset = u64::try_from(offset.ok_or(Error::NOT_INTEGER)?).ok();
            resume_from =
                offset.map(|offset| (String::from_utf8_lossy(args.get(1)).into(), offset));
        }
        let options = session.replication;
        if !options.supports_eof_mark {
            return Err(NEEDS_MARK);
        }
        let host = session
            .address
            .rsplit_once(':')
            .map_or("", |(host, _)| host);
        let kind = match is_psync || options.port.is_some() {
            false => SyncKind::Snapshot(announced(options).unwrap_or(Receiver::Lossless)),
            true => SyncKind::Stream(StreamRequest {
                knows_offsets: is_psync,
                resume_from,
                address: host.trim_matches(['[', ']']).into(),
                port: options.port.unwrap_or(0),
                receiver: announced(options).unwrap_or(Receiver::UnknownRedis),
                connection,
            }),
        };
        let mark = new_mark();
        Ok(SyncRequest { mark, kind })
    }
}

/// Handles `REPLCONF option value ..`. `replica` is set once the connection has attached. `ACK` has no reply.
pub fn replconf(
    session: &mut Session,
    replica: Option<&Replica>,
    args: Args<'_>,
    (catalog, now_ms): (&Catalog, u64),
) -> Option<Result<Reply<'static>, Error>> {
    if args.len().is_multiple_of(2) {
        return Some(Err(Error::SYNTAX));
    }
    let mut options = session.replication;
    for at in (1..args.len()).step_by(2) {
        if args.is(at, "ack") {
            if let Some(replica) = replica {
                // A replica that used `SYNC` has no offset and sends -1.
                let offset = parse_int(args.get(at + 1)).and_then(|one| u64::try_from(one).ok());
                replica.acknowledge(offset.unwrap_or(0), now_ms);
            }
            return None;
        } else if args.is(at, "listening-port") {
            let port = parse_int(args.get(at + 1)).and_then(|port| u16::try_from(port).ok());
            match port {
                Some(_) => options.port = port,
                None => return Some(Err(Error::NOT_INTEGER)),
            }
        } else if args.is(at, "capa") {
            options.supports_eof_mark |= args.is(at + 1, "eof");
            options.is_redis_8 |= args.is(at + 1, "rdb-channel-repl");
            options.is_quorate |= args.is(at + 1, "quorate");
        } else if args.is(at, "version") {
            if let Some(Receiver::Valkey(version)) = Receiver::announced(args.get(at + 1)) {
                options.valkey_rdb_version = Some(version);
            }
        } else if args.is(at, SLOTS_QUERY) {
            let slots = catalog.slots().to_string();
            return Some(Ok(Reply::bulk_owned(slots.into_bytes())));
        } else if args.is(at, EVENTUAL_DATABASES_QUERY) {
            let mut settings = catalog.settings();
            let found = settings.find(|(name, _)| *name == "eventual-databases");
            let databases = found.map_or(Vec::new(), |(_, value)| value.into_bytes());
            return Some(Ok(Reply::bulk_owned(databases)));
        }
    }
    session.replication = options;
    Some(Ok(Reply::Ok))
}

/// The server that a connection has identified itself as. Redis announces no version, only capabilities.
fn announced(options: Replication) -> Option<Receiver> {
    if options.is_quorate {
        return Some(Receiver::Lossless);
    }
    let valkey = options.valkey_rdb_version.map(Receiver::Valkey);
    valkey.or(options.is_redis_8.then_some(Receiver::REDIS_8))
}

fn new_mark() -> Vec<u8> {
    let digits = || format!("{:020}", rand::random::<u64>());
    let mark = (digits() + &digits()).into_bytes();
    debug_assert!(mark.len() == MARK_BYTES);
    mark
}

/// Inserts Redis replicas after the members in `INFO replication`. Their offsets are log indexes too.
pub fn put_replicas(fields: &mut Fields, replicas: &[ReplicaView]) {
    let found = fields
        .iter()
        .position(|field| field.0 == "connected_slaves");
    let Some(at) = found else {
        return;
    };
    let members = fields[at].1.parse().unwrap_or(0);
    let local_offset = fields.iter().find(|field| field.0 == "master_repl_offset");
    let local_offset = local_offset.map_or(String::new(), |field| field.1.clone());
    fields[at].1 = (members + replicas.len()).to_string();
    let lines = replicas.iter().enumerate().map(|(number, one)| {
        let mut line = format!(
            "ip={},port={},state={},offset={},lag={}",
            one.address,
            one.port,
            one.state,
            one.index
                .map_or(local_offset.clone(), |index| index.to_string()),
            one.idle_ms / 1000
        );
        if one.omitted > 0 {
            line.push_str(&format!(",omitted={}", one.omitted));
        }
        (format!("slave{}", members + number), line)
    });
    let insert_at = at + 1 + members;
    fields.splice(insert_at..insert_at, lines.collect::<Vec<_>>());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_listed_after_the_members() {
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
            idle_ms: 1500,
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
