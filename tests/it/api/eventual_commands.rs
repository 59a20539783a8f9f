//! Custom commands and the library's levels in an eventual database.

use quorate::{Consistency, Durability, Node};

use crate::kit::{TestClient, Value, bulk, free_port, integer, ok};

use super::embedded::register_custom_commands;

/// Registers a command that uses a key without declaring it.
pub fn register() {
    let command = quorate::Command::write("takeany", |replica, args| {
        replica.execute([&b"DECR"[..], args[1]])
    });
    command.args(1).register().unwrap();
}

#[test]
fn custom_commands_work_on_the_keys_that_clients_see() {
    register_custom_commands();
    for cores in [1, 4] {
        let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
        let builder = Node::builder().dir(folder.path()).cores(cores).port(port);
        let node = builder.setting("eventual-databases", "14").start().unwrap();
        node.ready().wait().unwrap();
        let mut client = TestClient::connect(port);
        assert_eq!(client.run("SELECT 14"), ok());
        // These slots are on all shards.
        for tag in 0..20 {
            let keys = format!("{{{tag}}}a {{{tag}}}b");
            assert_eq!(client.run(&format!("TAKE {keys}")), integer(1));
            client.run("MULTI");
            client.run(&format!("TAKE {keys}"));
            assert_eq!(client.run("EXEC"), Value::Array(vec![integer(2)]));
            let script = "return(redis.call('take',KEYS[1],KEYS[2]))";
            assert_eq!(client.run(&format!("EVAL {script} 2 {keys}")), integer(3));
            let expected = Value::Array(vec![bulk("-3"), bulk("3")]);
            assert_eq!(client.run(&format!("MGET {keys}")), expected);
        }
        assert!(client.run("TAKE a b").is_error("CROSSSLOT"));
        for (line, reason) in [
            ("TAKEANY a", "does not declare"),
            ("NOTE a text", "refused in an eventual database"),
            ("NOTES a", "refused in an eventual database"),
        ] {
            let reply = client.run(line);
            assert!(
                reply.is_error("ERR") && reply.text().contains(reason),
                "{line}: {reply:?}"
            );
        }
        let session = node.session();
        session.execute(["SELECT", "14"]).wait().unwrap();
        let write = || session.execute(["SET", "k", "v"]);
        let read = |level| session.execute(["GET", "k"]).at(level).wait();
        for refused in [
            write().with(Durability::All).wait(),
            read(Consistency::Linearizable),
        ] {
            assert!(
                refused
                    .unwrap_err()
                    .to_string()
                    .contains("eventual database")
            );
        }
        assert!(write().wait().is_ok() && read(Consistency::Stale).is_ok());
        // Nothing has reached the replicated database with that number.
        assert_eq!(client.run("FLUSHDB"), ok());
        assert_eq!(client.run("CONFIG SET eventual-databases 15"), ok());
        assert_eq!(client.run("DBSIZE"), integer(0));
        node.stop().wait().unwrap();
    }
}
