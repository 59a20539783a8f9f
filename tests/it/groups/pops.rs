//! Undelivered pops and `no-quorum-error` for the slots of another group.

use super::{HIGH_SLOT_TAG, bootstrap_groups, expect_replies, group_nodes};
use crate::kit::{Cluster, Value, bulk, eventually, ok};

#[test]
fn a_write_that_waits_for_another_group_ends_with_its_client() {
    let mut cluster = Cluster::on_loopback(2, &["--no-quorum-timeout", "60000"]);
    bootstrap_groups(&mut cluster, 2, |_| "one".into());
    let [near, far] = [0, 8192].map(|slot| group_nodes(&cluster, slot)[0]);
    expect_replies(
        &mut cluster.connect(near),
        &[
            ("CONFIG SET keyspace-scope cluster", "OK"),
            ("RPUSH {a}jobs one", ":1"),
        ],
    );
    cluster.kill(far);
    crate::cluster::abandoned::check_abandoned_writes(&mut cluster, near, |cluster| {
        cluster.start(far, &[])
    });
}

#[test]
fn a_transaction_whose_decider_has_just_failed_ends_with_its_client() {
    let mut cluster = Cluster::on_loopback(2, &["--no-quorum-timeout", "60000"]);
    bootstrap_groups(&mut cluster, 2, |_| "one".into());
    let [near, far] = [0, 8192].map(|slot| group_nodes(&cluster, slot)[0]);
    let (mut impatient, mut observer) = (cluster.connect(near), cluster.connect(near));
    assert_eq!(impatient.run("MSET {a}key 0 {b}key 0"), ok());
    // The node prepares its own part, and sends the decision, which the other never reads.
    cluster.pause(far);
    impatient.send(b"MSET {a}key 1 {b}key 1\r\n").unwrap();
    std::thread::sleep(std::time::Duration::from_secs(2));
    drop(impatient);
    std::thread::sleep(std::time::Duration::from_millis(300));
    cluster.kill(far);
    cluster.start(far, &[]);
    expect_replies(&mut observer, &[("MGET {a}key {b}key", "[0 0]")]);
}

#[test]
fn pops_for_another_group_are_confirmed_or_undone_and_its_outage_is_reported_as_loading() {
    let mut cluster = Cluster::on_loopback(2, &[]);
    bootstrap_groups(&mut cluster, 2, |_| "one".into());
    let [near, far] = [0, 8192].map(|slot| group_nodes(&cluster, slot)[0]);
    let (mut connection, tag) = (cluster.connect(near), HIGH_SLOT_TAG);
    assert_eq!(connection.run("CONFIG SET no-quorum-error loading"), ok());
    let script = format!("EVAL_RO return(redis.error_reply('CLUSTERDOWN\\32mine')) 1 {tag}");
    expect_replies(
        &mut connection,
        &[
            (&format!("RPUSH {tag} a b c"), ":3"),
            (&script, "-CLUSTERDOWN mine"),
        ],
    );
    assert_eq!(connection.run(&format!("LPOP {tag}")), bulk("a"));

    let mut subscriber = cluster.connect(far);
    assert_eq!(subscriber.run("CONFIG SET notify-keyspace-events El"), ok());
    subscriber.run("SUBSCRIBE __keyevent@0__:lpush");

    // The client gives up while the other group hangs, so the second pop goes back.
    cluster.pause(far);
    let mut impatient = cluster.connect(near);
    impatient
        .send(format!("LPOP {tag}\r\n").as_bytes())
        .unwrap();
    drop(impatient);
    std::thread::sleep(std::time::Duration::from_millis(1100));
    cluster.resume(far);
    assert_eq!(subscriber.reply().unwrap().elements()[2], bulk(tag));
    assert_eq!(
        connection.run(&format!("LRANGE {tag} 0 -1")),
        Value::Array(vec![bulk("b"), bulk("c")])
    );

    // Now the client stays, but its node gives up.
    cluster.pause(far);
    let pops = [
        format!("RPOP {tag}"),
        format!("LMPOP 2 {tag}none {tag} LEFT"),
    ];
    for reply in connection.pipeline(&pops).unwrap() {
        assert!(reply.is_error("UNCERTAIN"), "{reply:?}");
    }
    cluster.resume(far);
    assert_eq!(subscriber.reply().unwrap().elements()[2], bulk(tag));
    eventually("the elements to go back", || {
        connection.run(&format!("LRANGE {tag} 0 -1")) == Value::Array(vec![bulk("b"), bulk("c")])
    });

    cluster.kill(far);
    expect_replies(
        &mut connection,
        &[(
            &format!("GET {tag}"),
            "-LOADING no leader is known for slots",
        )],
    );
}
