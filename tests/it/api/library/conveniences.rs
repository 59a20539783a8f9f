//! Typed replies, streams, subscriptions and the position of a feed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use futures::StreamExt;
use quorate::{Event, Node, Reply};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{block_on, builder, run, start, start_pair, stop_all};
use crate::kit::eventually;

#[track_caller]
fn decoded<T: DeserializeOwned>(node: &Node, line: &str) -> T {
    node.execute(line.split(' ')).decode().wait().unwrap()
}

#[track_caller]
fn assert_does_not_fit<T: DeserializeOwned + Debug>(node: &Node, line: &str) {
    let error = node
        .execute(line.split(' '))
        .decode::<T>()
        .wait()
        .unwrap_err();
    assert!(
        error.text().starts_with("WRONGTYPE the command ran"),
        "{error}"
    );
}

#[test]
fn a_reply_decodes_to_the_types_that_it_fits_and_to_no_others() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Role {
        Admin,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct User {
        age: u8,
        role: Role,
        email: Option<String>,
    }
    let folder = tempfile::tempdir().unwrap();
    let node = &start(builder(folder.path(), 1));
    assert_eq!(
        [(); 2].map(|()| decoded::<bool>(node, "SET n 300 NX")),
        [true, false]
    );
    assert_eq!(
        decoded::<(u16, Option<i8>)>(node, "MGET n none"),
        (300, None)
    );
    assert_eq!(decoded::<Vec<u8>>(node, "GET n"), b"300");
    assert_eq!(decoded::<String>(node, "INCR n"), "301");
    assert_eq!(decoded::<f64>(node, "INCRBYFLOAT f 1.5"), 1.5);
    decoded::<()>(node, "HSET user age 36 role Admin");
    let user = User {
        age: 36,
        role: Role::Admin,
        email: None,
    };
    assert_eq!(decoded::<User>(node, "HGETALL user"), user);
    assert_eq!(decoded::<User>(node, "HMGET user age role email"), user);
    assert_eq!(
        decoded::<BTreeMap<String, String>>(node, "HGETALL user")["age"],
        "36"
    );
    assert_eq!(
        decoded::<Vec<(String, String)>>(node, "HGETALL user").len(),
        2
    );
    run(node, "ZADD z 1.5 a");
    assert_eq!(
        decoded::<Vec<(char, f32)>>(node, "ZRANGE z 0 -1 WITHSCORES"),
        [('a', 1.5)]
    );
    run(node, "SADD s 2 1");
    assert_eq!(decoded::<BTreeSet<u64>>(node, "SMEMBERS s"), [1, 2].into());

    assert_does_not_fit::<u8>(node, "GET n");
    assert_does_not_fit::<u64>(node, "GET f");
    assert_does_not_fit::<bool>(node, "GET n");
    assert_does_not_fit::<Vec<u64>>(node, "GET n");
    assert_does_not_fit::<String>(node, "GET none");
    assert_does_not_fit::<(u64,)>(node, "SMEMBERS s");
    assert!(
        Reply::Array(vec![Reply::Error("ERR no".into())])
            .decode::<()>()
            .is_err()
    );
    run(node, "RPUSH queue job");
    assert_does_not_fit::<u64>(node, "LPOP queue");
    eventually("the element goes back", || decoded(node, "EXISTS queue"));
    node.stop().wait().unwrap();
}

#[test]
fn a_subscription_gets_the_messages_of_every_member_and_reports_its_loss() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = start_pair(folder.path(), |builder| {
        builder.setting("requirepass", "secret")
    });
    let [publisher, node] = &nodes;
    let mut news = node.subscribe(["news", "other"]).wait().unwrap();
    let mut all = node.psubscribe(["n*"]).wait().unwrap().into_stream();
    assert!(
        node.subscribe([""; 0])
            .wait()
            .unwrap_err()
            .text()
            .starts_with("ERR wrong number")
    );
    let payloads = Vec::from_iter((0..500).map(|number| "x".repeat(number * 7).into_bytes()));
    let messages = payloads
        .iter()
        .map(|payload| [b"PUBLISH", &b"news"[..], payload]);
    assert!(
        publisher
            .session()
            .execute_all(messages)
            .wait()
            .iter()
            .all(Result::is_ok)
    );
    for payload in payloads {
        let (direct, matched) = (
            news.next().unwrap().unwrap(),
            block_on(all.next()).unwrap().unwrap(),
        );
        assert_eq!((&direct.channel[..], direct.pattern), (&b"news"[..], None));
        assert_eq!(
            (&matched.channel[..], matched.pattern),
            (&b"news"[..], Some(b"n*".to_vec()))
        );
        assert!(direct.payload == payload && matched.payload == payload);
    }
    run(node, "CLIENT KILL TYPE pubsub");
    assert!(news.next().unwrap().is_err() && news.next().is_none());
    let mut last = node.subscribe(["news"]).wait().unwrap();
    stop_all(nodes.clone());
    assert_eq!(last.next(), None);
    assert!(node.subscribe(["news"]).wait().is_err());
}

#[test]
fn a_feed_resumes_from_its_position_even_before_its_first_change() {
    let folder = tempfile::tempdir().unwrap();
    let launch = || start(builder(folder.path(), 3).setting("change-feed-size", "1mb"));
    let node = launch();
    let mut position = node.changes(0).unwrap().resume_index().wait().unwrap();
    for key in ["a", "b", "c"] {
        run(&node, &format!("SET {key} 1"));
    }
    stop_all([node]);
    let node = launch();
    for key in ["a", "b"] {
        let mut changes = node.changes(position).unwrap();
        assert_eq!(changes.resume_index().wait(), Ok(position));
        assert_eq!(
            changes.next().unwrap().unwrap().changes[0].key.as_deref(),
            Some(key.as_bytes())
        );
        position = changes.resume_index().wait().unwrap();
    }
    let (mut changes, mut events) = (
        node.changes(position).unwrap().into_stream(),
        node.watch().into_stream(),
    );
    let set = block_on(changes.next()).unwrap().unwrap();
    assert_eq!(set.changes[0].key.as_deref(), Some(&b"c"[..]));
    assert_eq!(block_on(events.next()), Some(Event::Leads));
    stop_all([node]);
    assert_eq!(block_on(changes.next()), None);
    block_on(events.count());
}
