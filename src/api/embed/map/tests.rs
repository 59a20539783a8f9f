use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use crate::base::config::{Consistency, Durability};

use super::*;

fn start_node() -> (tempfile::TempDir, Node) {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::builder().dir(folder.path()).start().unwrap();
    node.ready().wait().unwrap();
    (folder, node)
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct UserSession {
    user: String,
    seen: Vec<u64>,
}

fn user_session(user: &str) -> UserSession {
    UserSession {
        user: user.into(),
        seen: vec![1, 1 << 40],
    }
}

#[test]
fn map_supports_insert_get_remove_and_clear() {
    let (_folder, node) = start_node();
    let map = node.map::<String, UserSession>("sessions");
    assert_eq!(map.get("a").wait(), Ok(None));
    assert!(map.is_empty().wait().unwrap());
    assert_eq!(
        map.insert(&"a".into(), &user_session("ada")).wait(),
        Ok(true)
    );
    let again = map.insert(&"a".into(), &user_session("eve"));
    assert_eq!(again.with(Durability::Low).wait(), Ok(false));
    assert_eq!(
        map.get("a").at(Consistency::Stale).wait(),
        Ok(Some(user_session("eve")))
    );
    assert_eq!(map.contains("b").wait(), Ok(false));
    assert_eq!(map.len().wait(), Ok(1));
    assert_eq!(map.remove("a").wait(), Ok(Some(user_session("eve"))));
    assert_eq!(map.remove("a").wait(), Ok(None));
    map.insert(&"a".into(), &user_session("ada"))
        .wait()
        .unwrap();
    map.clear().wait().unwrap();
    assert_eq!(map.len().wait(), Ok(0));
}

#[test]
fn iter_and_stream_return_all_entries() {
    let (_folder, node) = start_node();
    let map = node.map::<u32, String>("m");
    let all: BTreeMap<u32, String> = (0..1000).map(|n| (n, "x".repeat(n as usize))).collect();
    let calls = all
        .iter()
        .map(|(key, value)| map.insert(key, value).with(Durability::Low));
    block_on(futures::future::join_all(calls));
    let found: Result<BTreeMap<_, _>, Error> = map.iter().collect();
    assert_eq!(found.as_ref(), Ok(&all));
    let found = block_on(map.stream().map(Result::unwrap).collect::<Vec<_>>());
    assert_eq!((found.len(), found.into_iter().collect()), (1000, all));
    assert_eq!(node.map::<u32, String>("none").iter().count(), 0);
}

#[test]
fn entries_expire_after_their_ttl() {
    let (_folder, node) = start_node();
    let map = node.map::<u8, u8>("m");
    map.insert_for(&1, &1, Duration::from_millis(1))
        .wait()
        .unwrap();
    map.insert_for(&2, &2, Duration::from_secs(1000))
        .wait()
        .unwrap();
    map.insert(&3, &3).wait().unwrap();
    assert_eq!(map.expire(&3, Duration::from_millis(1)).wait(), Ok(true));
    assert_eq!(map.expire(&4, Duration::from_millis(1)).wait(), Ok(false));
    while map.len().wait().unwrap() > 1 {
        std::thread::sleep(Duration::from_millis(2));
    }
    assert_eq!(map.get(&2).wait(), Ok(Some(2)));
    // An update keeps the TTL.
    map.update(&2, |found| found.map(|value| value + 1))
        .wait()
        .unwrap();
    let left = node
        .execute(["HTTL", "m", "FIELDS", "1", "2"])
        .wait()
        .unwrap();
    assert!(left.items()[0].as_int() > Some(0), "{left:?}");
}

#[test]
fn concurrent_updates_are_not_lost() {
    let (_folder, node) = start_node();
    let map = node.map::<String, u64>("m");
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..50 {
                    let entry = map.entry("count").and_modify(|count| *count += 1);
                    entry.or_insert(1).with(Durability::Low).wait().unwrap();
                }
            });
        }
    });
    assert_eq!(map.get("count").wait(), Ok(Some(200)));
    assert_eq!(
        map.compare_and_set("count", Some(1), Some(2)).wait(),
        Ok(false)
    );
    assert_eq!(
        map.compare_and_set("count", Some(200), None).wait(),
        Ok(true)
    );
    assert_eq!(map.compare_and_set("count", None, Some(7)).wait(), Ok(true));
    assert_eq!(map.update("count", |_| None).wait(), Ok(None));
    assert_eq!(map.entry("count").or_default().wait(), Ok(0));
    assert_eq!(map.len().wait(), Ok(1));
}

#[test]
fn a_type_mismatch_returns_wrongtype() {
    let (_folder, node) = start_node();
    node.map::<String, u64>("m")
        .insert(&"a".into(), &7)
        .wait()
        .unwrap();
    let error = node
        .map::<String, UserSession>("m")
        .get("a")
        .wait()
        .unwrap_err();
    let text = error.text();
    assert!(
        text.starts_with("WRONGTYPE map \"m\" of alloc::string::String to "),
        "{text}"
    );
    assert!(node.map::<u8, u64>("m").iter().any(|entry| entry.is_err()));
    node.execute(["SET", "text", "t"]).wait().unwrap();
    let error = node.map::<u8, u8>("text").len().wait().unwrap_err();
    assert!(error.text().starts_with("WRONGTYPE"), "{error}");
}

#[test]
fn a_custom_codec_defines_the_stored_bytes() {
    struct Json;

    impl Codec for Json {
        fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError> {
            Ok(serde_json::to_vec(value)?)
        }

        fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
            Ok(serde_json::from_slice(bytes)?)
        }
    }

    let (_folder, node) = start_node();
    let map = node.map::<u8, Vec<u8>>("m").codec::<Json>();
    map.insert(&1, &vec![2, 3]).wait().unwrap();
    let stored = node.execute(["HGET", "m", "1"]).wait().unwrap();
    assert_eq!(stored.as_str(), Some("[2,3]"));
    assert_eq!(map.get(&1).wait(), Ok(Some(vec![2, 3])));
}
