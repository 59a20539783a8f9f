//! Parses `REPLCONF`, `SYNC` and `PSYNC` on the connection's core, and formats the `INFO` lines of the attached Redis
//! replicas.

use crate::base::config::Config;
use crate::base::metrics::Fields;
use crate::catalog::{Catalog, Feature};
use crate::command::session::{EVENTUAL_DATABASES_QUERY, ReplconfOptions, Session};
use crate::data::rdb::{Modules, TargetServer};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::cut::{CutTicket, REPLCONF_CUT_OPTION};
use super::stream::{Replica, ReplicaView, StreamRequest};

/// The `REPLCONF` option that asks which hash slots this node's snapshot would hold. Older releases, which cannot
/// divide the slots among Raft groups, reply `OK` instead.
pub const REPLCONF_SLOTS_OPTION: &str = "quorate-slots";

/// The length of the random delimiter that ends a streamed snapshot, as in Redis' diskless replication.
const EOF_MARK_BYTES: usize = 40;

const EOF_CAPABILITY_REQUIRED: Error = Error::from_static(
    "ERR send REPLCONF capa eof first: the snapshot is streamed, and its length is not known in advance",
);

/// A parsed `SYNC` or `PSYNC`. It is sent to the core that runs Raft, which starts the sync.
#[derive(Debug, Clone)]
pub struct SyncRequest {
    pub(super) eof_mark: Vec<u8>,
    pub(super) kind: SyncKind,
}

#[derive(Debug, Clone)]
pub(super) enum SyncKind {
    /// Only an RDB snapshot, without a command stream, as for `redis-cli --rdb` and `quorate export`.
    Snapshot(TargetServer, Option<CutTicket>),
    /// The command stream, after a snapshot unless a partial resync is possible.
    Stream(StreamRequest),
}

impl SyncRequest {
    /// Parses `SYNC` or `PSYNC id offset`. `connection` is the core and the client id of the sender.
    ///
    /// # Errors
    /// The offset is not an integer, or the client has not announced `capa eof`.
    pub fn parse(
        is_psync: bool,
        args: Args<'_>,
        session: &Session,
        connection: (usize, u64),
        config: &Config,
    ) -> Result<SyncRequest, Error> {
        let mut resume_from = None;
        if is_psync {
            let offset = parse_int(args.get(2)).filter(|_| args.len() == 3);
            let offset = u64::try_from(offset.ok_or(Error::NOT_INTEGER)?).ok();
            resume_from =
                offset.map(|offset| (String::from_utf8_lossy(args.get(1)).into(), offset));
        }
        let options = session.replconf;
        if !options.supports_eof_mark {
            return Err(EOF_CAPABILITY_REQUIRED);
        }
        let host = session
            .address
            .rsplit_once(':')
            .map_or("", |(host, _)| host);
        let modules = Modules::from_names(&config.replica_modules()).unwrap_or(Modules::NONE);
        let receiver = |default| {
            announced_server_kind(options)
                .unwrap_or(default)
                .with_modules(modules)
        };
        let kind = match is_psync || options.port.is_some() {
            false => {
                let ticket = options
                    .cut
                    .map(|(token, group_count)| CutTicket { token, group_count });
                SyncKind::Snapshot(receiver(TargetServer::Lossless), ticket)
            }
            true => SyncKind::Stream(StreamRequest {
                uses_psync: is_psync,
                resume_from,
                address: host.trim_matches(['[', ']']).into(),
                port: options.port.unwrap_or(0),
                receiver: receiver(TargetServer::UnknownRedis(modules)),
                connection,
            }),
        };
        let eof_mark = new_eof_mark();
        Ok(SyncRequest { eof_mark, kind })
    }
}

