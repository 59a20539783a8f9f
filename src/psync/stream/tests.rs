//! Tests a replication stream's backlog, partial resyncs and output limits.

use super::*;

const BACKLOG: BacklogLimits = BacklogLimits {
    bytes: 10,
    ttl_ms: Some(1000),
};

fn request(resume_from: Option<(String, u64)>) -> StreamRequest {
    StreamRequest {
        resume_from,
        address: "here".into(),
        port: 1,
        uses_psync: true,
        receiver: TargetServer::UnknownRedis(crate::data::rdb::Modules::NONE),
        connection: (0, 7),
    }
}

fn chunk(bytes: &str, index: u64, ends_at_checkpoint: bool) -> StreamChunk {
    StreamChunk {
        bytes: bytes.into(),
        index,
        ends_at_checkpoint,
    }
}

fn take_unsent(replica: &Replica) -> String {
    let mut out = Vec::new();
    replica.take_unsent(&mut out);
    String::from_utf8(out).unwrap()
}

fn stream_with_limit(limit: u64) -> ReplicationStream {
    let (stream, limit) = (ReplicationStream::default(), format!("replica {limit} 0 0"));
    let words: Vec<String> = limit.split(' ').map(String::from).collect();
    let limits = crate::base::config::OutputLimits::default().updated_from_args(&words);
    stream.tick(BACKLOG, limits.unwrap().replica, 0);
    stream.reset();
    stream
}

#[test]
fn a_replica_starts_at_its_checkpoint_and_resumes_from_the_backlog() {
    let stream = stream_with_limit(1000);
    let (first, is_partial) = stream.attach(request(None), 0);
    assert!(!is_partial && take_unsent(&first).is_empty());
    stream.append(chunk("before", 5, true));
    stream.append(chunk("behind", 6, false));
    let (id, offset) = first.start_at_checkpoint(5).unwrap();
    assert_eq!((id.len(), offset), (40, 6));
    assert!(!first.is_snapshot_sent());
    first.mark_snapshot_sent(0);
    assert!(
        first.is_snapshot_sent()
            && take_unsent(&first).is_empty()
            && stream.connections_with_unsent_data().is_empty()
    );
    first.acknowledge(6, 0);
    assert_eq!(stream.connections_with_unsent_data(), [(0, 7)]);
    assert_eq!(
        (take_unsent(&first).as_str(), take_unsent(&first).as_str()),
        ("behind", "")
    );
    assert_eq!(stream.views(6, 0)[0].acked_index, Some(0));
    first.acknowledge(12, 0);
    assert_eq!(stream.views(6, 0)[0].acked_index, None);
    assert_eq!(stream.views(7, 0)[0].acked_index, Some(6));

    // A ping advances the offset.
    assert!(stream.tick(BACKLOG, OutputLimit::default(), 2 * REPLICA_PING_MS));
    assert_eq!(take_unsent(&first), "*1\r\n$4\r\nPING\r\n");
    assert_eq!(stream.views(6, 0)[0].acked_index, None);

    // After a disconnect, the missed bytes are still in the backlog.
    drop(first);
    stream.append(chunk("more", 7, false));
    let (again, is_partial) = stream.attach(request(Some((id.clone(), 27))), 0);
    assert!(is_partial);
    assert_eq!(take_unsent(&again), "more");
    drop(again);
    for (other, next) in [("other", 27), (&id, 99), (&id, 0)] {
        let (_, is_partial) = stream.attach(request(Some((other.into(), next))), 0);
        assert!(!is_partial, "{other} {next}");
    }
    // The backlog is trimmed in whole blocks.
    for index in 8..12 {
        let block = "x".repeat(REPL_BACKLOG_BLOCK_BYTES);
        stream.append(chunk(&block, index, false));
    }
    assert!(!stream.attach(request(Some((id, 27))), 0).1);
}

#[test]
fn a_slow_replica_is_disconnected_and_its_data_released() {
    let stream = stream_with_limit(3 * REPL_BACKLOG_BLOCK_BYTES as u64);
    let (slow, _) = stream.attach(request(None), 0);
    let block = "x".repeat(REPL_BACKLOG_BLOCK_BYTES);
    // Data before the replica's checkpoint does not count towards the replica's output buffer limit.
    for index in 1..9 {
        stream.append(chunk(&block, index, index == 8));
    }
    assert!(slow.start_at_checkpoint(8).is_some());
    for index in 9..12 {
        stream.append(chunk(&block, index, false));
    }
    assert!(!slow.is_disconnected());
    assert_eq!(stream.0.state.lock().blocks.len(), 3);
    stream.append(chunk("x", 12, false));
    assert!(slow.is_disconnected() && stream.views(0, 0).is_empty());
    assert_eq!(stream.0.state.lock().blocks.len(), 2);
    assert!(slow.start_at_checkpoint(8).is_none());
    drop(slow);
    // The backlog TTL passes without a replica.
    let limit = stream.0.state.lock().limit;
    stream.tick(BACKLOG, limit, clock::now_ms() + 1001);
    assert!(!stream.is_active());
}
