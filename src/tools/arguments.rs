//! Parses a tool's command line with `clap`, and builds server endpoints from its address, authentication and TLS
//! options.

use std::path::Path;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, Command};

use crate::base::duration;
use crate::net::resp_client::{Endpoint, Url};
use crate::net::tls::{self, IdentityFiles};

use super::options::{PASSWORD_ENV, SOURCE_PASSWORD_ENV, SOURCE_PREFIX};
use super::server_argument;

/// A tool's parsed command line: its positional arguments, and its options as name-value pairs.
pub struct Arguments {
    pub positional: Vec<String>,
    options: Vec<(String, String)>,
}

impl Arguments {
    /// Parses a tool's arguments. Returns `None` if they ask for help.
    ///
    /// # Errors
    /// An error message that includes the usage text, if the arguments are invalid.
    pub fn parse(mut command: Command, args: &[String]) -> Result<Option<Arguments>, String> {
        let (mut options, mut positional) = separate_options_from_positionals(&command, args);
        server_argument::normalize(&command, &mut options, &mut positional)?;
        let line = options.iter().map(String::as_str).chain(["--"]);
        let line = [command.get_name().to_string()].into_iter().chain(
            line.chain(positional.iter().map(String::as_str))
                .map(Into::into),
        );
        let matches = match command.try_get_matches_from_mut(line.collect::<Vec<_>>()) {
            Ok(matches) => matches,
            Err(error) if error.kind() == ErrorKind::DisplayHelp => return Ok(None),
            Err(error) => return Err(format_clap_error(error, &positional)),
        };
        let mut options = Vec::new();
        for option in command.get_arguments().filter(|arg| !arg.is_positional()) {
            let name = option.get_id().as_str();
            if name != "help" && matches.value_source(name) == Some(ValueSource::CommandLine) {
                let values = matches.get_raw(name).into_iter().flatten();
                options.extend(values.map(|value| (name.into(), value.to_string_lossy().into())));
            }
        }
        Ok(Some(Arguments {
            positional,
            options,
        }))
    }

    /// The value of an option that the tool's `clap` definition marks as required.
    ///
    /// # Errors
    /// If the option is missing.
    pub fn required(&self, name: &str) -> Result<&str, String> {
        self.value(name)
            .ok_or_else(|| format!("{name} is required"))
    }

