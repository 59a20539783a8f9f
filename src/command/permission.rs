//! The ACL check of a request, shared by clients, transactions and scripts.
//!
//! Callers skip it for unrestricted users ([`User::is_unrestricted`]). A command's key and channel requirements are
//! looked up by its id.

use std::sync::LazyLock;

use crate::data::acl::{IDS_MAX, Permission, Selector, User};
use crate::net::resp::{Args, Error};

use super::access::Access;
use super::spec::{Flags, KeyScope, Spec};
use super::table::SENDABLE;

/// An ACL denial. If the user has several selectors, the greatest of their denials is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denied {
    pub reason: Reason,
    /// Index of the offending key or channel argument, or 0 for the command.
    pub at: usize,
}

/// The kind of denial, in Redis' order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Command,
    Key,
    Channel,
    /// Keys that `SORT` reads through a `BY` or `GET` pattern.
    SortBy,
    SortGet,
}

/// The key and channel permissions that a command requires.
#[derive(Debug, Clone, Copy)]
struct Requirements {
    /// The permission for the first key; `rest` is for the others.
    first: Permission,
    rest: Permission,
    keys: bool,
    /// The permissions depend on the request's options.
    varies: bool,
    channels: Channels,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Channels {
    None,
    /// The first argument.
    One,
    All,
    /// All arguments, as patterns.
    Patterns,
}

const NO_REQUIREMENTS: Requirements = Requirements {
    first: Permission::NONE,
    rest: Permission::NONE,
    keys: false,
    varies: false,
    channels: Channels::None,
};

/// Indexed by command id.
static REQUIREMENTS: LazyLock<Box<[Requirements]>> = LazyLock::new(|| {
    let mut required = vec![NO_REQUIREMENTS; IDS_MAX];
    let all = SENDABLE.iter().copied();
    for spec in all.flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
        required[usize::from(spec.id)] = requirements_of(spec);
    }
    required.into()
});

fn requirements_of(spec: &Spec) -> Requirements {
    let (first, rest) = Access::of(spec);
    let channels = match spec.name {
        "publish" | "spublish" => Channels::One,
        "subscribe" | "ssubscribe" => Channels::All,
        "psubscribe" => Channels::Patterns,
        _ => Channels::None,
    };
    Requirements {
        first: first.permission(),
        rest: rest.permission(),
        // The command inside a `WITH` is checked separately.
        keys: spec.has_keys() && first.is_key() && spec.name != "with",
        varies: first.varies(),
        channels,
    }
}

