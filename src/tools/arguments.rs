//! A tool's command-line arguments, with the connection options that all tools share.

use std::path::Path;

use crate::resp_client::{Endpoint, Url};
use crate::tls::{self, Shown};

use super::status::ALLOW_PARTIAL;

/// Connection options that take a value. Every tool has them.
const CONNECTION: [&str; 7] = [
    "--user",
    "--pass",
    "--cacert",
    "--cacertdir",
    "--cert",
    "--key",
    "--key-pass",
];

/// A tool that reads from one server and writes to another takes this as a flag. It then has every connection
/// option a second time, with this prefix.
const SOURCE_TLS: &str = "--source-tls";
const SOURCE: &str = "--source-";

/// Passwords in the environment. `redis-cli` reads the first.
const PASSWORD: &str = "REDISCLI_AUTH";
const SOURCE_PASSWORD: &str = "QUORATE_SOURCE_AUTH";

/// The end of every tool's `--help`.
const COMMON_USAGE: &str = "\
A server is HOST:PORT, the path of a Unix socket, or redis://[USER:PASSWORD@]HOST[:PORT] (rediss:// for TLS).
  --user, --pass             credentials; also REDISCLI_AUTH in the environment
  --tls                      connect with TLS
  --cacert, --cacertdir      CA certificates; the system's by default
  --cert, --key, --key-pass  a client certificate
  --allow-partial            accept omissions: name them, but exit with status 0

Exit status: 0 if everything arrived, 1 on failure, 3 if the tool finished but left something out.";

const SOURCE_USAGE: &str = "\
The source takes the connection options below as --source-user, --source-tls and so on, and its password from
QUORATE_SOURCE_AUTH. It uses the target's certificates unless it has its own.";

/// Words and options, in order.
pub struct Arguments {
    pub words: Vec<String>,
    options: Vec<(String, String)>,
}

impl Arguments {
    /// Takes the arguments apart. `flags` stand alone, behind `values` stands one. `usage` is what is shown where
    /// somebody asks, or is wrong: what it begins with are the words that there must be.
    ///
    /// # Errors
    /// The usage, behind what is wrong.
    pub fn read(
        args: &[String],
        words: usize,
        flags: &[&str],
        values: &[&str],
        usage: &str,
    ) -> Result<Arguments, String> {
        let mut found = Arguments {
            words: Vec::new(),
            options: Vec::new(),
        };
        let wrong = |why: &str| Err(format!("{why}\n\n{usage}"));
        let has_source = flags.contains(&SOURCE_TLS);
        let is_connection = |name: &str| {
            let of_source = name.strip_prefix(SOURCE).filter(|_| has_source);
            let bare = of_source.unwrap_or(&name[2..]);
            CONNECTION.iter().any(|option| &option[2..] == bare)
        };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let name = arg.as_str();
            if ["-h", "--help"].contains(&name) {
                println!("{usage}\n");
                if has_source {
                    println!("{SOURCE_USAGE}");
                }
                println!("{COMMON_USAGE}");
                std::process::exit(0);
            }
            if !name.starts_with("--") {
                found.words.push(arg.clone());
            } else if flags.contains(&name) || name == "--tls" || name == ALLOW_PARTIAL {
                found.options.push((arg.clone(), String::new()));
            } else if values.contains(&name) || is_connection(name) {
                let Some(value) = args.next() else {
                    return wrong(&format!("{name} needs a value"));
                };
                found.options.push((arg.clone(), value.clone()));
            } else {
                return wrong(&format!("unknown option {name}"));
            }
        }
        match found.words.len() == words {
            true => Ok(found),
            false => wrong("wrong number of arguments"),
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    pub fn value(&self, name: &str) -> Option<&str> {
        self.values(name).last()
    }

    pub fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        let options = self.options.iter().filter(move |(found, _)| found == name);
        options.map(|(_, value)| value.as_str())
    }

    /// The number behind an option.
    ///
    /// # Errors
    /// It is none.
    pub fn number(&self, name: &str) -> Result<Option<u64>, String> {
        let number = |text: &str| {
            text.parse()
                .map_err(|_| format!("{name} {text}: not a number"))
        };
        self.value(name).map(number).transpose()
    }

    /// The same for a server of which other options speak: `--source-user` and its like.
    ///
    /// # Errors
    /// As [`Arguments::endpoint`].
    pub fn source(&self, text: &str) -> Result<Endpoint, String> {
        self.server(text, SOURCE, SOURCE_PASSWORD)
    }

    /// The server that a word names, with what the options say of the way in.
    ///
    /// # Errors
    /// What is wrong with it, or with the files.
    pub fn endpoint(&self, text: &str) -> Result<Endpoint, String> {
        self.server(text, "--", PASSWORD)
    }

    fn server(&self, text: &str, prefix: &str, variable: &str) -> Result<Endpoint, String> {
        let url = Url::parse(text)?;
        if url
            .as_ref()
            .is_some_and(|url| url.db.is_some_and(|db| db != 0))
        {
            return Err("a database number in the URL is not supported here".into());
        }
        let wants_tls = url.as_ref().is_some_and(|url| url.wants_tls);
        let mut endpoint = url.map_or_else(|| Endpoint::parse(text), |url| Ok(url.endpoint))?;
        let own = |name: &str| self.value(&format!("{prefix}{name}"));
        endpoint.user = own("user").map(Into::into).or(endpoint.user);
        endpoint.password = own("pass").map(Into::into).or(endpoint.password);
        endpoint.password = endpoint.password.or_else(|| std::env::var(variable).ok());
        if !wants_tls && own("tls").is_none() {
            return Ok(endpoint);
        }
        // Options that belong together come from one side.
        let group = |names: &[&str]| match names.iter().any(|name| own(name).is_some()) {
            true => prefix,
            false => "--",
        };
        let (trust, identity) = (group(&["cacert", "cacertdir"]), group(&["cert", "key"]));
        let value = |prefix: &str, name: &str| self.value(&format!("{prefix}{name}"));
        let path = |prefix: &str, name: &str| value(prefix, name).map(Path::new);
        let shown = match (path(identity, "cert"), path(identity, "key")) {
            (None, None) => None,
            (None, Some(_)) => return Err(format!("{identity}key needs {identity}cert")),
            (Some(certificate), key) => Some(Shown {
                certificate,
                // One PEM file may hold both.
                key: key.unwrap_or(certificate),
                password: value(identity, "key-pass"),
            }),
        };
        let (file, folder) = (path(trust, "cacert"), path(trust, "cacertdir"));
        endpoint.tls = Some(tls::client(file, folder, shown)?);
        Ok(endpoint)
    }
}
