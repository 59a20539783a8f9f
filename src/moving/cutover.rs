//! `quorate cutover`: from a Redis that is followed to the cluster that follows it, without a write lost.
//!
//! The source's writes are held back, the last of them are waited for, and the cluster stands on its own from
//! there. Clients that are told to go there next meet all that was acknowledged.

use std::time::{Duration, Instant};

use crate::remote::Remote;

use super::arguments::Arguments;
use super::status::Failure;

const USAGE: &str = "\
usage: quorate cutover SOURCE:PORT TARGET:PORT

SOURCE is the Redis that TARGET follows (REPLICAOF). Its writes wait until TARGET has all of them and stands on its
own. Then move your clients, within the time that writes are held back.
  --hold SECONDS   how long writes wait at SOURCE; 30
  --source-user, --source-pass, --source-tls, --user, --pass, --tls, --cacert   who asks, and how";

const PATIENCE: Duration = Duration::from_secs(10);

/// How long the last writes may be on their way, at most. It is half of the time for which writes wait, where that
/// is less: the switch needs the rest.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(10);

pub fn run(args: &[String]) -> Result<(), Failure> {
    let values = ["--hold", "--source-user", "--source-pass"];
    let arguments = Arguments::read(args, 2, &["--source-tls"], &values, USAGE)?;
    let hold_s = arguments.number("--hold")?.unwrap_or(30);
    let (source, target) = (&arguments.words[0], &arguments.words[1]);
    let mut from = arguments.source(source)?.connect(PATIENCE)?;
    let mut to = arguments.place(target)?.connect(PATIENCE)?;
    let phase = field(&mut to, "quorate_source_phase")?;
    if phase != "following" {
        return Err(
            format!("{target} does not follow a source yet: its phase is '{phase}'").into(),
        );
    }
    let hold = Duration::from_secs(hold_s.max(1));
    let begun = Instant::now();
    ask(
        &mut from,
        &["CLIENT", "PAUSE", &hold.as_millis().to_string(), "WRITE"],
    )?;
    let end: u64 = number(&mut from, "master_repl_offset")?;
    if let Err(why) = wait_for(&mut to, end, CAUGHT_UP_WITHIN.min(hold / 2)) {
        // Nothing has changed: writes go on where they did.
        let _ = ask(&mut from, &["CLIENT", "UNPAUSE"]);
        return Err(format!("{why}; {source} goes on as before").into());
    }
    let left = hold.saturating_sub(begun.elapsed());
    let patience = to.set_patience(Some(left.max(Duration::from_millis(1))));
    patience.map_err(|error| error.to_string())?;
    ask(&mut to, &["REPLICAOF", "NO", "ONE"]).map_err(|why| {
        // Perhaps it was done: then writes at the source would be lost.
        format!(
            "{why}; nobody knows if {target} takes writes. Say REPLICAOF NO ONE there until it answers, before \
             {source} takes writes again, which it does {} seconds after this began; or CLIENT UNPAUSE at {source} \
             if {target} still follows",
            hold.as_secs()
        )
    })?;
    println!("{target} has all up to offset {end} and takes writes.");
    let left = hold.saturating_sub(begun.elapsed()).as_secs();
    println!("Move your clients there now: {source} holds writes back for {left} seconds more.");
    Ok(())
}

fn wait_for(to: &mut Remote, end: u64, within: Duration) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let offset: u64 = number(to, "quorate_source_offset")?;
        if offset >= end {
            return Ok(());
        }
        if begun.elapsed() > within {
            return Err(format!("it is at offset {offset} of {end} still"));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn ask(remote: &mut Remote, words: &[&str]) -> Result<(), String> {
    let answer = remote.call(words).map_err(|error| error.to_string())?;
    answer.ok().map(drop)
}

/// A field of `INFO replication`; empty where it is not there.
fn field(remote: &mut Remote, name: &str) -> Result<String, String> {
    let info = remote
        .call(&["INFO", "replication"])
        .map_err(|error| error.to_string())?;
    let text = info.ok()?.text();
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    let found = lines.find(|(found, _)| *found == name);
    Ok(found.map_or_else(String::new, |(_, value)| value.trim().to_string()))
}

fn number(remote: &mut Remote, name: &str) -> Result<u64, String> {
    let text = field(remote, name)?;
    text.parse()
        .map_err(|_| format!("INFO replication has no {name}"))
}
