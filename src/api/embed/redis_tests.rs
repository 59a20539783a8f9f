//! Differential test: random pipelines and transactions get the same replies as from `redis-server`, on one shard and
//! on several.

use futures::future::join_all;

use crate::base::config::Durability;
use crate::base::sync::block_on;
use crate::command::Rng;
use crate::command::golden::differences::KnownDifferences;
use crate::command::golden::fuzz::{replies_match_except_known_differences, round_count};
use crate::command::golden::grammar::{
    COLLECTION_TEMPLATES, KEY_NAMES, STRING_TEMPLATES, generate, pick, with_args,
};
use crate::command::golden::redis::{Connection, Redis};
use crate::server::inprocess::parse;

use super::{Error, Node, Reply, Session};

type CommandArgs = Vec<String>;

/// One logical client, connected to both the node and Redis.
struct MirroredClient {
    session: Session,
    redis_connection: Connection,
}

impl MirroredClient {
    fn new(node: &Node, redis: &Redis) -> MirroredClient {
        let mut redis_connection = redis.connect();
        redis_connection.run_line("HELLO 3");
        MirroredClient {
            session: node.session().with(Durability::Low),
            redis_connection,
        }
    }

    /// Pipelines the commands to both servers. Returns our reply and Redis' reply for each.
    fn run_on_both(&mut self, commands: &[CommandArgs]) -> Vec<(Reply, Reply)> {
        let calls = commands.iter().map(|words| self.session.execute(words));
        let ours = block_on(join_all(calls))
            .into_iter()
            .map(|reply| match reply {
                Ok(reply) => reply,
                Err(Error::Command(text)) => Reply::Error(text),
                Err(error) => panic!("{error}"),
            });
        let ours: Vec<Reply> = ours.collect();
        for words in commands {
            with_args(words, |args| self.redis_connection.send(args));
        }
        let redis_replies = commands.iter().map(|_| {
            let bytes = self.redis_connection.read_reply();
            parse(&bytes).expect("a reply")
        });
        ours.into_iter().zip(redis_replies).collect()
    }
}

/// Formats a reply for the differential comparison.
fn format_reply(reply: &Reply) -> String {
    let all = |items: &mut dyn Iterator<Item = &Reply>| {
        let items: Vec<String> = items.map(format_reply).collect();
        format!("[{}]", items.join(", "))
    };
    match reply {
        Reply::Nil => "nil".into(),
        Reply::Status(text) => format!("+{text}"),
        Reply::Bool(value) => format!(":{}", i64::from(*value)),
        Reply::Int(value) => format!(":{value}"),
        Reply::Double(value) => format!("\"{value}\""),
        Reply::Bytes(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Array(items) | Reply::Set(items) => all(&mut items.iter()),
        Reply::Map(pairs) => all(&mut pairs.iter().flat_map(|(key, value)| [key, value])),
        Reply::Error(text) => format!("-{text}"),
    }
}

/// Describes the first mismatch between our replies and Redis' replies.
fn first_mismatch(
    known: &KnownDifferences,
    commands: &[CommandArgs],
    replies: &[(Reply, Reply)],
) -> Option<String> {
    let mut queued: &[CommandArgs] = &[];
    for (index, (words, (ours, redis_reply))) in commands.iter().zip(replies).enumerate() {
        if words[0] == "MULTI" {
            queued = &commands[index + 1..];
        }
        let is_same = match (&words[0][..], ours, redis_reply) {
            ("EXEC", Reply::Array(ours), Reply::Array(redis_reply)) => {
                let mut replies = queued.iter().zip(ours.iter().zip(redis_reply));
                ours.len() == redis_reply.len()
                    && replies.all(|(words, (a, b))| {
                        replies_match_except_known_differences(
                            known,
                            words,
                            &format_reply(a),
                            &format_reply(b),
                        )
                    })
            }
            (_, ours, redis_reply) => replies_match_except_known_differences(
                known,
                words,
                &format_reply(ours),
                &format_reply(redis_reply),
            ),
        };
        if !is_same {
            let (ours, redis_reply) = (format_reply(ours), format_reply(redis_reply));
            return Some(format!(
                "{words:?}\n  ours   {ours}\n  redis  {redis_reply}"
            ));
        }
    }
    None
}

fn parse_command(line: &str) -> CommandArgs {
    line.split(' ').map(String::from).collect()
}

fn random_commands(rng: &mut Rng, vocabulary: &[&str], count: usize) -> Vec<CommandArgs> {
    (0..count).map(|_| generate(rng, vocabulary)).collect()
}

/// Runs a random pipeline, or a transaction in which `other` may write between `WATCH` and `MULTI`. Returns a
/// description of the first mismatch, if any.
fn run_random_pipeline_or_transaction(
    known: &KnownDifferences,
    rng: &mut Rng,
    vocabulary: &[&str],
    client: &mut MirroredClient,
    other: &mut MirroredClient,
) -> Option<String> {
    let count = 1 + rng.below(12);
    let commands = random_commands(rng, vocabulary, count);
    if rng.below(2) == 0 {
        let replies = client.run_on_both(&commands);
        return first_mismatch(known, &commands, &replies);
    }
    let mut between = Vec::new();
    if rng.below(3) > 0 {
        let watch = format!("WATCH {} {}", pick(rng, KEY_NAMES), pick(rng, KEY_NAMES));
        let watch = parse_command(&watch);
        client.run_on_both(std::slice::from_ref(&watch));
        let count = 1 + rng.below(2);
        between = random_commands(rng, vocabulary, count);
        // Unlike in Redis, `SWAPDB` also invalidates watched keys that exist in neither database.
        between.retain(|words| words[0] != "SWAPDB" && words[0] != "SELECT");
        let replies = other.run_on_both(&between);
        if let Some(text) = first_mismatch(known, &between, &replies) {
            return Some(text);
        }
        between.insert(0, watch);
    }
    let transaction = [
        vec![parse_command("MULTI")],
        commands,
        vec![parse_command("EXEC")],
    ]
    .concat();
    let replies = client.run_on_both(&transaction);
    first_mismatch(known, &transaction, &replies)
        .map(|text| format!("after {between:?}, in {transaction:?}\n{text}"))
}

#[test]
#[ignore = "starts a redis-server"]
fn redis_replies_match_for_pipelines_and_transactions() {
    let mut redis = Redis::start();
    let known = redis.known_differences();
    // A single core, then four shards with a dedicated Raft core.
    for cores in [1, 5] {
        let folder = tempfile::tempdir().unwrap();
        let node = Node::builder().dir(folder.path()).cores(cores).start();
        let node = node.unwrap();
        node.ready().wait().unwrap();
        let mut differing = Vec::new();
        for seed in 0..round_count() {
            let mut rng = Rng::new(seed);
            let vocabulary = [STRING_TEMPLATES, COLLECTION_TEMPLATES][(seed % 2) as usize];
            let (mut client, mut other) = (
                MirroredClient::new(&node, &redis),
                MirroredClient::new(&node, &redis),
            );
            client.run_on_both(&[parse_command("FLUSHALL")]);
            let found = (0..10).find_map(|_| {
                run_random_pipeline_or_transaction(
                    &known,
                    &mut rng,
                    vocabulary,
                    &mut client,
                    &mut other,
                )
            });
            differing.extend(found.map(|text| format!("{cores} cores, seed {seed}: {text}")));
        }
        node.stop().wait().unwrap();
        assert!(differing.is_empty(), "{}", differing.join("\n"));
    }
}
