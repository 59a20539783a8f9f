//! Custom types whose implementation is minimal or faulty.

use quorate::map::{Codec, CodecError, MessagePack};
use quorate::{Command, Node, Reply, State, args};
use serde::{Deserialize, Serialize};

use super::{builder, run, start, stop_all};

/// Has only the required items.
#[derive(Default, Clone, Serialize, Deserialize)]
struct Inbox(Vec<String>);

impl State for Inbox {
    const NAME: &'static str = "inbox";
}

/// Cannot decode a text that starts with `bad`, and cannot measure one that starts with `panic`.
#[derive(Default, Clone, Serialize, Deserialize)]
struct Fragile(String);

impl State for Fragile {
    const NAME: &'static str = "fragile";

    fn decode(_: u32, bytes: &[u8]) -> Result<Fragile, CodecError> {
        let value: Fragile = MessagePack::decode(bytes)?;
        match value.0.starts_with("bad") {
            true => Err("it is bad".into()),
            false => Ok(value),
        }
    }

    fn memory(&self) -> usize {
        assert!(
            !self.0.starts_with("panic"),
            "deliberate panic for the test"
        );
        size_of::<Fragile>() + self.0.len()
    }
}

pub fn register() {
    Inbox::register().unwrap();
    Fragile::register().unwrap();
    let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let deliver = Command::write("deliver", move |replica, words| {
        replica.change(words[1], |inbox: &mut Inbox| inbox.0.push(text(words[2])))?;
        Ok(Reply::Nil)
    });
    let swap = Command::write("fragile.swap", move |replica, words| {
        let swap = |value: &mut Fragile| std::mem::replace(&mut value.0, text(words[2]));
        Ok(Reply::Int(replica.change(words[1], swap)?.len() as i64))
    });
    for command in [deliver, swap] {
        command.args(2).keys(1, 1).register().unwrap();
    }
}

fn usage(node: &Node, key: &str) -> usize {
    node.execute(["MEMORY", "USAGE", key])
        .decode()
        .wait()
        .unwrap()
}

#[test]
fn maxmemory_counts_a_state_that_does_not_report_its_size() {
    let folder = tempfile::tempdir().unwrap();
    let launch = || start(builder(folder.path(), 3).setting("maxmemory", "8mb"));
    let node = launch();
    let letters = std::iter::repeat_n(args!["DELIVER", "many", "x".repeat(100)], 5000);
    assert!(node.execute_all(letters).wait().iter().all(Result::is_ok));
    assert!((500_000..1_000_000).contains(&usage(&node, "many")));
    let letter = "x".repeat(100_000);
    let deliver = |number: usize| node.execute(args!["DELIVER", number % 20, letter]).wait();
    let refused = (0..600).find_map(|number| Some((number, deliver(number).err()?)));
    let (accepted, error) = refused.unwrap();
    assert!(
        error.text().starts_with("OOM") && (50..100).contains(&accepted),
        "{accepted}: {error}"
    );
    run(&node, "SAVE");
    stop_all([node]);
    let node = launch();
    assert!((500_000..1_000_000).contains(&usage(&node, "many")));
    stop_all([node]);
}

#[test]
fn a_state_that_cannot_decode_itself_gets_into_no_checkpoint() {
    for length in [3, 3_000_000] {
        let folder = tempfile::tempdir().unwrap();
        let node = start(builder(folder.path(), 3));
        run(&node, "FRAGILE.SWAP k good");
        run(&node, "SAVE");
        run(
            &node,
            &format!("FRAGILE.SWAP k bad{}", "x".repeat(length - 3)),
        );
        let error = node.execute(["SAVE"]).wait().unwrap_err();
        assert!(error.text().contains("the key 'k'"), "{error}");
        stop_all([node]);
        let node = start(builder(folder.path(), 1));
        assert_eq!(run(&node, "FRAGILE.SWAP k good"), Reply::Int(length as i64));
        run(&node, "SAVE");
        stop_all([node]);
    }
}

#[test]
fn a_panic_in_memory_fails_neither_a_command_nor_a_start() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = start(builder(folder.path(), 1));
    run(&node, &format!("FRAGILE.SWAP k panic{}", "x".repeat(9995)));
    for line in ["COPY k other", "SAVE"] {
        run(&node, line);
        stop_all([node]);
        node = start(builder(folder.path(), 1));
        assert!(usage(&node, "k") > 10_000);
    }
    assert_eq!(run(&node, "FRAGILE.SWAP other good"), Reply::Int(10_000));
    stop_all([node]);
}
