//! Command-line parsing.

use std::io::Read;
use std::path::{Path, PathBuf};

use crate::base::error::Fatal;
use crate::base::slot::SlotRange;

use super::file::{ConfigReader, RenameCommandHook};
use super::help;
use super::redact::redact_arguments;
use super::settings::Config;
use super::words;

/// The action that the command line requests.
#[derive(Debug, Clone, PartialEq)]
pub enum Startup {
    /// Start a node.
    Run(Config),
    /// Force a new cluster from the data of a stopped node (`--cluster-recover`).
    Recover {
        config: Config,
        recovery: RecoveryOptions,
    },
    /// Print this text and exit (`--help`, `--version`).
    Print(String),
}

/// The flags after `--cluster-recover`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryOptions {
    /// Whether `--yes` was given. Without it, the recovery is a dry run.
    pub is_confirmed: bool,
    /// `--as-group`: the lost Raft group that this node replaces.
    pub as_group: Option<u16>,
    /// `--assume-down`: the ids of the Raft groups that are assumed to be down, so that the recovery does not wait for
    /// their responses.
    pub assumed_down_groups: Vec<u16>,
    pub salvage: Option<Salvage>,
}

/// `--salvage`: what to do with the keys of a damaged checkpoint that may or may not have been deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Salvage {
    Keep,
    Drop,
}

fn parse_salvage(value: Option<&String>) -> Result<Salvage, Fatal> {
    match value.map(|value| value.to_ascii_lowercase()).as_deref() {
        Some("keep") => Ok(Salvage::Keep),
        Some("drop") => Ok(Salvage::Drop),
        _ => Err(Fatal::Setup(
            "command line: --salvage expects keep or drop".into(),
        )),
    }
}

/// Parses the comma-separated Raft group ids in the value of `flag`.
fn parse_group_ids(flag: &str, value: Option<&String>) -> Result<Vec<u16>, Fatal> {
    let id = |id: &str| {
        id.trim()
            .parse()
            .ok()
            .filter(|id| SlotRange::ALL.contains(*id))
    };
    let ids: Option<Vec<u16>> = value.and_then(|value| value.split(',').map(id).collect());
    let ids = ids.filter(|ids| ids.len() == 1 || flag != "--as-group");
    ids.ok_or_else(|| {
        Fatal::Setup(format!(
            "command line: {flag} expects a group's id, which is its first slot"
        ))
    })
}

/// An option that prints information instead of starting a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InfoFlag {
    Help,
    Version,
}

impl InfoFlag {
    /// Finds `--help` or `--version` without reading any file. Returns `None` if there is neither, or if the arguments
    /// are invalid.
    pub fn from_args(args: &[String]) -> Option<InfoFlag> {
        CommandLine::parse(args).ok()?.info_flag
    }
}

/// The parsed command line.
#[derive(Debug, Default, PartialEq)]
struct CommandLine {
    file: Option<PathBuf>,
    reads_stdin: bool,
    /// Each option's name and values, in command-line order.
    options: Vec<(String, Vec<String>)>,
    info_flag: Option<InfoFlag>,
    is_recovery: bool,
    recovery: RecoveryOptions,
}

impl Config {
    /// Parses the command line (without the program name), the file that it names and, for `-`, standard input.
    ///
    /// The syntax is `[file] [-] [--name value ..] ..`, by Redis' rules: the argument after `--name` is a value even if
    /// it looks like an option, further values extend to the next `--`, and `-` means standard input only as the first
    /// or last argument.
    ///
    /// `rename` is called for each `rename-command` line.
    ///
    /// # Errors
    /// Returns a [`Fatal`] that lists every error with its location: file and line, or the command line.
    pub fn from_args_and_rename(
        args: &[String],
        rename: RenameCommandHook,
    ) -> Result<Startup, Fatal> {
        let startup = Self::from_args_and_stdin(args, rename, || {
            let mut text = String::new();
            std::io::stdin()
                .read_to_string(&mut text)
                .map(|_| text)
                .map_err(|error| Fatal::io("reading the configuration from", "stdin", error))
        });
        startup.map_err(|error| match error {
            Fatal::Setup(text) => Fatal::Setup(redact_arguments(&text, args)),
            other => other,
        })
    }