    pub fn option_names(&self) -> impl Iterator<Item = &str> {
        self.options.iter().map(|(name, _)| name.as_str())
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

    /// An option's value as a number.
    ///
    /// # Errors
    /// If the value is not a number.
    pub fn number(&self, name: &str) -> Result<Option<u64>, String> {
        let number = |text: &str| {
            text.parse()
                .map_err(|_| format!("{name} {text}: not a number"))
        };
        self.value(name).map(number).transpose()
    }

    /// An option's value as a duration. A bare number counts in `default_unit`.
    ///
    /// # Errors
    /// If the value is not a duration.
    pub fn duration(&self, name: &str, default_unit: Duration) -> Result<Option<Duration>, String> {
        let parse = |text: &str| {
            duration::parse(text, Some(default_unit)).ok_or_else(|| {
                format!("{name} {text}: not a number, or a duration such as 90s or 7d")
            })
        };
        self.value(name).map(parse).transpose()
    }

    /// Like [`Arguments::endpoint`], but with the `--source-*` options.
    ///
    /// # Errors
    /// As [`Arguments::endpoint`].
    pub fn source_endpoint(&self, text: &str) -> Result<Endpoint, String> {
        self.parse_endpoint(text, SOURCE_PREFIX, SOURCE_PASSWORD_ENV)
    }

    /// Parses a server address, and applies the authentication and TLS options.
    ///
    /// # Errors
    /// If the address or a TLS file is invalid.
    pub fn endpoint(&self, text: &str) -> Result<Endpoint, String> {
        self.parse_endpoint(text, "--", PASSWORD_ENV)
    }

    fn parse_endpoint(&self, text: &str, prefix: &str, variable: &str) -> Result<Endpoint, String> {
        let url = Url::parse(text)?;
        if url
            .as_ref()
            .is_some_and(|url| url.db.is_some_and(|db| db != 0))
        {
            return Err("a database number in the URL is not supported here".into());
        }
        let wants_tls = url.as_ref().is_some_and(|url| url.wants_tls);
        let mut endpoint = url.map_or_else(
            || server_argument::parse_address(text),
            |url| Ok(url.endpoint),
        )?;
        let option = |name: &str| self.value(&format!("{prefix}{name}"));
        endpoint.user = option("user").map(Into::into).or(endpoint.user);
        endpoint.password = option("pass").map(Into::into).or(endpoint.password);
        endpoint.password = endpoint.password.or_else(|| std::env::var(variable).ok());
        if !wants_tls && option("tls").is_none() {
            return Ok(endpoint);
        }
        // Prefixed options (`--source-cert`) and unprefixed ones (`--cert`) are not mixed. If any prefixed CA option is
        // given, only the prefixed CA options are used, otherwise the unprefixed ones. The same rule applies separately
        // to the client certificate options.
        let group = |names: &[&str]| match names.iter().any(|name| option(name).is_some()) {
            true => prefix,
            false => "--",
        };
        let (trust, identity) = (group(&["cacert", "cacertdir"]), group(&["cert", "key"]));
        let value = |prefix: &str, name: &str| self.value(&format!("{prefix}{name}"));
        let path = |prefix: &str, name: &str| value(prefix, name).map(Path::new);
        let client_identity = match (path(identity, "cert"), path(identity, "key")) {
            (None, None) => None,
            (None, Some(_)) => return Err(format!("{identity}key needs {identity}cert")),
            (Some(certificate), key) => Some(IdentityFiles {
                certificate,
                // One PEM file may hold both the certificate and the key.
                key: key.unwrap_or(certificate),
                password: value(identity, "key-pass"),
            }),
        };
        let (file, folder) = (path(trust, "cacert"), path(trust, "cacertdir"));
        endpoint.tls = Some(tls::client_config(file, folder, client_identity)?);
        Ok(endpoint)
    }
}

/// Separates options from positional arguments, and joins each option with its value as `--name=value`. Otherwise
/// `clap` would parse a file name such as `-old.rdb` as short options, and `--` after `--pass` as the end of the
/// options.
fn separate_options_from_positionals(
    command: &Command,
    args: &[String],
) -> (Vec<String>, Vec<String>) {
    let (mut options, mut positional) = (Vec::new(), Vec::new());
    let mut args = args.iter().peekable();
    while let Some(arg) = args.next() {
        let takes_value =
            |option: &Arg| option.get_id() == arg && option.get_action().takes_values();
        let takes_value = command
            .get_arguments()
            .any(|option| !option.is_positional() && takes_value(option));
        if arg == "--" {
            positional.extend(args.by_ref().cloned());
        } else if arg == "-h"
            && (!takes_value || args.peek().is_none_or(|next| next.starts_with('-')))
        {
            options.push("--help".into());
        } else if !arg.starts_with("--") && !takes_value {
            positional.push(arg.clone());
        } else if takes_value && let Some(value) = args.next() {
            options.push(format!("{arg}={value}"));
        } else {
            options.push(arg.clone());
        }
    }
    (options, positional)
}

/// Formats a `clap` error, hiding any argument that may be a misplaced password.
fn format_clap_error(mut error: clap::Error, positional: &[String]) -> String {
    let hidden = |text: &str| ContextValue::String(text.into());
    // Remove clap's suggestion, which would repeat the argument.
    error.remove(ContextKind::Suggested);
    match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(arg)))
            if positional.contains(arg) =>
        {
            let usage = error.get(ContextKind::Usage).map(ToString::to_string);
            return format!("too many arguments\n\n{}", usage.unwrap_or_default());
        }
        (ErrorKind::UnknownArgument, Some(ContextValue::String(arg))) => {
            error.insert(ContextKind::InvalidArg, hidden(option_name(arg)));
        }
        (ErrorKind::TooManyValues, _) => {
            error.insert(ContextKind::InvalidValue, hidden("***"));
        }
        _ => {}
    }
    let text = error.to_string();
    text.trim_start_matches("error: ").trim_end().into()
}

