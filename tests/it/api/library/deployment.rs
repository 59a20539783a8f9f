//! A cluster whose members have different custom commands and types. A plain server stands for the older build.

use std::time::Duration;

use quorate::{Error, Node, Reply, args};

use super::{builder, free_address, run, start, start_pair, stop_all};
use crate::kit::{Server, eventually, free_port, integer, ok, run_to_exit};

fn error_of(node: &Node, words: &[&str]) -> String {
    match node.execute(words).wait() {
        Err(Error::Command(text)) => text,
        other => panic!("{words:?}: {other:?}"),
    }
}

fn check_refusals(node: &Node, dump: &[u8]) {
    let refusal = "ERR the command 'note' is refused until every member";
    assert!(error_of(node, &["NOTE", "a", "one"]).starts_with(refusal));
    assert!(
        error_of(node, &["WITH", "DURABILITY", "high", "NOTE", "a", "one"]).starts_with(refusal)
    );
    let once = node
        .execute(["NOTE", "a", "one"])
        .once("receipt", Duration::from_secs(600));
    assert!(once.wait().unwrap_err().text().starts_with(refusal));
    let transaction = [
        &["MULTI"][..],
        &["SET", "a", "1"],
        &["NOTE", "b", "one"],
        &["EXEC"],
    ];
    let replies = node.session().execute_all(transaction).wait();
    assert!(
        replies[3]
            .as_ref()
            .unwrap_err()
            .text()
            .starts_with("EXECABORT")
    );
    // Every replica runs a script, so none may know the command.
    for name in ["'note', KEYS[1], 'one'", "'notes', KEYS[1]"] {
        let script = format!("redis.call({name}) return redis.call('SET', KEYS[1], 1)");
        assert!(error_of(node, &["EVAL", &script, "1", "a"]).contains("Unknown Redis command"));
    }
    let script = "return redis.call('COMMAND', 'INFO', 'note')[1] or 0";
    assert_eq!(
        node.execute(["EVAL", script, "0"]).wait(),
        Ok(Reply::Int(0))
    );
    let restored = node.execute(args!["RESTORE", "a", 0, dump]).wait();
    assert!(restored.unwrap_err().text().contains("not every member"));
    // While it catches up after a start, the node passes its reads to the leader, which may be the old member.
    eventually("a new read runs", || {
        node.execute(["NOTES", "a"]).wait() == Ok(Reply::Array(Vec::new()))
    });
    assert_eq!(run(node, "EXISTS a b receipt"), Reply::Int(0));
}

#[test]
fn a_command_or_type_is_refused_until_every_member_has_it() {
    let folder = tempfile::tempdir().unwrap();
    let donor = start(builder(&folder.path().join("donor"), 1));
    run(&donor, "NOTE a one");
    let dump: Vec<u8> = run(&donor, "DUMP a").decode().unwrap();
    stop_all([donor]);

    let address = free_address();
    let first = builder(&folder.path().join("new"), 3)
        .address(&address)
        .peers([&address]);
    let mut node = start(first.clone());
    let mut old = Server::with_cores(2, &["--join", &address, "--spin-us", "0"]);
    eventually("the old member is a voter", || {
        node.cluster()
            .members
            .iter()
            .filter(|member| member.voter)
            .count()
            == 2
    });
    // A script that is refused stays harmless, even if it comes before the member has published what it has.
    eventually("the old member has published its registrations", || {
        let script = "return redis.call('notes', KEYS[1])";
        node.execute(["EVAL_RO", script, "1", "a"]).wait().is_err()
    });
    check_refusals(&node, &dump);
    run(&node, "SAVE");
    stop_all([node]);
    node = start(first);
    check_refusals(&node, &dump);
    assert_eq!(old.client().run("INCR alive"), integer(1));
    assert_eq!(old.client().run("SAVE"), ok());

    let view = node.cluster();
    let member = view.members.iter().find(|member| member.id != view.node_id);
    let old_address = member.unwrap().address.to_string();
    old.stop(libc::SIGTERM);
    let upgraded = start(
        builder(&old.directory().join("data"), 2)
            .address(old_address)
            .join([&address]),
    );
    assert_eq!(run(&upgraded, "NOTE a one"), Reply::Int(1));
    run(&node, "GET alive");
    eventually("the first node accepts the command", || {
        node.execute(["NOTE", "a", "two"]).wait().is_ok()
    });
    assert!(
        node.execute(args!["RESTORE", "b", 0, dump])
            .wait()
            .unwrap()
            .is_ok()
    );
    assert_eq!(run(&upgraded, "NOTES a").items().len(), 2);
    stop_all([node, upgraded]);
}

#[test]
fn an_old_member_of_another_group_refuses_a_command_and_keeps_running() {
    let folder = tempfile::tempdir().unwrap();
    let address = free_address();
    let node = start(
        builder(folder.path(), 1)
            .address(&address)
            .peers([&address]),
    );
    let old = Server::with_cores(
        1,
        &["--join", &address, "--join-as", "learner", "--spin-us", "0"],
    );
    eventually("the learner forms a group", || {
        let members = node.cluster().members;
        members
            .iter()
            .find(|member| !member.voter)
            .is_some_and(|learner| {
                let split = args![
                    "RAFT",
                    "SPLIT",
                    learner.address.to_string(),
                    "SLOT",
                    8192,
                    "FORCE"
                ];
                node.execute(split).wait().is_ok()
            })
    });
    // The slots of `b` and `a` are 3300 and 15495.
    eventually("the own group accepts the command", || {
        node.execute(["NOTE", "b", "one"]).wait().is_ok()
    });
    eventually("the other group serves", || {
        node.execute(["SET", "{a}alive", "1"]).wait().is_ok()
    });
    assert!(error_of(&node, &["NOTE", "a", "one"]).contains("until every member"));
    assert_eq!(old.client().run("INCR {a}alive"), integer(2));
    stop_all([node]);
}

#[test]
fn a_new_cluster_accepts_a_command_on_every_member_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = start_pair(folder.path(), |builder| builder);
    assert_eq!(run(&nodes[1], "NOTE a one"), Reply::Int(1));
    assert_eq!(run(&nodes[0], "NOTE a two"), Reply::Int(2));
    stop_all(nodes);
}

#[test]
fn commands_keep_running_while_the_cluster_version_rises() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = start_pair(folder.path(), |builder| {
        builder.setting("cluster-version-max", "4")
    });
    assert_eq!(run(&nodes[1], "NOTE a one"), Reply::Int(1));
    for node in &nodes {
        run(node, "CONFIG SET cluster-version-max 5");
    }
    while nodes[1].cluster().version < 5 {
        run(&nodes[1], "NOTE b one");
        run(&nodes[1], "DEL b");
    }
    assert_eq!(run(&nodes[1], "NOTE a two"), Reply::Int(2));
    stop_all(nodes);
}

#[test]
fn a_member_that_lacks_a_command_stops_at_a_script_that_calls_it() {
    let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
    let node = start(
        builder(folder.path(), 2)
            .address(&address)
            .peers([&address]),
    );
    eventually("the command is deployed", || {
        let script = "return redis.call('note', KEYS[1], 'one')";
        node.execute(["EVAL", script, "1", "a"]).wait().is_ok()
    });
    // A member that joins counts as having the deployed commands.
    let join = ["--join", &address, "--join-as", "learner"];
    let directory = tempfile::tempdir().unwrap();
    let exit = run_to_exit(directory.path(), free_port(), &join);
    assert!(!exit.status.success());
    let reason = "the log contains the custom command 'note'";
    assert!(exit.output.contains(reason), "{}", exit.output);
    stop_all([node]);
}
