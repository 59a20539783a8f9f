//! `quorate compare`: checks whether two servers or clusters hold the same keys and functions.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Command;

use crate::base::duration::MILLISECOND;

use super::arguments::Arguments;
use super::difference::{Verdict, compare_dumps};
use super::options::{option, positional, with_two_server_options};
use super::outcome::{Failure, Omissions, format_key};
use super::output::outln;
use super::progress::Progress;
use super::servers::{Scan, Servers};
use super::{EntryPoint, Tool};

pub const TOOL: Tool = Tool {
    name: "compare",
    summary: "Compare the data of two servers",
    details: "\
Compares the keys of every database of either server, with their values and expiries, and the functions. A node
of a Redis Cluster stands for all its masters. A difference gives status 1.",
    define_arguments,
    run: EntryPoint::Parsed(run),
};

/// A key that differs may be changing, so it is reread up to this many times. After the first confirmed difference the
/// exit status is decided, and other keys are reread only once.
const REREADS_MAX: usize = 20;
const REREAD_DELAY: Duration = Duration::from_millis(100);

/// The maximum number of differences to print. Further ones are only counted.
const PRINTED_DIFFERENCES_MAX: u64 = 20;

struct Comparison {
    first: Servers,
    second: Servers,
    expiry_tolerance_ms: Option<u64>,
    key_count: u64,
    difference_count: u64,
    omissions: Omissions,
}

fn define_arguments(command: Command) -> Command {
    let tolerance = "Accept expiries that differ by this much; 0, or 2000 with Redis before 7.0";
    with_two_server_options(command.args([
        positional("SOURCE", "The first server"),
        positional("TARGET", "The second server"),
        option(
            "--sample",
            "N",
            "Only about N keys of each database and master",
        ),
        option("--ttl-tolerance", "MS", tolerance),
    ]))
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let sample = arguments.number("--sample")?.unwrap_or(u64::MAX);
    let mut comparison = Comparison {
        expiry_tolerance_ms: arguments
            .duration("--ttl-tolerance", MILLISECOND)?
            .map(|tolerance| tolerance.as_millis().try_into().unwrap_or(u64::MAX)),
        first: Servers::connect(&arguments.source_endpoint(&arguments.positional[0])?)?,
        second: Servers::connect(&arguments.endpoint(&arguments.positional[1])?)?,
        key_count: 0,
        difference_count: 0,
        omissions: Omissions::default(),
    };
    comparison.record_coverage_risks()?;
    comparison.compare_libraries()?;
    let mut progress = Progress::start("comparing", 0);
    let mut databases = comparison
        .first
        .databases(&|_| true, &mut comparison.omissions)?;
    databases.extend(
        comparison
            .second
            .databases(&|_| true, &mut comparison.omissions)?,
    );
    for db in databases {
        comparison.compare_database(db, sample, &mut progress)?;
    }
    comparison.record_coverage_risks()?;
    let (keys, differences) = (comparison.key_count, comparison.difference_count);
    progress.finish(keys, 0);
    let result = comparison.omissions.finish(arguments);
    if differences > 0 {
        return Err(format!("{differences} differences in {keys} keys").into());
    }
    result?;
    let scope = if arguments.has("--sample") {
        " (a sample)"
    } else {
        ""
    };
    outln!("{keys} keys compared{scope}, all the same");
    Ok(())
}

impl Comparison {
    fn record_coverage_risks(&mut self) -> Result<(), String> {
        self.first.record_coverage_risks(&mut self.omissions)?;
        self.second.record_coverage_risks(&mut self.omissions)
    }

    fn report_difference(&mut self, subject: &str, difference: &str) {
        self.difference_count += 1;
        if self.difference_count <= PRINTED_DIFFERENCES_MAX {
            outln!("{subject} differs: {difference}");
        }
    }

    fn compare_libraries(&mut self) -> Result<(), String> {
        let first = self.first.libraries(&mut self.omissions)?;
        let second = self.second.libraries(&mut self.omissions)?;
        let Some((first, second)) = first.zip(second) else {
            return Ok(());
        };
        for name in first.keys().chain(second.keys()).collect::<BTreeSet<_>>() {
            let difference = match (first.get(name), second.get(name)) {
                (one, other) if one == other => continue,
                (_, None) => "only on the first server",
                (None, _) => "only on the second server",
                _ => "code",
            };
            self.report_difference(&format!("function library '{name}'"), difference);
        }
        Ok(())
    }

    fn compare_database(
        &mut self,
        db: u64,
        sample: u64,
        progress: &mut Progress,
    ) -> Result<(), String> {
        let mut scan = Scan::new(db, None, sample);
        while let Some(keys) = self.first.next_keys(&mut scan)? {
            self.compare_keys(db, keys)?;
            progress.update_batch(self.key_count, 0);
        }
        let mut scan = Scan::new(db, None, sample);
        while let Some(mut keys) = self.second.next_keys(&mut scan)? {
            let mut exist = self.first.keys_exist(db, &keys)?.into_iter();
            keys.retain(|_| exist.next() == Some(false));
            self.compare_keys(db, keys)?;
            progress.update_batch(self.key_count, 0);
        }
        Ok(())
    }

    fn compare_keys(&mut self, db: u64, mut keys: Vec<Vec<u8>>) -> Result<(), String> {
        self.key_count += keys.len() as u64;
        let has_difference = self.difference_count > 0;
        let mut retries = if has_difference { 1 } else { REREADS_MAX };
        let mut deadline = None;
        while !keys.is_empty() {
            let pairs = self.first.fetch(db, &keys)?.into_iter();
            let pairs = pairs.zip(self.second.fetch(db, &keys)?);
            for (key, (one, other)) in std::mem::take(&mut keys).into_iter().zip(pairs) {
                match compare_dumps(&one, &other, self.expiry_tolerance_ms) {
                    Verdict::Same => {}
                    Verdict::Incomparable(reason) => {
                        self.key_count -= 1;
                        self.omissions
                            .add_key(&format!("not compared: {reason}"), db, &key);
                    }
                    Verdict::Differs(difference) if retries == 0 => {
                        self.report_difference(&format_key(db, &key), difference)
                    }
                    Verdict::Differs(_) => keys.push(key),
                }
            }
            if !keys.is_empty() && !has_difference {
                std::thread::sleep(REREAD_DELAY);
            }
            // Large values take longer to read than the delay.
            let deadline =
                *deadline.get_or_insert(Instant::now() + REREAD_DELAY * REREADS_MAX as u32);
            retries = retries.saturating_sub(1) * usize::from(Instant::now() < deadline);
        }
        Ok(())
    }
}
