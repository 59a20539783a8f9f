//! The building blocks of a tool's `clap` definition, and the options that several tools share.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, StringValueParser, TypedValueParser};
use clap::{Arg, ArgAction, Command, ValueHint};

use super::outcome::ALLOW_PARTIAL;

/// The prefix of the connection options for the source, in a tool that talks to two servers.
pub const SOURCE_PREFIX: &str = "--source-";

/// Environment variables for passwords. `redis-cli` also reads `REDISCLI_AUTH`.
pub const PASSWORD_ENV: &str = "REDISCLI_AUTH";
pub const SOURCE_PASSWORD_ENV: &str = "QUORATE_SOURCE_AUTH";

/// A node on this machine with the default settings.
pub const LOCAL_SERVER: &str = "127.0.0.1:6379";

pub const SERVER_ADDRESS_HELP: &str = "\
A server is HOST[:PORT], the path of a Unix socket, or redis://[USER:PASSWORD@]HOST[:PORT] (rediss:// for TLS).";

pub const EXIT_STATUS_HELP: &str = "Exit status: 0 if everything arrived, 1 on failure, 3 if the tool finished but left something out.";

/// Connection options that take a value: the name, the placeholder for the value, and the help text.
const CONNECTION_OPTIONS: [(&str, &str, &str); 7] = [
    ("user", "USER", "ACL user"),
    ("pass", "PASSWORD", "Password"),
    ("cacert", "FILE", "CA certificates; the system's by default"),
    ("cacertdir", "DIRECTORY", "Directory of CA certificates"),
    ("cert", "FILE", "Client certificate"),
    ("key", "FILE", "Its private key, if in another file"),
    ("key-pass", "PASSWORD", "Passphrase of that key"),
];

/// A required positional argument.
pub fn positional(name: &'static str, help: &'static str) -> Arg {
    let arg = Arg::new(name).required(true).help(help);
    arg.value_hint(ValueHint::AnyPath)
}

/// An option without a value. `name` includes the leading dashes, and is also the `clap` id.
pub fn flag(name: &str, help: &str) -> Arg {
    let long = name.trim_start_matches('-').to_string();
    let flag = Arg::new(name.to_string()).long(long).help(help.to_string());
    flag.action(ArgAction::SetTrue)
}

/// An option with a value. It may be repeated.
pub fn option(name: &str, value: &str, help: &str) -> Arg {
    let hint = match value {
        "FILE" => ValueHint::FilePath,
        "DIRECTORY" => ValueHint::DirPath,
        _ => ValueHint::Unknown,
    };
    let option = flag(name, help).action(ArgAction::Append);
    option.value_name(value.to_string()).value_hint(hint)
}

/// The connection options for one server: `--tls`, `--user` and so on.
pub fn connection_args() -> Vec<Arg> {
    connection_options("--", PASSWORD_ENV, "Connection")
}

/// Adds the options and the help footer of a tool that moves data from or to one server.
pub fn with_server_options(command: Command) -> Command {
    let command = command.arg(allow_partial_flag()).args(connection_args());
    command.after_help(format!("{SERVER_ADDRESS_HELP}\n\n{EXIT_STATUS_HELP}"))
}

/// Like [`with_server_options`], for a tool that connects to both a source and a target server.
pub fn with_two_server_options(command: Command) -> Command {
    let source = connection_options(
        SOURCE_PREFIX,
        SOURCE_PASSWORD_ENV,
        "Connection to the source",
    );
    with_server_options(command).args(source).after_help(format!(
        "{SERVER_ADDRESS_HELP}\nThe source uses the target's certificates unless it has its own.\n\n{EXIT_STATUS_HELP}"
    ))
}

/// Like [`with_server_options`], for a tool that only reads files. Connection options are accepted but hidden, because
/// scripts pass the same ones to every tool.
pub fn with_file_only_options(command: Command) -> Command {
    let unused = connection_args()
        .into_iter()
        .map(|option| option.hide(true));
    let command = command.arg(allow_partial_flag()).args(unused);
    command.after_help(EXIT_STATUS_HELP)
}

fn allow_partial_flag() -> Arg {
    let help = "Accept omissions: name them, but exit with status 0";
    flag(ALLOW_PARTIAL, help)
}

fn connection_options(prefix: &str, variable: &str, heading: &'static str) -> Vec<Arg> {
    let mut options = vec![flag(&format!("{prefix}tls"), "Connect with TLS")];
    for (name, value, help) in CONNECTION_OPTIONS {
        let help = match name {
            "pass" => format!("{help}; also {variable} in the environment"),
            _ => help.into(),
        };
        options.push(option(&format!("{prefix}{name}"), value, &help));
    }
    let options = options.into_iter();
    options.map(|arg| arg.help_heading(heading)).collect()
}

/// A `clap` value parser that lists values for help and completion only. Any other value is accepted too, and left to
/// the tool to validate.
#[derive(Clone)]
pub struct SuggestedValues(pub Vec<&'static str>);

impl TypedValueParser for SuggestedValues {
    type Value = String;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        StringValueParser::new().parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.0.iter().copied().map(PossibleValue::new)))
    }
}
