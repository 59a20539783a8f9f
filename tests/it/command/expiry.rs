//! Expiry of keys and hash fields.

use std::time::{Duration, Instant};

use crate::kit::{
    Server, Value, bulk, command, eventually, field, for_each_core_count, integer, ok,
};

/// TTL of the keys that are read before and after they expire.
const TTL: Duration = Duration::from_millis(1500);

#[test]
fn an_expired_key_is_invisible_immediately() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let started = Instant::now();
        for number in 0..50 {
            let key = format!("brief:{number}");
            assert_eq!(
                client.call(&["SET", &key, "x", "PX", &TTL.as_millis().to_string()]),
                ok()
            );
        }
        let (value, ttl_ms) = (client.run("GET brief:1"), client.run("PTTL brief:2"));
        // Skip these checks if the machine stalled until the keys expired.
        if started.elapsed() < TTL {
            assert_eq!(value, bulk("x"));
            assert!((1..=1500).contains(&ttl_ms.int()), "{ttl_ms:?}");
        }
        std::thread::sleep(TTL);
        for number in 0..50 {
            assert_eq!(client.run(&format!("GET brief:{number}")), Value::Nil);
            assert_eq!(client.run(&format!("TTL brief:{number}")), integer(-2));
        }
        assert_eq!(client.run("SET brief:1 y NX"), ok());
        assert_eq!(client.run("TTL brief:1"), integer(-1));
        assert_eq!(client.run("APPEND brief:3 z"), integer(1));
    });
}

#[test]
fn active_expiry_removes_unread_keys() {
    for_each_core_count(|server| {
        let mut client = server.client();
        for number in 0..2000 {
            client.send(command(&[
                "SET",
                &format!("gone:{number}"),
                "x",
                "PX",
                "100",
            ]));
            client.send(command(&[
                "SET",
                &format!("kept:{number}"),
                "x",
                "EX",
                "1000",
            ]));
        }
        client.replies(4000);
        eventually("expired keys are removed", || {
            client.run("DBSIZE") == integer(2000)
        });
        let info = client.run("INFO stats").text();
        assert_eq!(field(&info, "expired_keys"), Some("2000"));
        let keyspace = client.run("INFO keyspace").text();
        assert!(
            keyspace.contains("db0:keys=2000,expires=2000"),
            "{keyspace}"
        );
    });
}

#[test]
fn a_ttl_survives_a_restart() {
    for cores in crate::kit::CORE_COUNTS {
        let mut server = Server::with_cores(cores, &[]);
        let mut client = server.client();
        client.run("SET long x EX 1000");
        client.run("SET brief x PX 300");
        client.run("SET forever x");
        server.stop(libc::SIGTERM);
        std::thread::sleep(Duration::from_millis(300));
        server.launch();
        let mut client = server.client();
        assert!((900..=1000).contains(&client.run("TTL long").int()));
        assert_eq!(client.run("TTL brief"), integer(-2));
        assert_eq!(client.run("TTL forever"), integer(-1));
        eventually("the expired key is removed", || {
            client.run("DBSIZE") == integer(2)
        });
    }
}

#[test]
fn hash_fields_expire_individually() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let mut listener = server.client();
        client.run("CONFIG SET notify-keyspace-events Eh");
        listener.run("PSUBSCRIBE __keyevent@0__:hexpired");
        for number in 0..50 {
            client.run(&format!("HSET h:{number} brief 1 kept 2"));
            client.run(&format!("HSETEX gone:{number} PX 200 FIELDS 1 brief 1"));
            client.run(&format!("HPEXPIRE h:{number} 200 FIELDS 1 brief"));
        }
        assert_eq!(client.run("DEBUG RELOAD"), ok());
        eventually("emptied hashes are deleted", || {
            client.run("DBSIZE") == integer(50)
        });
        for number in 0..50 {
            let field = client.run(&format!("HGETALL h:{number}"));
            assert_eq!(field, Value::Array(vec![bulk("kept"), bulk("2")]));
        }
        (0..100).for_each(|_| drop(listener.reply()));
    });
}

/// Fields that expire at the same time are removed in batches.
#[test]
fn a_large_hash_is_deleted_when_all_fields_expire() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let at_ms = client.run("TIME").elements()[0].text() + "900";
    for start in (0..30_000).step_by(1000) {
        let mut words = vec![
            "HSETEX".into(),
            "large".into(),
            "PXAT".into(),
            at_ms.clone(),
        ];
        words.extend(["FIELDS".to_string(), "1000".into()]);
        (start..start + 1000).for_each(|n| words.extend([n.to_string(), "x".into()]));
        assert_eq!(client.call(&words), integer(1));
    }
    eventually("the hash is deleted", || {
        client.run("EXISTS large") == integer(0)
    });
}

#[test]
fn expired_keys_remain_while_active_expiry_is_off() {
    let server = Server::start(&[]);
    let mut client = server.client();
    assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 0"), ok());
    client.run("SET brief x PX 1");
    std::thread::sleep(Duration::from_millis(400));
    assert_eq!(client.run("DBSIZE"), integer(1));
    assert_eq!(client.run("GET brief"), Value::Nil);
    assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 1"), ok());
    eventually("the expired key is removed", || {
        client.run("DBSIZE") == integer(0)
    });
}
