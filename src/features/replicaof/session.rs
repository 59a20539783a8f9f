//! One connection to the *source* (the Redis server that `REPLICAOF` replicates): handshake, `PSYNC`, then a full or
//! partial sync.

use std::time::Duration;

use crate::base::clock;
use crate::catalog::{Feature, Source, SourcePhase, SourcePosition};
use crate::net::resp_client::{Info, Reply, RespClient, await_rdb_header};

use super::batch::Batch;
use super::load::load_snapshot;
use super::stream::StreamApplier;
use super::{Cluster, LinkError};

/// The idle timeout. A source pings every 10 seconds by default, and sends keepalives while it prepares a snapshot.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The Valkey version that this node announces: the release whose RDB version is the newest that `data/rdb/` reads.
/// Valkey sends a replica only what the replica's version can load, and refuses the sync if that excludes some data.
const ANNOUNCED_VALKEY_VERSION: &str = "9.2.0";

/// The source's reply to `PSYNC`.
enum Resync {
    /// An RDB snapshot follows, and then the command stream from this position.
    Full(SourcePosition),
    /// The command stream continues from this position.
    Partial(SourcePosition),
}

/// Replicates over one connection, until the configured source or the Raft leader changes.
///
/// # Errors
/// The connection or the sync failed, or a batch of commands could not be committed.
pub fn replicate(cluster: &impl Cluster, source: &Source) -> Result<(), LinkError> {
    let endpoint = cluster.endpoint(source)?;
    let mut remote = endpoint.connect_with(IDLE_TIMEOUT, |remote| {
        cluster.set_link(source, Some(remote.interrupter()?));
        Ok(())
    })?;
    handshake(&mut remote)?;
    let is_cluster_node = is_cluster_node(&mut remote)?;
    cluster.update_link_status(&mut |status| status.is_cluster_node = is_cluster_node);
    let current = &source.position;
    let is_synced = current.phase == SourcePhase::Streaming;
    let is_counted = source.dropped_writes.is_some();
    let can_resume = is_synced && (is_counted || !Feature::SourceFidelity.is_in(cluster.version()));
    if !can_resume {
        // A new leader's replication position may be outdated. Committing an empty batch fails in that case, which
        // avoids a needless full sync.
        Batch::default().commit(cluster, source, current, current, false)?;
    }
    let (position, dropped) = match send_psync(&mut remote, current, can_resume)? {
        Resync::Partial(position) => {
            if position != *current {
                // Commit the source's new replication id, since each batch must start at the last committed position.
                Batch::default().commit(cluster, source, current, &position, false)?;
            }
            (position, source.dropped_writes.clone())
        }
        Resync::Full(to) => {
            if is_synced && !can_resume {
                tracing::warn!(
                    "full sync from {endpoint}: dropped writes were not counted before the upgrade"
                );
            }
            if is_cluster_node {
                tracing::warn!(
                    "{endpoint} is a Redis Cluster node: only the keys of its shard are replicated; quorate import \
                     copies a whole cluster"
                );
            }
            tracing::info!("full sync from {endpoint} started");
            let trailer = await_rdb_header(&mut remote)?;
            let loaded = load_snapshot(cluster, source, &mut remote, &trailer, to)?;
            tracing::info!(
                "full sync from {endpoint} finished at offset {}",
                loaded.0.offset
            );
            loaded
        }
    };
    if dropped.is_none() {
        tracing::warn!(
            "no offset is acknowledged to {endpoint} until every node is upgraded: WAIT there times out"
        );
    }
    cluster.update_link_status(&mut |status| {
        (status.is_connected, status.last_io_ms) = (true, clock::now_ms());
        status.offset_received = position.offset;
        status.error.clear();
    });
    StreamApplier::new(cluster, source, position, dropped).replicate(&mut remote)
}

/// Announces this node's capabilities to the source. It announces no listening port, because a Sentinel would then
/// treat this node as a replica that it may reconfigure.
fn handshake(remote: &mut RespClient) -> Result<(), String> {
    let requests: [&[&str]; 3] = [
        &["PING"],
        &[
            "REPLCONF", "capa", "eof", "capa", "psync2", "capa", "quorate",
        ],
        &["REPLCONF", "version", ANNOUNCED_VALKEY_VERSION],
    ];
    for words in requests {
        let reply = remote.call(words).map_err(|error| error.to_string())?;
        // Ignore other errors: an old server rejects options that it does not know.
        if let Reply::Error(text) = reply
            && (words[0] == "PING" || text.starts_with("NOAUTH") || text.starts_with("NOPERM"))
        {
            return Err(format!("{text} (check masteruser and masterauth)"));
        }
    }
    Ok(())
}

/// Whether the source runs in cluster mode. False if the user may not run `INFO`.
fn is_cluster_node(remote: &mut RespClient) -> Result<bool, String> {
    let info = remote
        .call(&["INFO", "cluster"])
        .map_err(|error| error.to_string())?;
    Ok(Info::from_reply(&info).is_cluster() == Some(true))
}

fn send_psync(
    remote: &mut RespClient,
    position: &SourcePosition,
    can_resume: bool,
) -> Result<Resync, String> {
    // `PSYNC` takes the offset of the first missing byte.
    let next = (position.offset + 1).to_string();
    let request = match can_resume {
        true => ["PSYNC", &position.replication_id, &next],
        false => ["PSYNC", "?", "-1"],
    };
    let mut bytes = Vec::new();
    crate::net::resp::encode_command(&request, &mut bytes);
    remote.send(&bytes).map_err(|error| error.to_string())?;
    loop {
        let line = remote.read_line().map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&line).into_owned();
        let words: Vec<&str> = text.split(' ').collect();
        return match words[..] {
            // A keepalive.
            [""] => continue,
            ["+FULLRESYNC", id, offset] => Ok(Resync::Full(SourcePosition {
                phase: SourcePhase::Streaming,
                replication_id: id.to_string(),
                offset: offset
                    .parse()
                    .map_err(|_| format!("invalid offset in the PSYNC reply: {text}"))?,
                db: 0,
                is_in_transaction: false,
            })),
            ["+CONTINUE"] if can_resume => Ok(Resync::Partial(position.clone())),
            // The source has a new replication id that continues at the same offset.
            ["+CONTINUE", id] if can_resume => Ok(Resync::Partial(SourcePosition {
                replication_id: id.to_string(),
                ..position.clone()
            })),
            _ => Err(format!("source rejected PSYNC: {text}")),
        };
    }
}
