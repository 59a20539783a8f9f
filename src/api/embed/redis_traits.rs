//! Implements the `redis` crate's connection traits for `Session`, so that its typed commands, pipelines, transactions
//! and scripts run in process.

use futures::future::FutureExt;
use redis::{Cmd, ErrorKind, Pipeline, RedisError, RedisFuture, RedisResult, Value};

use crate::base::sync::block_on;
use crate::net::resp::reply_len;
use crate::server::inprocess::{Error, Reply, parse};

use super::session::Session;

impl Session {
    /// Pipelines RESP-encoded commands, and returns their replies, skipping the first `offset` of them.
    ///
    /// # Errors
    /// The bytes are not valid RESP commands, or a skipped reply is an error. In a transaction, such an error means
    /// that a command could not be queued, which aborts the transaction.
    fn execute_packed<'s>(
        &'s mut self,
        packed: &[u8],
        offset: usize,
    ) -> impl Future<Output = RedisResult<Vec<Value>>> + Send + use<'s> {
        let commands = parse_packed_commands(packed);
        let calls = commands.as_ref().map(|commands| self.execute_all(commands));
        let calls = calls.ok_or_else(|| RedisError::from((ErrorKind::Client, "invalid command")));
        async move {
            let replies: Vec<Value> = calls?.await.into_iter().map(to_redis_value).collect();
            for (args, reply) in commands.iter().flatten().zip(&replies) {
                self.track_selected_database(args, reply);
            }
            let mut replies = replies.into_iter();
            for queued in replies.by_ref().take(offset) {
                queued.extract_error()?;
            }
            Ok(replies.collect())
        }
    }

    fn track_selected_database(&mut self, args: &[Vec<u8>], reply: &Value) {
        let [name, number] = args else {
            return;
        };
        if name.eq_ignore_ascii_case(b"SELECT") && *reply == Value::Okay {
            let number = std::str::from_utf8(number).ok();
            self.selected_database = number.and_then(|text| text.parse().ok()).unwrap_or(0);
        }
    }
}

/// These methods block the thread. In async code, use [`redis::aio::ConnectionLike`].
impl redis::ConnectionLike for Session {
    fn req_packed_command(&mut self, command: &[u8]) -> RedisResult<Value> {
        first_reply(block_on(self.execute_packed(command, 0)))
    }

    fn req_packed_commands(
        &mut self,
        commands: &[u8],
        offset: usize,
        _count: usize,
    ) -> RedisResult<Vec<Value>> {
        block_on(self.execute_packed(commands, offset))
    }

    fn get_db(&self) -> i64 {
        self.selected_database
    }

    fn check_connection(&mut self) -> bool {
        self.execute(["PING"]).wait().is_ok()
    }

    fn is_open(&self) -> bool {
        !self.has_ended()
    }
}

/// The returned futures work on any async executor.
impl redis::aio::ConnectionLike for Session {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        let replies = self.execute_packed(&command.get_packed_command(), 0);
        replies.map(first_reply).boxed()
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        _count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        let packed = pipeline.get_packed_pipeline();
        self.execute_packed(&packed, offset).boxed()
    }

    fn get_db(&self) -> i64 {
        self.selected_database
    }
}

fn first_reply(replies: RedisResult<Vec<Value>>) -> RedisResult<Value> {
    let first = replies?.into_iter().next();
    first.ok_or_else(|| RedisError::from((ErrorKind::Client, "empty request")))
}

/// Splits RESP bytes into the arguments of each command. Returns `None` if they are invalid.
fn parse_packed_commands(mut packed: &[u8]) -> Option<Vec<Vec<Vec<u8>>>> {
    let mut commands = Vec::new();
    while !packed.is_empty() {
        let (command, rest) = packed.split_at_checked(reply_len(packed)?)?;
        let Reply::Array(args) = parse(command)? else {
            return None;
        };
        let args = args.into_iter().map(|arg| match arg {
            Reply::Bytes(arg) => Some(arg),
            _ => None,
        });
        commands.push(args.collect::<Option<_>>()?);
        packed = rest;
    }
    Some(commands)
}

fn to_redis_value(result: Result<Reply, Error>) -> Value {
    match result {
        Ok(reply) => reply.into(),
        Err(error) => Reply::Error(error.text().into()).into(),
    }
}