    /// Like [`Config::from_args_and_rename`], but rejects `rename-command`.
    ///
    /// # Errors
    /// See [`Config::from_args_and_rename`].
    pub fn from_args(args: &[String]) -> Result<Startup, Fatal> {
        Self::from_args_and_rename(args, reject_rename)
    }

    /// Builds the settings of an embedded node from directive names and values in `CONFIG SET` syntax. The last value
    /// for a name wins.
    ///
    /// # Errors
    /// Returns a [`Fatal::Setup`] that lists every error.
    pub fn from_pairs(pairs: &[(String, String)]) -> Result<Config, Fatal> {
        const LOCATION: &str = "settings";
        let mut reader = ConfigReader::new(reject_rename);
        for (name, text) in pairs {
            reader.apply(name, std::slice::from_ref(text), LOCATION);
        }
        let config = reader.finish()?;
        config.check_cluster_settings().map_err(Fatal::Setup)?;
        config.check_buckets().map_err(Fatal::Setup)?;
        Ok(config)
    }

    fn from_args_and_stdin(
        args: &[String],
        rename: RenameCommandHook,
        stdin: impl FnOnce() -> Result<String, Fatal>,
    ) -> Result<Startup, Fatal> {
        let line = CommandLine::parse(args)?;
        match line.info_flag {
            Some(InfoFlag::Help) => return Ok(Startup::Print(help::help_text(""))),
            Some(InfoFlag::Version) => return Ok(Startup::Print(help::version_text())),
            None => {}
        }
        let mut reader = ConfigReader::new(rename);
        if let Some(file) = &line.file {
            let path = absolute_config_path(file)?;
            reader.read_file(&path, 0);
            reader.config.set_file(path);
        }
        if line.reads_stdin {
            reader.read_stdin(stdin()?.as_bytes());
        }
        for (name, values) in &line.options {
            reader.apply(name, values, "command line");
        }
        let config = reader.finish()?;
        config.check_cluster_settings().map_err(Fatal::Setup)?;
        config.check_buckets().map_err(Fatal::Setup)?;
        Ok(match line.is_recovery {
            false => Startup::Run(config),
            true => Startup::Recover {
                config,
                recovery: line.recovery,
            },
        })
    }
}

impl CommandLine {
    fn parse(args: &[String]) -> Result<CommandLine, Fatal> {
        let mut line = CommandLine::default();
        let mut index = 0;
        if let Some(first) = args.first().filter(|arg| !arg.starts_with('-')) {
            line.file = Some(PathBuf::from(first));
            index = 1;
        }
        // Whether the last option still lacks its first value.
        let mut expects_value = false;
        while let Some(arg) = args.get(index) {
            let last = index + 1 == args.len();
            match arg.as_str() {
                "-" if index == 0 || last => line.reads_stdin = true,
                "-h" | "--help" if !expects_value => line.info_flag = Some(InfoFlag::Help),
                "-v" | "--version" if !expects_value => line.info_flag = Some(InfoFlag::Version),
                // Recovery is a one-time action, so it is a command-line flag and not a configuration directive.
                "--cluster-recover" if !expects_value => line.is_recovery = true,
                "--yes" if !expects_value && line.is_recovery => line.recovery.is_confirmed = true,
                "--salvage" if !expects_value && line.is_recovery => {
                    index += 1;
                    line.recovery.salvage = Some(parse_salvage(args.get(index))?);
                }
                "--as-group" | "--assume-down" if !expects_value && line.is_recovery => {
                    index += 1;
                    let ids = parse_group_ids(arg, args.get(index))?;
                    match arg == "--as-group" {
                        true => line.recovery.as_group = Some(ids[0]),
                        false => line.recovery.assumed_down_groups.extend(ids),
                    }
                }
                option if option.starts_with("--") && !expects_value => {
                    expects_value = line.push_option(&option[2..])?;
                    let bare_save = expects_value && option.eq_ignore_ascii_case("--save");
                    // As in Redis: `--save` alone means no snapshots.
                    if bare_save
                        && args
                            .get(index + 1)
                            .is_none_or(|next| next.starts_with("--"))
                    {
                        line.push_value("");
                        expects_value = false;
                    }
                }
                value if line.options.is_empty() => {
                    return Err(Fatal::Setup(format!(
                        "command line: unexpected '{value}' before the first --option; the configuration file \
                         must come first"
                    )));
                }
                value => {
                    line.push_value(value);
                    expects_value = false;
                }
            }
            index += 1;
        }
        Ok(line)
    }

