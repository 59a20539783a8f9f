//! Replies of the read-only `ACL` subcommands.

use crate::base::config::words;
use crate::base::metrics::AclLogEntry;
use crate::data::acl::{Selector, User, Users};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::permission::check_permission;
use super::resolve::resolve;
use super::spec::Category;
use super::table::by_name;
use super::user_names::commands_in_category;

/// The default and maximum length, in bits, of an `ACL GENPASS` password.
const PASSWORD_BITS_DEFAULT: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;

/// A user's line in an ACL file.
pub fn acl_file_line(user: &User) -> Vec<u8> {
    [b"user ", user.name(), b" ", &user.rules()[..]].concat()
}

/// The arguments of a user's `user` line in a configuration file.
pub fn config_file_line(user: &User) -> String {
    let rules = user.rules();
    let all = std::iter::once(user.name()).chain(rules.split(|byte| *byte == b' '));
    all.map(words::quote).collect::<Vec<_>>().join(" ")
}

/// `ACL LIST`
pub fn list(users: &Users) -> Reply<'static> {
    Reply::bulks(users.iter().map(|user| acl_file_line(user)))
}

/// `ACL USERS`
pub fn names(users: &Users) -> Reply<'static> {
    Reply::bulks(users.iter().map(|user| user.name().to_vec()))
}

/// `ACL GETUSER name`
pub fn getuser(users: &Users, name: &[u8]) -> Reply<'static> {
    let Some(user) = users.get(name) else {
        return Reply::Null;
    };
    let flags = user.flags().into_iter().map(Reply::bulk_owned);
    let passwords = user.passwords().iter().map(ToString::to_string);
    let mut map = vec![
        Reply::bulk(b"flags"),
        Reply::Set(flags.collect()),
        Reply::bulk(b"passwords"),
        Reply::bulks(passwords),
    ];
    let mut selectors = user.selectors().iter();
    map.extend(selectors.next().into_iter().flat_map(selector_fields));
    let others = selectors.map(|entry| Reply::Map(selector_fields(entry).into()));
    map.extend([Reply::bulk(b"selectors"), Reply::Array(others.collect())]);
    Reply::Map(map)
}

fn selector_fields(selector: &Selector) -> [Reply<'static>; 6] {
    [
        Reply::bulk(b"commands"),
        Reply::bulk_owned(selector.command_rules()),
        Reply::bulk(b"keys"),
        Reply::bulk_owned(selector.key_rules()),
        Reply::bulk(b"channels"),
        Reply::bulk_owned(selector.channel_rules()),
    ]
}

/// `ACL CAT [category]`
///
/// # Errors
/// There is no such category.
pub fn categories(args: Args<'_>) -> Result<Reply<'static>, Error> {
    let Some(name) = args.try_get(2) else {
        let names = Category::NAMES.iter().map(|name| &name[1..]);
        return Ok(Reply::bulks(names));
    };
    let name = String::from_utf8_lossy(name);
    match commands_in_category(&name) {
        Some(commands) => Ok(Reply::bulks(commands.map(|spec| spec.name))),
        None => {
            let truncated: String = name.chars().take(128).collect();
            Err(Error::new(format!("ERR Unknown category '{truncated}'")))
        }
    }
}

/// `ACL GENPASS [bits]`
///
/// # Errors
/// The number of bits is out of range.
pub fn genpass(args: Args<'_>) -> Result<Reply<'static>, Error> {
    let bits = match args.try_get(2) {
        None => PASSWORD_BITS_DEFAULT,
        Some(bits) => parse_int(bits).ok_or(Error::NOT_INTEGER)?,
    };
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(Error::new(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive \
             number up to {PASSWORD_BITS_MAX}"
        )));
    }
    let digits = (bits as usize).div_ceil(4);
    let random: Vec<u8> = (0..digits.div_ceil(2)).map(|_| rand::random()).collect();
    let mut text: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
    text.truncate(digits);
    Ok(Reply::bulk_owned(text))
}

/// `ACL LOG`
pub fn acl_log(entries: Vec<AclLogEntry>, now_ms: u64) -> Reply<'static> {
    let entries = entries.into_iter().map(|entry| {
        let age_s = now_ms.saturating_sub(entry.last_ms) as f64 / 1000.0;
        let fields = [
            ("count", Reply::Int(entry.count as i64)),
            ("reason", Reply::bulk_owned(entry.reason)),
            ("context", Reply::bulk_owned(entry.context)),
            ("object", Reply::bulk_owned(entry.object)),
            ("username", Reply::bulk_owned(entry.user)),
            ("age-seconds", Reply::Double(age_s)),
            ("client-info", Reply::bulk_owned(entry.client)),
            ("entry-id", Reply::Int(entry.id as i64)),
            ("timestamp-created", Reply::Int(entry.first_ms as i64)),
            ("timestamp-last-updated", Reply::Int(entry.last_ms as i64)),
        ];
        let fields = fields.into_iter();
        Reply::Map(
            fields
                .flat_map(|(name, value)| [Reply::bulk(name.as_bytes()), value])
                .collect(),
        )
    });
    Reply::Array(entries.collect())
}

/// `ACL DRYRUN name command arg ..`
///
/// # Errors
/// An unknown user or command, or wrong arity.
pub fn dry_run(users: &Users, args: Args<'_>) -> Result<Reply<'static>, Error> {
    let text = |index: usize| String::from_utf8_lossy(args.get(index)).into_owned();
    let Some(user) = users.get(args.get(2)) else {
        return Err(Error::new(format!("ERR User '{}' not found", text(2))));
    };
    let request = args.skip(3);
    let spec = resolve(request).map_err(|error| match by_name(request.get(0)) {
        Some(_) if error.0.starts_with("ERR wrong number") => error,
        _ => Error::new(format!("ERR Command '{}' not found", text(3))),
    })?;
    Ok(match check_permission(user, spec, request) {
        Ok(()) => Reply::Ok,
        Err(denied) => Reply::bulk_owned(denied.detailed_message(user, spec, request)),
    })
}