impl From<Reply> for Value {
    /// Converts to the value that the `redis` crate would parse from a socket.
    fn from(reply: Reply) -> Value {
        let all = |items: Vec<Reply>| items.into_iter().map(Value::from).collect();
        match reply {
            Reply::Nil => Value::Nil,
            Reply::Status(text) if text == "OK" => Value::Okay,
            Reply::Status(text) => Value::SimpleString(text),
            Reply::Bool(value) => Value::Boolean(value),
            Reply::Int(value) => Value::Int(value),
            Reply::Double(value) => Value::Double(value),
            Reply::Bytes(bytes) => Value::BulkString(bytes),
            Reply::Array(items) => Value::Array(all(items)),
            Reply::Set(items) => Value::Set(all(items)),
            Reply::Map(pairs) => {
                let pairs = pairs.into_iter();
                Value::Map(
                    pairs
                        .map(|(key, value)| (key.into(), value.into()))
                        .collect(),
                )
            }
            // The `redis` crate has no public constructor for error values.
            Reply::Error(text) => redis::parse_redis_value(format!("-{text}\r\n").as_bytes())
                .expect("an error line always parses"),
        }
    }
}

#[cfg(test)]
mod tests {
    use redis::Script;

    use super::*;
    use crate::api::embed::Node;

    fn start_node() -> (tempfile::TempDir, Node) {
        let folder = tempfile::tempdir().unwrap();
        let node = Node::builder().dir(folder.path()).start().unwrap();
        node.ready().wait().unwrap();
        (folder, node)
    }

    #[test]
    fn typed_commands_pipelines_and_scripts_run_in_process() {
        use redis::Commands;

        let (_folder, node) = start_node();
        let mut connection = node.session();
        let () = connection.set("a", 42).unwrap();
        assert_eq!(connection.get::<_, u32>("a").unwrap(), 42);
        assert_eq!(connection.get::<_, Option<String>>("none").unwrap(), None);
        let _: () = connection
            .hset_multiple("h", &[("x", 1), ("y", 2)])
            .unwrap();
        let all: std::collections::BTreeMap<String, i64> = connection.hgetall("h").unwrap();
        assert_eq!(
            all.into_iter().collect::<Vec<_>>(),
            [("x".into(), 1), ("y".into(), 2)]
        );
        let found: Vec<String> = connection.scan().unwrap().map(Result::unwrap).collect();
        assert_eq!(found.len(), 2);

        let mut pipeline = redis::pipe();
        pipeline.incr("a", 1).ignore().get("a");
        assert_eq!(pipeline.query::<(i64,)>(&mut connection).unwrap(), (43,));
        pipeline.atomic();
        assert_eq!(pipeline.query::<(i64,)>(&mut connection).unwrap(), (44,));

        let script = Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1])");
        let sum: i64 = script.key("a").arg(6).invoke(&mut connection).unwrap();
        assert_eq!(sum, 50);

        let added = redis::transaction(&mut connection, &["a"], |connection, pipeline| {
            let before: i64 = connection.get("a")?;
            pipeline
                .set("a", before * 2)
                .ignore()
                .get("a")
                .query(connection)
        });
        assert_eq!(added, Ok((100,)));
    }

    #[test]
    fn session_errors_match_those_of_a_network_connection() {
        use redis::Commands;

        let (_folder, node) = start_node();
        let mut connection = node.session();
        let () = connection.set("a", "text").unwrap();
        let error = connection.lpush::<_, _, i64>("a", 1).unwrap_err();
        assert_eq!(error.code(), Some("WRONGTYPE"));
        // An invalid queued command aborts the transaction.
        let mut pipeline = redis::pipe();
        pipeline.atomic().set("b", 1).cmd("NONSENSE");
        assert!(pipeline.query::<()>(&mut connection).is_err());
        assert!(!connection.exists::<_, bool>("b").unwrap());
        assert!(redis::ConnectionLike::req_packed_command(&mut connection, b"*1\r\n").is_err());
        node.stop().wait().unwrap();
        assert!(!redis::ConnectionLike::is_open(&connection));
        assert!(connection.get::<_, String>("a").is_err());
    }

    #[test]
    fn async_commands_and_pipelines_run_in_process() {
        use redis::AsyncCommands;

        let (_folder, node) = start_node();
        block_on(async {
            let mut connection = node.session();
            let _: () = connection.set("a", "b").await.unwrap();
            let () = redis::cmd("SELECT")
                .arg(3)
                .query_async(&mut connection)
                .await
                .unwrap();
            assert_eq!(redis::aio::ConnectionLike::get_db(&connection), 3);
            let none: Option<String> = connection.get("a").await.unwrap();
            assert_eq!(none, None);
            let () = redis::cmd("SELECT")
                .arg(0)
                .query_async(&mut connection)
                .await
                .unwrap();
            let mut pipeline = redis::pipe();
            pipeline.atomic().get("a").del("a");
            let both: (String, u8) = pipeline.query_async(&mut connection).await.unwrap();
            assert_eq!(both, ("b".into(), 1));
        });
    }
}
