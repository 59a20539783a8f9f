//! The ways to name a server, which are the same in every tool: `--server`, and the options of `redis-cli`.
//!
//! A tool defines one argument of its own for the server. The other spellings are rewritten to that before parsing.

use clap::{Arg, ArgAction, Command};

use crate::net::resp_client::Endpoint;

use super::options::{flag, option};

/// The ids that a tool's own argument may have. `--server` is last, because every such tool gets it.
const OWN_IDS: [&str; 5] = ["SERVER", "TARGET", "--from", "--to", "--server"];

const DEFAULT_HOST: &str = "127.0.0.1";
const DEFAULT_PORT: &str = "6379";

const SHORT_OPTIONS: [(char, &str, &str); 5] = [
    ('h', "HOST", "The server's host, as in redis-cli"),
    ('p', "PORT", "Its port"),
    ('s', "SOCKET", "Its Unix socket"),
    ('u', "URL", "Its URL"),
    ('a', "PASSWORD", "The same as --pass"),
];

fn has_argument(command: &Command, id: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_id() == id)
}

fn own_id(command: &Command) -> Option<&'static str> {
    OWN_IDS.into_iter().find(|id| has_argument(command, id))
}

/// Adds the spellings to a tool that has connection options. They are hidden and ignored if it connects to no server.
pub fn define(command: Command) -> Command {
    if !has_argument(&command, "--pass") {
        return command;
    }
    let own = own_id(&command);
    let short = SHORT_OPTIONS.map(|(letter, value, help)| {
        let arg = Arg::new(format!("-{letter}")).short(letter);
        arg.value_name(value).help(help).action(ArgAction::Append)
    });
    let help = format!("The same as {}", own.unwrap_or_default());
    let long = (own != Some("--server")).then(|| option("--server", "SERVER", &help));
    let spellings = long.into_iter().chain(short);
    command
        .args(spellings.map(|arg| arg.help_heading("Connection").hide(own.is_none())))
        .arg(flag("--no-auth-warning", "Has no effect").hide(true))
        .disable_help_flag(true)
        .arg(
            Arg::new("help")
                .long("help")
                .help("Print help")
                .action(ArgAction::Help),
        )
}

/// Rewrites the spellings among `options`, each `name=value`, to the tool's own argument.
///
/// # Errors
/// If they name the server in two ways.
pub fn normalize(
    command: &Command,
    options: &mut Vec<String>,
    positional: &mut Vec<String>,
) -> Result<(), String> {
    if !has_argument(command, "-h") {
        return Ok(());
    }
    for option in options
        .iter_mut()
        .filter(|option| option.starts_with("-a="))
    {
        option.replace_range(.."-a".len(), "--pass");
    }
    let mut take = |name: &str| {
        let prefix = format!("{name}=");
        let given = options.extract_if(.., |option| option.starts_with(&prefix));
        given
            .last()
            .map(|option| option[prefix.len()..].to_string())
    };
    let [host, port, socket, url, server] = ["-h", "-p", "-s", "-u", "--server"].map(&mut take);
    let tcp = (host.is_some() || port.is_some()).then(|| {
        match (host.as_deref().unwrap_or(DEFAULT_HOST), &port) {
            (address, None) if address.matches(':').count() == 1 => address.into(),
            (host, port) => format!("{host}:{}", port.as_deref().unwrap_or(DEFAULT_PORT)),
        }
    });
    let socket = socket.map(|path| {
        if path.contains('/') {
            path
        } else {
            format!("./{path}")
        }
    });
    let own = own_id(command);
    let by_own_option = own.and_then(take);
    match (
        &Vec::from_iter(
            [tcp, socket, url, server, by_own_option]
                .into_iter()
                .flatten(),
        )[..],
        own,
    ) {
        ([], _) | (_, None) => {}
        ([server], Some(name)) if name.starts_with("--") => {
            options.push(format!("{name}={server}"))
        }
        ([server], Some(_)) => positional.push(server.clone()),
        _ => return Err("the server is named in two ways".into()),
    }
    Ok(())
}

/// Parses `HOST[:PORT]`, or the path of a Unix socket.
///
/// # Errors
/// The address is invalid.
pub fn parse_address(text: &str) -> Result<Endpoint, String> {
    let has_port = text.contains(':') && !text.ends_with(']');
    match text {
        // It may be a password that is attached to its option.
        _ if text.starts_with('-') => {
            Err("unknown option; write a value after a space, as in -p 6379".into())
        }
        _ if has_port || text.is_empty() => Endpoint::parse(text),
        _ if text.contains('/') => {
            let path = std::path::absolute(text).map_err(|error| format!("{text}: {error}"))?;
            Endpoint::parse(&path.to_string_lossy())
        }
        _ => Endpoint::parse(&format!("{text}:{DEFAULT_PORT}")),
    }
}

/// Checks that `-h`, which is about to print help with status 0, was not meant as a host whose name is missing or
/// misplaced. That status would pass for a result.
///
/// # Errors
/// It stands beside another option of `redis-cli`, or in a question about health.
pub fn check_help_was_meant(args: &[String]) -> Result<(), String> {
    let has = |word: &str| args.iter().any(|arg| arg == word);
    let is_question = has("can-stop") || has("status") && args.len() > 2;
    match has("-h") && !has("--help") && (has("-p") || is_question) {
        true => Err("-h takes a host, and follows the name of a tool that connects to one; --help prints help".into()),
        false => Ok(()),
    }
}
