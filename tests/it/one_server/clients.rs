//! The interfaces through which the workload reaches a node.

use std::time::Instant;

use serde_json::{Value as Json, json};

use crate::api::http::HttpClient;
use crate::kit::{Connection, Value, command};
use crate::model::Reply;
use crate::model::workload::PASSWORD;

/// A connection, or what stands for one.
pub trait Client: Send {
    /// Whether each pipeline has its own session.
    const IS_STATELESS: bool = false;

    /// Sends the commands together. Returns each reply, and a time by which it had arrived.
    fn run_pipeline(&mut self, commands: &[Vec<&str>]) -> Vec<(Reply, Instant)>;

    fn log_in(&mut self, user: &str) {
        let replies = self.run_pipeline(&[vec!["AUTH", user, PASSWORD]]);
        assert_eq!(replies[0].0, Reply::text("OK"));
    }
}

impl Client for Connection {
    fn run_pipeline(&mut self, commands: &[Vec<&str>]) -> Vec<(Reply, Instant)> {
        let bytes = Vec::from_iter(commands.iter().flat_map(|words| command(words)));
        self.send(&bytes).unwrap();
        let receive = |_| (from_resp(&self.reply().unwrap()), Instant::now());
        commands.iter().map(receive).collect()
    }
}

fn from_resp(value: &Value) -> Reply {
    match value {
        Value::Nil => Reply::Nil,
        Value::Int(number) => Reply::Int(*number),
        Value::Error(text) => Reply::Error(text.clone()),
        Value::Array(items) => Reply::Array(items.iter().map(from_resp).collect()),
        text => Reply::Text(text.text()),
    }
}

impl Client for HttpClient {
    const IS_STATELESS: bool = true;

    fn run_pipeline(&mut self, commands: &[Vec<&str>]) -> Vec<(Reply, Instant)> {
        let response = self.post_command("", &json!(commands).to_string());
        let answered = Instant::now();
        assert_eq!(response.status, 200, "{commands:?}: {}", response.text());
        let results = response.json();
        let results = results.as_array().expect("a list of results").iter();
        results.map(|one| (from_json(one), answered)).collect()
    }

    fn log_in(&mut self, _user: &str) {
        *self = self.with_header("Authorization", &format!("Bearer {PASSWORD}"));
    }
}

fn from_json(value: &Json) -> Reply {
    match value {
        Json::Null => Reply::Nil,
        Json::String(text) => Reply::text(text),
        Json::Array(items) => Reply::Array(items.iter().map(from_json).collect()),
        Json::Object(fields) => match fields.get("error").and_then(Json::as_str) {
            Some(text) => Reply::Error(text.into()),
            None => from_json(&fields["result"]),
        },
        number => Reply::Int(number.as_i64().expect("an integer")),
    }
}

impl Client for quorate::Session {
    fn run_pipeline(&mut self, commands: &[Vec<&str>]) -> Vec<(Reply, Instant)> {
        let results = self.execute_all(commands).wait();
        let answered = Instant::now();
        let replies = results.into_iter().map(|result| match result {
            Ok(reply) => from_embedded(reply),
            Err(error) => Reply::Error(error.text().into()),
        });
        replies.map(|reply| (reply, answered)).collect()
    }
}

fn from_embedded(reply: quorate::Reply) -> Reply {
    match reply {
        quorate::Reply::Nil => Reply::Nil,
        quorate::Reply::Int(number) => Reply::Int(number),
        quorate::Reply::Error(text) => Reply::Error(text),
        quorate::Reply::Status(text) => Reply::Text(text),
        quorate::Reply::Array(items) => {
            Reply::Array(items.into_iter().map(from_embedded).collect())
        }
        text => Reply::text(text.as_str().expect("a string")),
    }
}
