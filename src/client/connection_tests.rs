//! Tests the order in which a connection sends replies and push messages.

use super::*;

#[test]
fn replies_are_sent_in_request_order() {
    let mut client = Client::default();
    let first = client.reserve_ordered_reply();
    let second = client.reserve_remote_reply();
    client.reply(&Reply::Int(3));
    client.session.reply_mode = ReplyMode::SkipNext;
    let muted = client.reserve_ordered_reply();
    let last = client.reserve_ordered_reply();
    let int = |value| move |out: &mut Vec<u8>| encode(&Reply::Int(value), Protocol::Resp2, out);
    client.complete(last, true, &mut int(5));
    client.complete(second, false, &mut int(2));
    client.complete(muted, true, &mut int(4));
    assert!(client.out.is_empty() && !client.is_idle());
    client.complete(first, true, &mut int(1));
    assert_eq!(client.out, b":1\r\n:2\r\n:3\r\n:5\r\n");
    assert!(
        client.is_idle()
            && !client.has_ordered_request_in_flight()
            && !client.has_remote_request_in_flight()
    );
}

/// A client tracking invalidation must follow the replies that may contain the old value.
#[test]
fn a_push_waits_for_older_replies_unless_they_may_block_forever() {
    let int = |value| move |out: &mut Vec<u8>| encode(&Reply::Int(value), Protocol::Resp2, out);
    let mut client = Client::default();
    client.push_after_replies(b"+a\r\n", false);
    let read = client.reserve_remote_reply();
    client.push_after_replies(b"+b\r\n", false);
    client.push_after_replies(b"+c\r\n", true);
    client.reply(&Reply::Int(2));
    assert_eq!(client.out, b"+a\r\n+c\r\n");
    client.complete(read, false, &mut int(1));
    assert_eq!(client.out, b"+a\r\n+c\r\n:1\r\n+b\r\n+c\r\n:2\r\n");
    assert!(client.is_idle() && client.held_bytes() == 0);
    client.out.clear();
    client.reserve_remote_reply();
    client.awaits_replicas = true;
    client.push_after_replies(b"+d\r\n", false);
    assert_eq!((&client.out[..], client.held_bytes()), (&b"+d\r\n"[..], 0));
}

#[test]
fn watch_after_client_reply_skip_gets_no_reply() {
    let watched = |key: &[u8]| WatchedKey {
        db: 0,
        version: 0,
        key: key.to_vec(),
    };
    let int = |value| move |out: &mut Vec<u8>| encode(&Reply::Int(value), Protocol::Resp2, out);
    let mut client = Client::default();
    client.session.reply_mode = ReplyMode::SkipNext;
    let first = client.reserve_watch_version(watched(b"one"), false);
    let second = client.reserve_watch_version(watched(b"two"), true);
    let unmuted = client.reserve_watch_version(watched(b"three"), true);
    for seq in [second, unmuted, first] {
        client.complete(seq, true, &mut int(7));
    }
    assert_eq!(client.out, b"+OK\r\n");
    assert_eq!(client.session.watched_keys.len(), 3);
    assert!(client.is_idle() && !client.awaits_watch_versions());
}

#[test]
fn a_reply_held_for_all_voters_is_sent_only_once_it_has_arrived_and_is_released() {
    let int = |value| move |out: &mut Vec<u8>| encode(&Reply::Int(value), Protocol::Resp2, out);
    let error = Unavailable::Busy("no");
    // All combinations of: the reply arrives before its release, an older reply is pending, an error replaces it.
    for case in 0..8 {
        let (first, has_older, failed) = (case & 1 == 0, case & 2 == 0, case & 4 == 0);
        let mut client = Client::default();
        let before = has_older.then(|| client.reserve_ordered_reply());
        let held = client.reserve_reply_held_for_all_voters();
        client.reply(&Reply::Int(9));
        let failure = failed.then_some(&error);
        if first {
            client.complete(held, true, &mut int(1));
            assert!(client.out.is_empty());
            client.release_held_reply(held, failure);
        } else {
            client.release_held_reply(held, failure);
            assert!(client.out.is_empty());
            client.complete(held, true, &mut int(1));
        }
        let mut expected = String::new();
        if let Some(before) = before {
            assert!(client.out.is_empty());
            client.complete(before, true, &mut int(0));
            expected += ":0\r\n";
        }
        expected += if failed { "-BUSY no\r\n" } else { ":1\r\n" };
        assert_eq!(String::from_utf8_lossy(&client.out), expected + ":9\r\n");
        assert!(client.is_idle() && !client.has_ordered_request_in_flight());
        client.release_held_reply(held, Some(&error));
    }
}

#[test]
fn a_queued_invalidation_does_not_count_as_a_later_request() {
    let mut client = Client::default();
    for _ in 0..2 {
        let seq = client.reserve_ordered_reply();
        for _ in 0..3 {
            assert_eq!(client.seq_after_last_request(), seq + 1);
            client.push_after_replies(b"*0\r\n", false);
        }
    }
}

#[test]
fn only_an_in_process_client_keeps_the_tag_of_a_refusal() {
    let refusal = Unavailable::Busy("now");
    for (keeps_error_tags, expected) in [(false, "-BUSY now\r\n"), (true, "RBUSY now\r\n")] {
        let mut client = Client {
            keeps_error_tags,
            ..Client::default()
        };
        client.reply_error(refusal.clone());
        let seqs = [0, 1].map(|_| client.reserve_ordered_reply());
        client.reply_error(refusal.clone());
        let watched = WatchedKey {
            db: 0,
            version: 0,
            key: Vec::new(),
        };
        let watch = client.reserve_watch_version(watched, true);
        for seq in [seqs[1], seqs[0], watch] {
            client.complete(seq, true, &mut |out| encode_unavailable(&refusal, out));
        }
        assert_eq!(String::from_utf8_lossy(&client.out), expected.repeat(5));
    }
}
