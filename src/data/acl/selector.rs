//! ACL selectors: a set of commands with the keys and channels that they may access. A user has a root selector, and
//! optionally more in parentheses.

use super::{CommandSet, NameResolver, Pattern, RuleError, RuleOptions, RuleTarget};

/// A kind of key access: read, write, both or neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permission(u8);

impl Permission {
    pub const NONE: Permission = Permission(0);
    pub const READ: Permission = Permission(1);
    pub const WRITE: Permission = Permission(2);
    pub const ALL: Permission = Permission(3);

    pub const fn union(self, other: Permission) -> Permission {
        Permission(self.0 | other.0)
    }

    #[inline]
    pub const fn has(self, other: Permission) -> bool {
        self.0 & other.0 == other.0
    }
}

/// A key pattern and the access that it allows.
#[derive(Debug, Clone)]
struct KeyPattern {
    permission: Permission,
    pattern: Pattern,
}

/// A `+name` or `-name` rule.
#[derive(Debug, Clone)]
struct CommandRule {
    allows: bool,
    /// The command or category name, in lower case.
    name: Box<str>,
}

/// A set of allowed commands, with the keys and channels that they may access.
#[derive(Debug, Clone)]
pub struct Selector {
    /// The allowed key patterns; `None` allows all keys.
    keys: Option<Vec<KeyPattern>>,
    /// The allowed channel patterns; `None` allows all channels.
    channels: Option<Vec<Pattern>>,
    /// Whether the command rules start with `+@all` rather than `-@all`.
    starts_with_all_commands: bool,
    /// The command rules after the initial `+@all` or `-@all`, in order.
    command_rules: Vec<CommandRule>,
    /// The commands that these rules allow.
    allowed_commands: CommandSet,
    /// Pairs of a command id and a first argument with which that command is allowed, from rules such as `+select|0`.
    allowed_first_arguments: Vec<(u16, Box<str>)>,
}

impl Selector {
    /// A selector that allows no command and no key.
    pub fn new(all_channels: bool) -> Selector {
        Selector {
            keys: Some(Vec::new()),
            channels: (!all_channels).then(Vec::new),
            starts_with_all_commands: false,
            command_rules: Vec::new(),
            allowed_commands: CommandSet::NONE,
            allowed_first_arguments: Vec::new(),
        }
    }