/// Checks whether `user` may run this request. O(keys x patterns) unless the user has access to all keys.
///
/// # Errors
/// The reason for the denial.
#[inline]
pub fn permits(user: &User, spec: &Spec, args: Args<'_>) -> Result<(), Denied> {
    let required = REQUIREMENTS[usize::from(spec.id) % IDS_MAX];
    let mut denied = Denied {
        reason: Reason::Command,
        at: 0,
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
) -> Result<(), Denied> {
    if !selector.may_run(spec.id, args.at(1)) && !spec.flags.has(Flags::NO_AUTH) {
        let reason = Reason::Command;
        return Err(Denied { reason, at: 0 });
    }
    if required.keys && !selector.has_all_keys() {
        if spec.is_single_key() && !required.varies && args.len() > 1 {
            if !selector.may_touch(args.get(1), required.first) {
                let reason = Reason::Key;
                return Err(Denied { reason, at: 1 });
            }
        } else {
            check_keys(selector, spec, required, args)?;
        }
    }
    match required.channels {
        Channels::None => Ok(()),
        channels => check_channels(selector, channels, args),
    }
}

fn check_keys(
    selector: &Selector,
    spec: &Spec,
    required: Requirements,
    args: Args<'_>,
) -> Result<(), Denied> {
    let (mut permission, rest) = match required.varies {
        false => (required.first, required.rest),
        true => {
            let (first, rest) = Access::of_request(spec, args);
            (first.permission(), rest.permission())
        }
    };
    let mut denied = None;
    let scope = spec.each_key(args, |at| {
        if denied.is_none() && !selector.may_touch(args.get(at), permission) {
            denied = Some(at);
        }
        permission = rest;
    });
    if let Some(at) = denied {
        let reason = Reason::Key;
        return Err(Denied { reason, at });
    }
    if scope > KeyScope::Named && !selector.may_touch_all(Permission::READ) {
        let is_pattern = |at: usize| args.at(at).is_some_and(|one| one.contains(&b'*'));
        let by = (2..args.len()).find(|at| args.is(*at, "by") && is_pattern(at + 1));
        return Err(match by {
            Some(at) => Denied {
                reason: Reason::SortBy,
                at: at + 1,
            },
            None => Denied {
                reason: Reason::SortGet,
                at: (2..args.len()).find(|at| is_pattern(*at)).unwrap_or(0),
            },
        });
    }
    Ok(())
}

fn check_channels(selector: &Selector, channels: Channels, args: Args<'_>) -> Result<(), Denied> {
    let count = if channels == Channels::One {
        1
    } else {
        usize::MAX
    };
    let is_pattern = channels == Channels::Patterns;
    let mut named = args.iter_from(1).take(count);
    let denied = named.position(|name| !selector.may_use_channel(name, is_pattern));
    match denied {
        Some(index) => Err(Denied {
            reason: Reason::Channel,
            at: index + 1,
        }),
        None => Ok(()),
    }
}

impl Reason {
    /// The reason as `ACL LOG` shows it.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Command => "command",
            Reason::Key | Reason::SortBy | Reason::SortGet => "key",
            Reason::Channel => "channel",
        }
    }
}

impl Denied {
    /// The denied command name, key or channel.
    pub fn object<'a>(&self, spec: &'static Spec, args: Args<'a>) -> &'a [u8] {
        match self.reason {
            Reason::Command => spec.name.as_bytes(),
            _ => args.at(self.at).unwrap_or_default(),
        }
    }

    /// The error reply for a client.
    pub fn error(&self, user: &User, spec: &Spec) -> Error {
        let code = match self.reason {
            Reason::SortBy | Reason::SortGet => "ERR",
            _ => "NOPERM",
        };
        Error::new(format!("{code} {}", self.text(user, spec)))
    }

    /// The error raised in a script.
    pub fn error_in_script(&self, user: &User, spec: &Spec) -> Error {
        let text = self.text(user, spec);
        Error::new(format!("ERR ACL failure in script: {text}"))
    }

    fn text(&self, user: &User, spec: &Spec) -> String {
        match self.reason {
            Reason::Command => {
                let user = String::from_utf8_lossy(user.name());
                let name = spec.name;
                format!("User {user} has no permissions to run the '{name}' command")
            }
            Reason::Key => "No permissions to access a key".into(),
            Reason::Channel => "No permissions to access a channel".into(),
            Reason::SortBy => {
                "BY option of SORT denied due to insufficient ACL permissions.".into()
            }
            Reason::SortGet => {
                "GET option of SORT denied due to insufficient ACL permissions.".into()
            }
        }
    }

    /// The message including the denied key or channel, for `ACL DRYRUN`.
    pub fn detail(&self, user: &User, spec: &'static Spec, args: Args<'_>) -> String {
        let kind = match self.reason {
            Reason::Key => "key",
            Reason::Channel => "channel",
            _ => return self.text(user, spec),
        };
        let user = String::from_utf8_lossy(user.name());
        let object = String::from_utf8_lossy(self.object(spec, args));
        format!("User {user} has no permissions to access the '{object}' {kind}")
    }

    /// The reply for a queued command whose permission was revoked before `EXEC`.
    pub fn error_in_exec(&self) -> Error {
        let reason = match self.reason {
            Reason::Command => "no permission to execute the command or subcommand",
            Reason::Key | Reason::SortBy | Reason::SortGet => {
                "no permission to touch the specified keys"
            }
            Reason::Channel => "no permission to access one of the channels used as arguments",
        };
        Error::new(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
             EXEC call. This command is no longer allowed for the following reason: {reason}"
        ))
    }
}