    /// Adds an option from the text after its `--`, which is `name` or `name value ..`. Returns whether the option
    /// still needs a value.
    fn push_option(&mut self, text: &str) -> Result<bool, Fatal> {
        let words = words::split(text).filter(|words| !words.is_empty());
        let Some(words) = words else {
            // Report only the name: the rest may hold a secret.
            let name = text
                .split([' ', '\t', '=', '"', '\''])
                .next()
                .unwrap_or_default();
            let reason = format!("command line: '--{name}' is not a directive");
            return Err(Fatal::Setup(reason));
        };
        self.options.push((words[0].clone(), words[1..].to_vec()));
        Ok(words.len() == 1)
    }

    fn push_value(&mut self, word: &str) {
        if let Some((_, values)) = self.options.last_mut() {
            values.push(word.into());
        }
    }
}

/// The [`RenameCommandHook`] for callers other than the server binary.
fn reject_rename(_: &str, _: &str) -> Result<(), String> {
    Err("rename-command is supported only by the server binary".into())
}

fn absolute_config_path(path: &Path) -> Result<PathBuf, Fatal> {
    std::path::absolute(path)
        .map_err(|error| Fatal::io("finding the configuration file", path, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::config::Durability;

    fn args(line: &str) -> Vec<String> {
        words::split(line).unwrap()
    }

    fn parse_config(line: &str) -> Result<Config, String> {
        let stdin = || Ok("timeout 3\nport 4\n".to_string());
        match Config::from_args_and_stdin(&args(line), reject_rename, stdin) {
            Ok(Startup::Run(config)) => Ok(config),
            Ok(Startup::Recover { recovery, .. }) => Err(format!(
                "recover {} {:?} {:?}",
                recovery.is_confirmed, recovery.as_group, recovery.assumed_down_groups
            )),
            Ok(Startup::Print(text)) => Err(text),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn cluster_recover_flags_are_parsed() {
        let refused = |line: &str| parse_config(line).unwrap_err();
        assert_eq!(
            refused("--port 1 --cluster-recover"),
            "recover false None []"
        );
        assert_eq!(
            refused("--cluster-recover --yes --port 1"),
            "recover true None []"
        );
        let line = "--cluster-recover --as-group 0 --assume-down 5,7 --assume-down 9 --port 1";
        assert_eq!(refused(line), "recover false Some(0) [5, 7, 9]");
        for flag in [
            "--as-group",
            "--as-group 1,2",
            "--as-group 16384",
            "--assume-down a:1",
        ] {
            assert!(refused(&format!("--cluster-recover {flag}")).contains("expects a group's id"));
        }
        assert!(refused("--yes").contains("unknown directive 'yes'"));
        let config = parse_config("--dir --cluster-recover").unwrap();
        assert_eq!(config.dir(), Path::new("--cluster-recover"));
    }

    #[test]
    fn command_line_options_are_parsed_as_in_redis() {
        let read = |line: &str| CommandLine::parse(&args(line)).unwrap();
        let option = |name: &str, values: &[&str]| {
            (
                name.to_string(),
                values.iter().map(|v| v.to_string()).collect::<Vec<_>>(),
            )
        };
        for (line, file, reads_stdin, options) in [
            ("", None, false, vec![]),
            ("--port 7000", None, false, vec![option("port", &["7000"])]),
            (
                "a.conf --port 7000",
                Some("a.conf"),
                false,
                vec![option("port", &["7000"])],
            ),
            (
                "'--port 7000' --hz 5",
                None,
                false,
                vec![option("port", &["7000"]), option("hz", &["5"])],
            ),
            (
                "--bind a b c --port 1",
                None,
                false,
                vec![option("bind", &["a", "b", "c"]), option("port", &["1"])],
            ),
            (
                "--dir --odd --port 1",
                None,
                false,
                vec![option("dir", &["--odd"]), option("port", &["1"])],
            ),
            (
                "--save --port 1",
                None,
                false,
                vec![option("save", &[""]), option("port", &["1"])],
            ),
            ("--save", None, false, vec![option("save", &[""])]),
            (
                "--save 900 1",
                None,
                false,
                vec![option("save", &["900", "1"])],
            ),
            ("- --port 1", None, true, vec![option("port", &["1"])]),
            ("--port 1 -", None, true, vec![option("port", &["1"])]),
        ] {
            let expected = CommandLine {
                file: file.map(PathBuf::from),
                reads_stdin,
                options,
                ..CommandLine::default()
            };
            assert_eq!(read(line), expected, "{line}");
        }
    }

    #[test]
    fn the_command_line_overrides_stdin() {
        let config = parse_config("- --port 5 --durability low").unwrap();
        assert_eq!((config.port(), config.durability()), (5, Durability::Low));
        assert_eq!(config.timeout().unwrap().as_secs(), 3);
        assert_eq!(parse_config("--port 9 -").unwrap().port(), 9);
        assert_eq!(parse_config("").unwrap(), Config::default());
    }

    #[test]
    fn from_pairs_parses_values_in_config_set_syntax() {
        let read = |pairs: &[(&str, &str)]| {
            let to_owned = |(name, text): &(&str, &str)| (name.to_string(), text.to_string());
            let pairs: Vec<(String, String)> = pairs.iter().map(to_owned).collect();
            Config::from_pairs(&pairs).map_err(|error| error.to_string())
        };
        let config = read(&[
            ("dir", "/a b"),
            ("cores", "2"),
            ("cores", "3"),
            ("consistency", "bounded 10"),
            ("cluster-peers", "a:1 b:2"),
        ])
        .unwrap();
        assert_eq!(config.dir(), Path::new("/a b"));
        assert_eq!((config.cores(), config.cluster_peers().len()), (Some(3), 2));
        assert_eq!(
            config.consistency(),
            crate::base::config::Consistency::Bounded(10)
        );
        for (pairs, expected) in [
            (
                ("prot", "1"),
                "settings: unknown directive 'prot'; did you mean 'port'?",
            ),
            (("bind", "'a"), "settings: 'bind': unbalanced quotes"),
            (("expect", "3"), "expect requires cluster-peers or discover"),
        ] {
            assert_eq!(read(&[pairs]).unwrap_err(), expected);
        }
    }

    #[test]
    fn invalid_arguments_are_reported() {
        for (line, expected) in [
            (
                "--prot 1",
                "command line: unknown directive 'prot'; did you mean 'port'?",
            ),
            ("--port", "command line: 'port': wrong number of arguments"),
            ("--", "command line: '--' is not a directive"),
            (
                "-x",
                "command line: unexpected '-x' before the first --option; the configuration file must come first",
            ),
            (
                "/no/such/file.conf",
                "reading the configuration file /no/such/file.conf: No such file or directory (os error 2)",
            ),
        ] {
            assert_eq!(parse_config(line).unwrap_err(), expected, "{line}");
        }
        assert!(parse_config("--help").unwrap_err().contains("--durability"));
        assert!(
            parse_config("-v")
                .unwrap_err()
                .contains(crate::base::build_info::VERSION)
        );
    }
}