/// Handles `REPLCONF option value ..`. `replica` is set once the connection has become a replica with `SYNC` or
/// `PSYNC`. `ACK` has no reply.
pub fn replconf(
    session: &mut Session,
    replica: Option<&Replica>,
    args: Args<'_>,
    (catalog, now_ms): (&Catalog, u64),
) -> Option<Result<Reply<'static>, Error>> {
    if args.len().is_multiple_of(2) {
        return Some(Err(Error::SYNTAX));
    }
    let mut options = session.replconf;
    for index in (1..args.len()).step_by(2) {
        if args.is(index, "ack") {
            if let Some(replica) = replica {
                // A replica that used `SYNC` has no offset and sends -1.
                let offset = parse_int(args.get(index + 1)).and_then(|one| u64::try_from(one).ok());
                replica.acknowledge(offset.unwrap_or(0), now_ms);
            }
            return None;
        } else if args.is(index, "listening-port") {
            let port = parse_int(args.get(index + 1)).and_then(|port| u16::try_from(port).ok());
            match port {
                Some(_) => options.port = port,
                None => return Some(Err(Error::NOT_INTEGER)),
            }
        } else if args.is(index, "capa") {
            options.supports_eof_mark |= args.is(index + 1, "eof");
            options.is_redis_8 |= args.is(index + 1, "rdb-channel-repl");
            options.is_quorate |= args.is(index + 1, "quorate");
        } else if args.is(index, "version") {
            if let Some(TargetServer::Valkey(version, _)) =
                TargetServer::from_replconf_version(args.get(index + 1))
            {
                options.valkey_rdb_version = Some(version);
            }
        } else if args.is(index, REPLCONF_SLOTS_OPTION) {
            let slots = catalog.owned_slots().to_string();
            return Some(Ok(Reply::bulk_owned(slots.into_bytes())));
        } else if args.is(index, REPLCONF_CUT_OPTION) {
            if args.is(index + 1, "?") {
                return Some(Ok(Reply::Int(
                    (catalog.is_partitioned() && catalog.supports(Feature::BackupCuts)).into(),
                )));
            }
            let parse = |text: &[u8]| {
                let (token, count) = str::from_utf8(text).ok()?.split_once(':')?;
                token.parse().ok().zip(count.parse().ok())
            };
            match parse(args.get(index + 1)) {
                None => return Some(Err(Error::SYNTAX)),
                cut => options.cut = cut,
            }
        } else if args.is(index, EVENTUAL_DATABASES_QUERY) {
            let mut settings = catalog.settings();
            let found = settings.find(|(name, _)| *name == "eventual-databases");
            let databases = found.map_or(Vec::new(), |(_, value)| value.into_bytes());
            return Some(Ok(Reply::bulk_owned(databases)));
        }
    }
    session.replconf = options;
    Some(Ok(Reply::Ok))
}

/// The kind of server that a connection has announced with `REPLCONF`. Redis announces no version, only capabilities.
fn announced_server_kind(options: ReplconfOptions) -> Option<TargetServer> {
    if options.is_quorate {
        return Some(TargetServer::Lossless);
    }
    let valkey = options
        .valkey_rdb_version
        .map(|version| TargetServer::Valkey(version, Modules::NONE));
    valkey.or(options.is_redis_8.then_some(TargetServer::REDIS_8))
}

fn new_eof_mark() -> Vec<u8> {
    let digits = || format!("{:020}", rand::random::<u64>());
    let eof_mark = (digits() + &digits()).into_bytes();
    debug_assert!(eof_mark.len() == EOF_MARK_BYTES);
    eof_mark
}

/// Inserts the Redis replicas after the Raft members in `INFO replication`. The `offset` of a replica is reported as a
/// Raft log index, like that of a member.
pub fn insert_replica_fields(fields: &mut Fields, replicas: &[ReplicaView]) {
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
    let lines = replicas.iter().enumerate().map(|(number, replica)| {
        let mut line = format!(
            "ip={},port={},state={},offset={},lag={}",
            replica.address,
            replica.port,
            replica.state,
            replica
                .acked_index
                .map_or(local_offset.clone(), |index| index.to_string()),
            replica.idle_ms / 1000
        );
        if replica.omitted_count > 0 {
            line.push_str(&format!(",omitted={}", replica.omitted_count));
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
    fn info_lists_redis_replicas_after_raft_members() {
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
            acked_index: Some(8),
            idle_ms: 1500,
            omitted_count: 0,
        };
        let complete = ReplicaView {
            acked_index: None,
            ..replica.clone()
        };
        insert_replica_fields(&mut fields, &[replica, complete]);
        assert_eq!(fields[1], field("connected_slaves", "3"));
        let line = "ip=10.0.0.1,port=6380,state=online,offset=8,lag=1";
        assert_eq!(fields[3], field("slave1", line));
        assert!(fields[4].1.contains("offset=9,"));
        assert_eq!(fields.len(), 6);
    }
}
