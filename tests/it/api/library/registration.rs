//! Registrations that would disturb the other tests of the process. Each test runs in a child process.

use quorate::{Command, Node, Reply, State};
use serde::{Deserialize, Serialize};

use super::{builder, free_address, run, start, start_pair, stop_all};
use crate::kit::{Server, bulk, eventually};

const CHILD_ENV: &str = "QUORATE_TEST_IS_CHILD";

fn in_child_process(test: fn()) {
    if std::env::var_os(CHILD_ENV).is_some() {
        return test();
    }
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap()]);
    let output = child.env(CHILD_ENV, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("ok. 1 passed"), "{text}");
}

#[derive(Default, Clone, Serialize, Deserialize)]
struct Late(i64);

impl State for Late {
    const NAME: &'static str = "late";
}

#[test]
fn a_type_that_is_registered_after_the_start_is_deployed_and_stored() {
    in_child_process(|| {
        let add = Command::write("late.add", |replica, words| {
            replica.change(words[1], |value: &mut Late| {
                value.0 += 1;
                Reply::Int(value.0)
            })
        });
        add.args(1).keys(1, 1).register().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let nodes = start_pair(folder.path(), |builder| builder);
        let add = |node: &Node| node.execute(["LATE.ADD", "a"]).wait();
        assert!(add(&nodes[1]).unwrap_err().text().contains("late"));
        Late::register().unwrap();
        eventually("the type is deployed", || add(&nodes[1]).is_ok());
        assert_eq!(add(&nodes[0]), Ok(Reply::Int(2)));
        stop_all(nodes);

        let alone = builder(&folder.path().join("alone"), 2);
        for count in 1..=2 {
            let node = start(alone.clone());
            assert_eq!(add(&node), Ok(Reply::Int(count)));
            run(&node, "SAVE");
            stop_all([node]);
        }
    });
}

#[test]
fn scripts_call_a_shadowed_built_in_command_until_every_member_has_the_custom_one() {
    in_child_process(|| {
        let custom = Command::write("msetex", |_, _| Ok(Reply::Int(-7)));
        custom.args(3).keys(2, 2).register().unwrap();
        let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
        let script = "return redis.call('msetex', 1, KEYS[1], 'built in')";
        let call = |node: &Node| node.execute(["EVAL", script, "1", "a"]).wait();
        let knows_reads = |node: &Node| {
            let script = "return redis.call('notes', KEYS[1])";
            node.execute(["EVAL_RO", script, "1", "a"]).wait().is_ok()
        };
        let alone = start(builder(&folder.path().join("alone"), 1));
        eventually("the commands are deployed", || knows_reads(&alone));
        assert_eq!(call(&alone), Ok(Reply::Int(-7)));
        let names: Vec<String> = run(&alone, "COMMAND LIST").decode().unwrap();
        assert_eq!(names.iter().filter(|name| *name == "msetex").count(), 1);

        let first = builder(&folder.path().join("first"), 3).address(&address);
        let node = start(first.peers([&address]));
        eventually("the commands are deployed", || knows_reads(&node));
        let old = Server::with_cores(2, &["--join", &address, "--spin-us", "0"]);
        eventually("the old member has published", || !knows_reads(&node));
        assert_eq!(call(&node), Ok(Reply::Int(1)));
        assert_eq!(old.client().run("GET a"), bulk("built in"));
        let refused = node.execute(["MSETEX", "1", "a", "v"]).wait().unwrap_err();
        assert!(refused.text().contains("until every member"), "{refused}");
        stop_all([alone, node]);
    });
}
