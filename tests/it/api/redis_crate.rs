//! Typical uses of the `redis` crate. The same code runs over a socket and in process.

use std::collections::HashMap;

use futures::stream::StreamExt;
use quorate::Node;
use redis::acl::Rule;
use redis::geo::{Coord, RadiusOptions, RadiusOrder, RadiusSearchResult, Unit};
use redis::streams::{StreamMaxlen, StreamReadOptions, StreamReadReply};
use redis::{ConnectionLike, RedisResult, ValueType};

use crate::api::embedded::register_custom_commands;
use crate::kit::free_port;

/// Checks `CONFIG GET`, a pipeline, a scan, a transaction and a script.
fn check_basics(con: &mut impl ConnectionLike) -> RedisResult<()> {
    use redis::Commands;

    let settings: HashMap<String, i64> = redis::cmd("CONFIG")
        .arg("GET")
        .arg("*-max-*-entries")
        .query(con)?;
    assert_eq!(settings["set-max-intset-entries"], 512);

    let mut pipe = redis::pipe();
    for number in 0..1000 {
        pipe.sadd("numbers", number).ignore();
    }
    pipe.exec(con)?;
    let mut scan = redis::cmd("SSCAN");
    scan.arg("numbers").cursor_arg(0);
    let numbers = scan.iter::<i64>(con)?;
    assert_eq!(
        numbers
            .collect::<RedisResult<Vec<_>>>()?
            .iter()
            .sum::<i64>(),
        499_500
    );

    let _: () = con.set("count", 42)?;
    let (count,): (i64,) = redis::transaction(con, &["count"], |con, pipe| {
        let before: i64 = con.get("count")?;
        pipe.set("count", before + 1)
            .ignore()
            .get("count")
            .query(con)
    })?;
    assert_eq!(count, 43);

    let script = redis::Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1])");
    assert_eq!(script.key("count").arg(7).invoke::<i64>(con)?, 50);
    Ok(())
}

/// Checks the crate's typed command API.
fn check_typed_commands(con: &mut impl ConnectionLike) -> RedisResult<()> {
    use redis::TypedCommands;

    con.set("hello", "world")?;
    assert_eq!(con.get("hello")?.as_deref(), Some("world"));
    assert_eq!(con.key_type("hello")?, ValueType::String);
    for element in ["a", "b", "c"] {
        con.lpush("list", element)?;
    }
    assert_eq!(con.lrange("list", 0, -1)?, ["c", "b", "a"]);
    assert_eq!(con.del(&["hello", "list", "none"])?, 2);
    Ok(())
}

/// Checks that a consumer group can read and acknowledge entries of several streams.
fn check_streams(con: &mut impl ConnectionLike) -> RedisResult<()> {
    use redis::Commands;

    let names = ["dogs", "cats"];
    for name in names {
        let _: () = con.xgroup_create_mkstream(name, "group", "$")?;
        for number in 0..3 {
            let fields = [("number", number), ("twice", 2 * number)];
            let _: String = con.xadd_maxlen(name, StreamMaxlen::Approx(1000), "*", &fields)?;
        }
    }
    let all: StreamReadReply = con.xread(&names, &["0", "0"])?;
    assert_eq!(all.keys.iter().map(|key| key.ids.len()).sum::<usize>(), 6);
    let options = StreamReadOptions::default().count(2).block(5000);
    let options = options.group("group", "consumer");
    let read: StreamReadReply = con.xread_options(&names, &[">", ">"], &options)?;
    for key in &read.keys {
        assert_eq!(key.ids[1].get::<i64>("twice"), Some(2));
        let ids: Vec<&str> = key.ids.iter().map(|entry| &entry.id[..]).collect();
        assert_eq!(con.xack::<_, _, _, i64>(&key.key, "group", &ids)?, 2);
    }
    Ok(())
}

fn check_geo(con: &mut impl ConnectionLike) -> RedisResult<()> {
    use redis::Commands;

    let cities = [
        (Coord::lon_lat("13.361389", "38.115556"), "Palermo"),
        (Coord::lon_lat("15.087269", "37.502669"), "Catania"),
        (Coord::lon_lat("13.5833332", "37.316667"), "Agrigento"),
    ];
    assert_eq!(con.geo_add::<_, _, i64>("sicily", &cities)?, 3);
    let found: Vec<Coord<f64>> = con.geo_pos("sicily", "Palermo")?;
    assert!((found[0].latitude - 38.1155).abs() < 0.001);
    let options = RadiusOptions::default().order(RadiusOrder::Asc).with_dist();
    let near: Vec<RadiusSearchResult> = con.geo_radius(
        "sicily",
        13.5,
        37.75,
        60.0,
        Unit::Kilometers,
        options.limit(2),
    )?;
    let names: Vec<&str> = near.iter().map(|one| &one.name[..]).collect();
    assert_eq!(names, ["Palermo", "Agrigento"]);
    Ok(())
}

fn check_acl_users(con: &mut impl ConnectionLike) -> RedisResult<()> {
    use redis::Commands;

    let rules = [
        Rule::On,
        Rule::AddPass("secret".into()),
        Rule::AddCommand("get".into()),
        Rule::Pattern("tenant:*".into()),
    ];
    let _: () = con.acl_setuser_rules("tenant", &rules)?;
    let names: Vec<String> = con.acl_users()?;
    assert_eq!(names, ["default", "tenant"]);
    assert_eq!(con.acl_deluser::<_, i64>(&["tenant"])?, 1);
    Ok(())
}

/// Checks concurrent async tasks, and a scan through an async iterator.
async fn check_async_tasks<C>(cons: Vec<C>) -> RedisResult<()>
where
    C: redis::AsyncCommands + Send + 'static,
{
    let mut running = Vec::new();
    for (number, mut con) in cons.into_iter().enumerate() {
        running.push(tokio::spawn(async move {
            let key = format!("task:{number}");
            let _: () = con.set(&key, number).await?;
            RedisResult::Ok((con.get::<_, usize>(&key).await?, con))
        }));
    }
    let mut last = None;
    for (number, one) in running.into_iter().enumerate() {
        let (read, con) = one.await.expect("the task does not panic")?;
        assert_eq!(read, number);
        last = Some(con);
    }
    let mut con = last.expect("at least one connection");
    let keys = con.scan_match::<_, String>("task:*").await?;
    assert_eq!(keys.collect::<Vec<_>>().await.len(), 5);
    Ok(())
}

fn run_all_checks(con: &mut impl ConnectionLike) -> RedisResult<()> {
    redis::cmd("FLUSHALL").exec(con)?;
    check_basics(con)?;
    check_typed_commands(con)?;
    check_streams(con)?;
    check_geo(con)?;
    check_acl_users(con)
}

#[test]
fn code_using_the_redis_crate_works_over_tcp_and_in_process() {
    register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    let port = free_port();
    let node = Node::builder()
        .dir(folder.path())
        .port(port)
        .start()
        .unwrap();
    node.ready().wait().unwrap();
    let client = redis::Client::open(format!("redis://127.0.0.1:{port}/")).unwrap();
    run_all_checks(&mut client.get_connection().unwrap()).unwrap();
    // Run the same checks on an in-process session instead of a TCP connection.
    run_all_checks(&mut node.session()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let sessions = (0..5).map(|_| node.session()).collect();
    runtime.block_on(check_async_tasks(sessions)).unwrap();
    node.stop().wait().unwrap();
}
