//! Tests of the Lua engine, and their mock server.

mod determinism;
mod golden;
mod hostile_scripts;
mod libraries;

use sha1::{Digest, Sha1};

use crate::net::resp::{Args, Error, Protocol, Reply, encode};

use super::*;

/// A server that returns canned replies and records the commands that scripts call.
#[derive(Default)]
pub struct MockServer {
    pub calls: Vec<String>,
    pub protocol: Protocol,
    pub limits: Limits,
    pub seed: u64,
    last_call_work: u64,
}

impl Server for MockServer {
    fn call(&mut self, args: Args<'_>, protocol: Protocol) -> Reply<'static> {
        self.calls.push(format!("{args:?}"));
        let text = |index| String::from_utf8_lossy(args.get(index)).into_owned();
        match args.get(0) {
            b"slow" => {
                self.last_call_work = 1_000_000;
                Reply::Ok
            }
            b"panic" => panic!("a command that has a bug"),
            b"eval" => run(
                "nested",
                b"return 1",
                &self.input(),
                &mut MockServer::default(),
            ),
            b"echo" => Reply::bulk_owned(args.get(1)),
            // An already encoded reply.
            b"raw" => Reply::Raw(text(1).replace("\\r\\n", "\r\n").into_bytes().into()),
            b"double" => Reply::Double(1.5),
            b"map" => Reply::Map(vec![Reply::bulk_owned("a"), Reply::Int(1)]),
            b"set" => Reply::Set(vec![Reply::bulk_owned("a"), Reply::Bool(true)]),
            b"null" => Reply::Array(vec![Reply::Null, Reply::NullArray, Reply::Bool(false)]),
            b"protocol" => Reply::Int(2 + i64::from(protocol == Protocol::Resp3)),
            b"fail" => Error::new(text(1)).into(),
            _ => Error::from_static("ERR Unknown Redis command called from script").into(),
        }
    }

    fn last_call_work(&mut self) -> u64 {
        std::mem::take(&mut self.last_call_work)
    }

    fn may_call(&mut self, args: Args<'_>) -> Result<bool, Error> {
        match args.get(0) {
            b"echo" => Ok(true),
            b"fail" => Ok(false),
            _ => Err(Error::from_static(
                "ERR Invalid command passed to redis.acl_check_cmd()",
            )),
        }
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.calls.push(format!("{level} {}", text.escape_ascii()));
    }
}

impl MockServer {
    fn input<'i>(&self) -> Input<'i> {
        Input {
            keys: &[b"k1", b"k2"],
            args: &[b"a1"],
            seed: self.seed,
            protocol: self.protocol,
            limits: self.limits,
        }
    }

    /// Runs a script and returns its encoded reply.
    pub fn eval(&mut self, script: &[u8]) -> Vec<u8> {
        let reply = run(&sha1(script), script, &self.input(), self);
        let mut bytes = Vec::new();
        encode(&reply, self.protocol, &mut bytes);
        bytes
    }
}

fn sha1(script: &[u8]) -> String {
    let digest = Sha1::digest(script);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Runs the test `name` in a child process, where [`is_child_process`] is true, and returns what it prints after
/// `found `.
fn run_in_child_process(name: &str) -> String {
    let executable = std::env::current_exe().unwrap();
    let child = std::process::Command::new(executable)
        .args([name, "--nocapture"])
        .env(CHILD_ENV_VAR, "1")
        .output();
    let text = String::from_utf8(child.unwrap().stdout).unwrap();
    let line = text.lines().find_map(|line| line.split_once("found "));
    line.expect("the child prints a result").1.to_string()
}

const CHILD_ENV_VAR: &str = "QUORATE_TEST_LUA_CHILD";

fn is_child_process() -> bool {
    std::env::var_os(CHILD_ENV_VAR).is_some()
}

/// Runs a script and returns its RESP-encoded reply, with each CRLF replaced by `|`.
pub fn eval(script: &str) -> String {
    let reply = MockServer::default().eval(script.as_bytes());
    String::from_utf8_lossy(&reply).replace("\r\n", "|")
}