    /// Applies an ACL rule about commands, keys or channels.
    ///
    /// # Errors
    /// The rule is invalid. The selector is then left unchanged.
    pub fn apply(&mut self, rule: &[u8], options: &RuleOptions) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        match rule {
            _ if is("allkeys") || is("~*") => self.keys = None,
            _ if is("resetkeys") => self.keys = Some(Vec::new()),
            _ if is("allchannels") || is("&*") => self.channels = None,
            _ if is("resetchannels") => self.channels = Some(Vec::new()),
            _ if is("allcommands") || is("+@all") => self.reset_commands(true),
            _ if is("nocommands") || is("-@all") => self.reset_commands(false),
            [b'~', pattern @ ..] => self.add_key_pattern(Permission::ALL, pattern)?,
            // As in Redis, this error takes precedence over a syntax error in the rule.
            [b'%', ..] if self.keys.is_none() => return Err(RuleError::PatternAfterAllKeys),
            [b'%', rest @ ..] => {
                let (permission, pattern) = parse_key_permission(rest)?;
                self.add_key_pattern(permission, pattern)?;
            }
            [b'&', channels @ ..] => self.add_channel_pattern(channels)?,
            [b'+', name @ ..] => self.apply_command_rule(true, name, options)?,
            [b'-', name @ ..] => self.apply_command_rule(false, name, options)?,
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn add_key_pattern(&mut self, permission: Permission, pattern: &[u8]) -> Result<(), RuleError> {
        let keys = self.keys.as_mut().ok_or(RuleError::PatternAfterAllKeys)?;
        let pattern = Pattern::new(pattern)?;
        let mut known = keys.iter_mut();
        match known.find(|rule| rule.pattern.text() == pattern.text()) {
            Some(known) => known.permission = known.permission.union(permission),
            None => keys.push(KeyPattern {
                permission,
                pattern,
            }),
        }
        Ok(())
    }

    fn add_channel_pattern(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        let channels = self
            .channels
            .as_mut()
            .ok_or(RuleError::PatternAfterAllChannels)?;
        let pattern = Pattern::new(pattern)?;
        if !channels.iter().any(|rule| rule.text() == pattern.text()) {
            channels.push(pattern);
        }
        Ok(())
    }

    fn reset_commands(&mut self, with_all: bool) {
        self.starts_with_all_commands = with_all;
        self.command_rules.clear();
        self.allowed_first_arguments.clear();
        self.allowed_commands = match with_all {
            true => CommandSet::ALL,
            false => CommandSet::NONE,
        };
    }

    fn apply_command_rule(
        &mut self,
        allows: bool,
        name: &[u8],
        options: &RuleOptions,
    ) -> Result<(), RuleError> {
        let name = std::str::from_utf8(name).map_err(|_| RuleError::UnknownName)?;
        let name = name.to_ascii_lowercase();
        match resolve_name(&name, options.name_resolver) {
            Ok(RuleTarget::FirstArgument(_)) if !allows => return Err(RuleError::UnknownName),
            Ok(RuleTarget::FirstArgument(id)) => {
                let argument = name.rsplit('|').next().unwrap_or_default();
                self.allowed_first_arguments.push((id, argument.into()));
            }
            Ok(RuleTarget::Commands(commands)) => {
                self.allowed_commands.add_or_remove(&commands, allows);
                self.allowed_first_arguments
                    .retain(|(id, _)| !commands.has(*id));
            }
            Err(_) if options.keeps_unknown_names => {}
            Err(error) => return Err(error),
        }
        // The new rule supersedes earlier rules for the same name or its subcommands.
        self.command_rules.retain(|old| {
            let suffix = old.name.strip_prefix(&*name);
            !suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('|'))
        });
        let name = name.into();
        self.command_rules.push(CommandRule { allows, name });
        Ok(())
    }

    /// Whether the command is allowed with this first argument.
    #[inline]
    pub fn may_run(&self, id: u16, argument: Option<&[u8]>) -> bool {
        self.allowed_commands.has(id)
            || (!self.allowed_first_arguments.is_empty()
                && self.allows_first_argument(id, argument))
    }

    #[cold]
    fn allows_first_argument(&self, id: u16, argument: Option<&[u8]>) -> bool {
        let Some(argument) = argument else {
            return false;
        };
        let mut allowed = self.allowed_first_arguments.iter();
        allowed.any(|(command_id, word)| {
            *command_id == id && argument.eq_ignore_ascii_case(word.as_bytes())
        })
    }

    /// Whether a rule such as `+select|0` has whitespace, which would split it in two when the serialized rules are
    /// parsed.
    pub(super) fn has_whitespace_argument(&self) -> bool {
        let mut bytes = self.command_rules.iter().flat_map(|rule| rule.name.bytes());
        bytes.any(|byte| byte.is_ascii_whitespace())
    }

    /// Whether every command is allowed, including any that a later release adds.
    pub fn may_run_all(&self) -> bool {
        self.allowed_commands == CommandSet::ALL
    }

    /// Whether all keys may be read and written.
    #[inline]
    pub fn has_all_keys(&self) -> bool {
        self.keys.is_none()
    }

    /// Whether `permission` is granted for every key.
    pub fn may_access_all_keys(&self, permission: Permission) -> bool {
        let is_all =
            |rule: &KeyPattern| rule.permission.has(permission) && rule.pattern.text() == b"*";
        self.keys
            .as_ref()
            .is_none_or(|keys| keys.iter().any(is_all))
    }

    /// Whether `permission` is granted for `key`.
    #[inline]
    pub fn may_access_key(&self, key: &[u8], permission: Permission) -> bool {
        let is_allowed =
            |rule: &KeyPattern| rule.permission.has(permission) && rule.pattern.matches(key);
        self.keys
            .as_ref()
            .is_none_or(|keys| keys.iter().any(is_allowed))
    }

