//! The ACL check of a request, shared by clients, transactions and scripts.
//!
//! Callers skip it for unrestricted users ([`User::is_unrestricted`]). A command's key and channel requirements are
//! looked up by its id.

use std::sync::LazyLock;

use crate::data::acl::{COMMAND_IDS_MAX, Permission, Selector, User};
use crate::net::resp::{Args, Error};

use super::access::Access;
use super::spec::{Flags, KeyScope, Spec};
use super::table::CLIENT_COMMANDS;

/// An ACL denial. If the user has several selectors, the denial with the highest precedence is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PermissionDenial {
    pub reason: DenialReason,
    /// Index of the offending key or channel argument, or 0 for the command.
    pub arg_index: usize,
}

/// The kind of denial, in Redis' order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DenialReason {
    Command,
    Key,
    Channel,
    /// `SORT` has a `BY` pattern, which requires read access to all keys.
    SortBy,
    /// `SORT` has a `GET` pattern, which requires read access to all keys.
    SortGet,
}

/// The key and channel permissions that a command requires.
#[derive(Debug, Clone, Copy)]
struct Requirements {
    first_key: Permission,
    other_keys: Permission,
    has_keys: bool,
    depends_on_options: bool,
    channels: ChannelArgs,
}

/// Which arguments of a command are Pub/Sub channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChannelArgs {
    None,
    /// The first argument.
    First,
    All,
    /// All arguments, as patterns.
    Patterns,
}

const NO_REQUIREMENTS: Requirements = Requirements {
    first_key: Permission::NONE,
    other_keys: Permission::NONE,
    has_keys: false,
    depends_on_options: false,
    channels: ChannelArgs::None,
};

/// Each command's requirements, indexed by command id.
static REQUIREMENTS: LazyLock<Box<[Requirements]>> = LazyLock::new(|| {
    let mut required = vec![NO_REQUIREMENTS; COMMAND_IDS_MAX];
    let all = CLIENT_COMMANDS.iter().copied();
    for spec in all.flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
        required[usize::from(spec.id)] = requirements_of(spec);
    }
    required.into()
});

fn requirements_of(spec: &Spec) -> Requirements {
    let (first, rest) = Access::for_command(spec);
    let channels = match spec.name {
        "publish" | "spublish" => ChannelArgs::First,
        "subscribe" | "ssubscribe" => ChannelArgs::All,
        "psubscribe" => ChannelArgs::Patterns,
        _ => ChannelArgs::None,
    };
    Requirements {
        first_key: first.permission(),
        other_keys: rest.permission(),
        // The command inside a `WITH` is checked separately.
        has_keys: spec.has_keys() && first.is_key() && spec.name != "with",
        depends_on_options: first.depends_on_options(),
        channels,
    }
}

/// Checks whether `user` may run this request. O(keys x patterns) unless the user has access to all keys.
///
/// # Errors
/// The reason for the denial.
#[inline]
pub fn check_permission(user: &User, spec: &Spec, args: Args<'_>) -> Result<(), PermissionDenial> {
    let required = REQUIREMENTS[usize::from(spec.id)];
    let mut denied = PermissionDenial {
        reason: DenialReason::Command,
        arg_index: 0,
    };
    for selector in user.selectors() {
        match check_selector(selector, spec, required, args) {
            Ok(()) => return Ok(()),
            Err(other) => denied = denied.max(other),
        }
    }
    Err(denied)
}

#[inline]
fn check_selector(
    selector: &Selector,
    spec: &Spec,
    required: Requirements,
    args: Args<'_>,
) -> Result<(), PermissionDenial> {
    if !selector.may_run(spec.id, args.try_get(1)) && !spec.flags.has(Flags::NO_AUTH) {
        let reason = DenialReason::Command;
        return Err(PermissionDenial {
            reason,
            arg_index: 0,
        });
    }
    if required.has_keys && !selector.has_all_keys() {
        if spec.is_single_key() && !required.depends_on_options && args.len() > 1 {
            if !selector.may_access_key(args.get(1), required.first_key) {
                let reason = DenialReason::Key;
                return Err(PermissionDenial {
                    reason,
                    arg_index: 1,
                });
            }
        } else {
            check_keys(selector, spec, required, args)?;
        }
    }
    match required.channels {
        ChannelArgs::None => Ok(()),
        channels => check_channels(selector, channels, args),
    }
}