/// The name of an unknown option, with any attached value stripped, such as `secret` in `--pass:secret` or
/// `--passsecret`.
fn option_name(arg: &str) -> &str {
    let mut parts = arg.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c));
    let name = parts.next().unwrap_or_default();
    match name.split_once("pass") {
        None | Some((_, "word" | "wd" | "phrase")) => name,
        Some((_, rest)) => &name[..name.len() - rest.len()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::config::words::split;
    use crate::tools::{TOOLS, Tool};

    fn parse_command_line(line: &str) -> Result<Option<Arguments>, String> {
        let args = split(line).unwrap();
        Arguments::parse(Tool::by_name(&args[0]).unwrap().command(), &args[1..])
    }

    #[test]
    fn clap_definitions_are_valid() {
        TOOLS.iter().for_each(|tool| tool.command().debug_assert());
    }

    #[test]
    fn an_option_takes_the_next_argument_as_its_value_even_with_a_leading_dash() {
        for value in [
            "-x", "-", "--", "--help", "-h", "--tls", "", "=a=b", "a,b c",
        ] {
            for option in [format!("--pass '{value}'"), format!("'--pass={value}'")] {
                let arguments = parse_command_line(&format!("import {option} f"))
                    .unwrap()
                    .unwrap();
                assert_eq!(arguments.value("--pass"), Some(value));
                assert!(arguments.positional == ["f"] && !arguments.has("--tls"));
            }
        }
    }

    #[test]
    fn options_may_repeat_and_appear_anywhere() {
        let line = "import --db 1 --to a --flush -old.rdb --to b --db 2 --flush";
        let arguments = parse_command_line(line).unwrap().unwrap();
        assert_eq!(arguments.positional, ["-old.rdb"]);
        assert_eq!(arguments.value("--to"), Some("b"));
        assert_eq!(arguments.values("--db").collect::<Vec<_>>(), ["1", "2"]);
        assert!(arguments.has("--flush") && !arguments.has("--restart"));
        let arguments = parse_command_line("compare - --tls -- --b")
            .unwrap()
            .unwrap();
        assert_eq!(arguments.positional, ["-", "--b"]);
        let line = "export f --from a --format other --format rdb";
        assert_eq!(
            parse_command_line(line).unwrap().unwrap().value("--format"),
            Some("rdb")
        );
    }

    #[test]
    fn every_option_of_earlier_releases_is_still_accepted() {
        let connection = |prefix: &str| {
            let names = [
                "user",
                "pass",
                "cacert",
                "cacertdir",
                "cert",
                "key",
                "key-pass",
            ];
            let options = names.map(|name| format!("--{prefix}{name} x"));
            format!("--{prefix}tls {}", options.join(" "))
        };
        for (line, has_source) in [
            (
                "import f --to a --dir d --db 1 --match m --restart --flush",
                true,
            ),
            ("restore f --dir d", false),
            ("export f --from a --format rdb --target redis", false),
            ("backup f --from a --keep 1", false),
            ("verify f", false),
            ("compare a b --sample 1 --ttl-tolerance 1", true),
            ("cutover a b --hold 1", true),
        ] {
            let line = format!("{line} --allow-partial {}", connection(""));
            assert!(parse_command_line(&line).unwrap().is_some(), "{line}");
            let line = format!("{line} {}", connection("source-"));
            assert_eq!(parse_command_line(&line).is_ok(), has_source, "{line}");
        }
    }

    #[test]
    fn help_flag_takes_precedence_unless_an_unknown_option_precedes_it() {
        for line in [
            "backup -h",
            "verify a b c --help",
            "verify --help --no --user",
        ] {
            assert!(parse_command_line(line).unwrap().is_none(), "{line}");
        }
        assert!(parse_command_line("verify --no --help").is_err());
        assert!(parse_command_line("verify f --user").is_err());
    }
}