    /// Whether every key with this prefix may be read.
    pub fn may_read_keys_with_prefix(&self, prefix: &[u8]) -> bool {
        let is_allowed = |rule: &KeyPattern| {
            rule.permission.has(Permission::READ) && rule.pattern.matches_all_with_prefix(prefix)
        };
        self.keys
            .as_ref()
            .is_none_or(|keys| keys.iter().any(is_allowed))
    }

    pub fn has_all_channels(&self) -> bool {
        self.channels.is_none()
    }

    /// Whether a channel may be used. With `is_pattern` (`PSUBSCRIBE`), `name` must equal one of the allowed patterns
    /// literally.
    pub fn may_use_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let Some(channels) = &self.channels else {
            return true;
        };
        channels.iter().any(|rule| match is_pattern {
            true => rule.text() == name,
            false => rule.matches(name),
        })
    }

    /// The key rules, as `ACL GETUSER` shows them.
    pub fn key_rules(&self) -> Vec<u8> {
        let Some(keys) = &self.keys else {
            return b"~*".to_vec();
        };
        let rules = keys.iter().map(|rule| {
            let mark: &[u8] = match rule.permission {
                Permission::READ => b"%R~",
                Permission::WRITE => b"%W~",
                _ => b"~",
            };
            [mark, rule.pattern.text()].concat()
        });
        rules.collect::<Vec<_>>().join(&b' ')
    }

    /// The channel rules, as `ACL GETUSER` shows them.
    pub fn channel_rules(&self) -> Vec<u8> {
        let Some(channels) = &self.channels else {
            return b"&*".to_vec();
        };
        let rules = channels.iter().map(|rule| [b"&", rule.text()].concat());
        rules.collect::<Vec<_>>().join(&b' ')
    }

    /// The command rules, as `ACL GETUSER` shows them.
    pub fn command_rules(&self) -> String {
        let first = if self.starts_with_all_commands {
            "+@all"
        } else {
            "-@all"
        };
        self.command_rules
            .iter()
            .fold(first.to_string(), |rules, rule| {
                let mark = if rule.allows { '+' } else { '-' };
                format!("{rules} {mark}{}", rule.name)
            })
    }

    /// All rules, as `ACL LIST` shows them.
    pub fn rules(&self) -> Vec<u8> {
        let mut rules = self.key_rules();
        if !rules.is_empty() {
            rules.push(b' ');
        }
        let channels = self.channel_rules();
        if !self.has_all_channels() {
            rules.extend_from_slice(b"resetchannels ");
        }
        if !channels.is_empty() {
            rules.extend_from_slice(&channels);
            rules.push(b' ');
        }
        rules.extend_from_slice(self.command_rules().as_bytes());
        rules
    }
}

/// Resolves a command or category name, rejecting an empty one.
fn resolve_name(name: &str, names: NameResolver) -> Result<RuleTarget, RuleError> {
    match name {
        "" | "@" => Err(RuleError::UnknownName),
        name => names(name),
    }
}

/// Parses the rest of a `%RW~pattern` rule into its permission and its pattern.
fn parse_key_permission(rule: &[u8]) -> Result<(Permission, &[u8]), RuleError> {
    let end = rule.iter().position(|byte| *byte == b'~');
    let (letters, pattern) = match end {
        Some(end) => (&rule[..end], &rule[end + 1..]),
        None => (rule, &b""[..]),
    };
    let mut permission = Permission::NONE;
    for letter in letters {
        let more = match letter.to_ascii_uppercase() {
            b'R' => Permission::READ,
            b'W' => Permission::WRITE,
            _ => return Err(RuleError::Syntax),
        };
        if permission.has(more) {
            return Err(RuleError::Syntax);
        }
        permission = permission.union(more);
    }
    match permission {
        Permission::NONE => Err(RuleError::Syntax),
        permission => Ok((permission, pattern)),
    }
}