fn check_keys(
    selector: &Selector,
    spec: &Spec,
    required: Requirements,
    args: Args<'_>,
) -> Result<(), PermissionDenial> {
    let (mut permission, rest) = match required.depends_on_options {
        false => (required.first_key, required.other_keys),
        true => {
            let (first, rest) = Access::for_request(spec, args);
            (first.permission(), rest.permission())
        }
    };
    let mut denied = None;
    let scope = spec.for_each_key(args, |arg_index| {
        if denied.is_none() && !selector.may_access_key(args.get(arg_index), permission) {
            denied = Some(arg_index);
        }
        permission = rest;
    });
    if let Some(arg_index) = denied {
        let reason = DenialReason::Key;
        return Err(PermissionDenial { reason, arg_index });
    }
    if scope > KeyScope::Named && !selector.may_access_all_keys(Permission::READ) {
        let is_pattern = |arg_index: usize| {
            args.try_get(arg_index)
                .is_some_and(|argument| argument.contains(&b'*'))
        };
        let by = (2..args.len())
            .find(|arg_index| args.is(*arg_index, "by") && is_pattern(arg_index + 1));
        return Err(match by {
            Some(arg_index) => PermissionDenial {
                reason: DenialReason::SortBy,
                arg_index: arg_index + 1,
            },
            None => PermissionDenial {
                reason: DenialReason::SortGet,
                arg_index: (2..args.len())
                    .find(|arg_index| is_pattern(*arg_index))
                    .unwrap_or(0),
            },
        });
    }
    Ok(())
}

fn check_channels(
    selector: &Selector,
    channels: ChannelArgs,
    args: Args<'_>,
) -> Result<(), PermissionDenial> {
    let count = if channels == ChannelArgs::First {
        1
    } else {
        usize::MAX
    };
    let is_pattern = channels == ChannelArgs::Patterns;
    let mut named = args.iter_from(1).take(count);
    let denied = named.position(|name| !selector.may_use_channel(name, is_pattern));
    match denied {
        Some(index) => Err(PermissionDenial {
            reason: DenialReason::Channel,
            arg_index: index + 1,
        }),
        None => Ok(()),
    }
}

impl DenialReason {
    /// The reason as `ACL LOG` shows it.
    pub fn name(self) -> &'static str {
        match self {
            DenialReason::Command => "command",
            DenialReason::Key | DenialReason::SortBy | DenialReason::SortGet => "key",
            DenialReason::Channel => "channel",
        }
    }
}

impl PermissionDenial {
    /// The denied command name, key or channel.
    pub fn object<'a>(&self, spec: &'static Spec, args: Args<'a>) -> &'a [u8] {
        match self.reason {
            DenialReason::Command => spec.name.as_bytes(),
            _ => args.try_get(self.arg_index).unwrap_or_default(),
        }
    }

    /// The error reply for a client.
    pub fn error(&self, user: &User, spec: &Spec) -> Error {
        let code = match self.reason {
            DenialReason::SortBy | DenialReason::SortGet => "ERR",
            _ => "NOPERM",
        };
        Error::new(format!("{code} {}", self.message(user, spec)))
    }

    /// The error raised in a script.
    pub fn error_in_script(&self, user: &User, spec: &Spec) -> Error {
        let text = self.message(user, spec);
        Error::new(format!("ERR ACL failure in script: {text}"))
    }

    fn message(&self, user: &User, spec: &Spec) -> String {
        match self.reason {
            DenialReason::Command => {
                let user = String::from_utf8_lossy(user.name());
                let name = spec.name;
                format!("User {user} has no permissions to run the '{name}' command")
            }
            DenialReason::Key => "No permissions to access a key".into(),
            DenialReason::Channel => "No permissions to access a channel".into(),
            DenialReason::SortBy => {
                "BY option of SORT denied due to insufficient ACL permissions.".into()
            }
            DenialReason::SortGet => {
                "GET option of SORT denied due to insufficient ACL permissions.".into()
            }
        }
    }

    /// The message including the denied key or channel, for `ACL DRYRUN`.
    pub fn detailed_message(&self, user: &User, spec: &'static Spec, args: Args<'_>) -> String {
        let kind = match self.reason {
            DenialReason::Key => "key",
            DenialReason::Channel => "channel",
            _ => return self.message(user, spec),
        };
        let user = String::from_utf8_lossy(user.name());
        let object = String::from_utf8_lossy(self.object(spec, args));
        format!("User {user} has no permissions to access the '{object}' {kind}")
    }

    /// The reply for a queued command whose permission was revoked before `EXEC`.
    pub fn error_in_exec(&self) -> Error {
        let reason = match self.reason {
            DenialReason::Command => "no permission to execute the command or subcommand",
            DenialReason::Key | DenialReason::SortBy | DenialReason::SortGet => {
                "no permission to touch the specified keys"
            }
            DenialReason::Channel => {
                "no permission to access one of the channels used as arguments"
            }
        };
        Error::new(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
             EXEC call. This command is no longer allowed for the following reason: {reason}"
        ))
    }
}
