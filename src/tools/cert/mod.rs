//! `quorate cert`: creates a certificate authority (CA), and certificates for nodes and clients.

pub mod authority;

use std::collections::BTreeSet;
use std::path::Path;

use clap::{Arg, Command};

use crate::base::clock;
use crate::base::duration::{DAY, count_of};

use super::arguments::Arguments;
use super::options::{flag, option};
use super::outcome::Failure;
use super::output::{errln, outln};
use super::{EntryPoint, Tool};

use authority::{Authority, CA_NAME, DAYS_DEFAULT, Subject, check_host, paths_of};

pub const TOOL: Tool = Tool {
    name: "cert",
    summary: "Create a CA, and TLS certificates for nodes and clients",
    details: "\
Writes HOST.pem and HOST.key for each node, and NAME.pem and NAME.key for each client. The first run in a directory
also creates the CA, ca.pem and ca.key. Only their owner can read the keys. No node needs ca.key.",
    define_arguments,
    run: EntryPoint::Parsed(run),
};

const DAYS_MAX: u64 = 10 * 365;

fn define_arguments(command: Command) -> Command {
    let hosts =
        "A node's IP address or host name; further names of the same node follow after commas";
    command
        .arg(
            Arg::new("HOST")
                .num_args(1..)
                .required_unless_present("--client")
                .help(hosts),
        )
        .arg(option(
            "--client",
            "NAME",
            "Also a certificate for this client; may be repeated",
        ))
        .arg(option(
            "--dir",
            "DIRECTORY",
            "Where the files are [default: tls]",
        ))
        .arg(option(
            "--days",
            "DAYS",
            &format!("How long the certificates are valid [default: {DAYS_DEFAULT}]"),
        ))
        .arg(flag(
            "--renew",
            "Replace existing certificates; their keys and the CA stay, and a HOST alone keeps its further names",
        ))
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let directory = Path::new(arguments.value("--dir").unwrap_or("tls"));
    let days = arguments
        .duration("--days", DAY)?
        .map_or(Some(DAYS_DEFAULT), |given| count_of(given, DAY));
    let days = days.filter(|days| (1..=DAYS_MAX).contains(days));
    let days = days.ok_or_else(|| format!("--days: expected 1 to {DAYS_MAX}"))?;
    let subjects = parse_subjects(arguments)?;
    let paths = |name: &str| paths_of(directory, name);
    for [certificate, _] in subjects.iter().map(|subject| paths(subject.name)) {
        if certificate.exists() && !arguments.has("--renew") {
            return Err(format!("{} exists; --renew replaces it", certificate.display()).into());
        }
    }
    let [ca_path, ca_key_path] = paths(CA_NAME);
    let is_new = !ca_path.exists();
    let authority = Authority::load_or_create(directory)?;
    if is_new {
        outln!(
            "{} and {}: a new CA; keep its key off the nodes",
            ca_path.display(),
            ca_key_path.display()
        );
    }
    let expiry = clock::format_utc(clock::now_ms() + days * DAY.as_millis() as u64);
    for subject in subjects {
        let [path, key_path] = paths(subject.name);
        let dropped = authority.issue(subject, days)?;
        outln!(
            "{} and {}: valid until {expiry}",
            path.display(),
            key_path.display()
        );
        if !dropped.is_empty() {
            errln!(
                "{} is no longer valid for {}",
                path.display(),
                dropped.join(", ")
            );
        }
    }
    Ok(())
}

fn parse_subjects(arguments: &Arguments) -> Result<Vec<Subject<'_>>, String> {
    let mut subjects = Vec::new();
    for list in &arguments.positional {
        let hosts = Vec::from_iter(list.split(',').map(|host| host.trim_matches(['[', ']'])));
        hosts.iter().copied().try_for_each(check_host)?;
        subjects.push(Subject {
            name: hosts[0].trim_start_matches("*."),
            hosts: hosts.into_iter().map(String::from).collect(),
        });
    }
    subjects.extend(arguments.values("--client").map(|name| Subject {
        name,
        hosts: Vec::new(),
    }));
    let mut names = BTreeSet::from([CA_NAME]);
    for Subject { name, .. } in &subjects {
        if name.is_empty() || name.contains('/') || !names.insert(name) {
            return Err(format!(
                "'{name}': each name must be a distinct file name other than 'ca'"
            ));
        }
    }
    Ok(subjects)
}
