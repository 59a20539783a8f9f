//! What a script may call, and which keys it may touch.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::acl::{Permission, User};
use crate::catalog::{Catalog, Undeclared};
use crate::keyspace::Database;
use crate::limits::DATABASES;
use crate::lua::Server;
use crate::resp::{Args, Error, Protocol, Reply, parse_int};
use crate::slot::slot_of;

use super::context::Context;
use super::eventual::refused_by_eventual;
use super::following::READ_ONLY;
use super::introspect::command_at;
use super::permission::{Denied, permits};
use super::resolve::resolve;
use super::spec::{Flags, Reach, Route, Spec};
use super::transaction::each_place;

/// What a script has at hand besides its context.
pub(super) trait Inner {
    /// Runs a command inside the one that has the context.
    fn run(
        &mut self,
        context: &mut Context<'_>,
        spec: &'static Spec,
        db: u8,
        args: Args<'_>,
    ) -> Reply<'static>;

    /// Tells what the outer command has changed by itself.
    fn changed(&mut self, context: &mut Context<'_>, spec: &Spec, args: Args<'_>);

    /// Hears what its user may not do.
    fn denied(&mut self, user: &User, denied: Denied, spec: &'static Spec, args: Args<'_>);
}

/// Which keys a script may touch.
pub(super) enum Allowed<'a> {
    All,
    /// Those of these slots, and no command on more.
    Slots(Vec<u16>),
    /// These, in this database.
    Named(u8, &'a [&'a [u8]]),
}

impl<'a> Allowed<'a> {
    /// What the catalog says of a script that names `keys`, and what is at hand for it.
    pub fn of(catalog: &Catalog, context: &Context<'_>, keys: &'a [&'a [u8]]) -> Allowed<'a> {
        // A read that was sent to one shard has no other at hand, whatever has become of the setting.
        let is_alone = context.others.is_empty() && context.shards > 1;
        if catalog.is_eventual(context.db) {
            return Allowed::Named(context.db as u8, keys);
        }
        match catalog.undeclared_keys() {
            Undeclared::All if !is_alone => Allowed::All,
            Undeclared::Slot => Allowed::Slots(keys.iter().map(|key| slot_of(key)).collect()),
            _ => Allowed::Named(context.db as u8, keys),
        }
    }

    fn has(&self, db: u8, key: &[u8]) -> bool {
        match self {
            Allowed::All => true,
            Allowed::Slots(slots) => slots.contains(&slot_of(key)),
            Allowed::Named(of, keys) => *of == db && keys.contains(&key),
        }
    }

    /// Whether a command may run that touches keys besides those it names.
    fn has_reach(&self, reach: Reach) -> bool {
        match self {
            Allowed::All => true,
            Allowed::Slots(_) => reach <= Reach::Slot,
            Allowed::Named(..) => reach == Reach::Named,
        }
    }
}

/// The server as a script sees it.
pub(super) struct Calls<'s, 'c> {
    context: &'s mut Context<'c>,
    inner: &'s mut dyn Inner,
    allowed: Allowed<'s>,
    no_writes: bool,
    /// It may call what takes memory though that is full.
    may_grow: bool,
    /// The database that the script has selected; its connection's stays.
    db: u8,
    /// See [`Server::work`].
    work: u64,
}

impl<'s, 'c> Calls<'s, 'c> {
    pub fn new(
        context: &'s mut Context<'c>,
        inner: &'s mut dyn Inner,
        allowed: Allowed<'s>,
        no_writes: bool,
        allows_full_memory: bool,
    ) -> Calls<'s, 'c> {
        Calls {
            db: context.db as u8,
            may_grow: allows_full_memory || !context.is_memory_full,
            context,
            inner,
            allowed,
            no_writes,
            work: 0,
        }
    }

    fn run(&mut self, args: Args<'_>) -> Result<Reply<'static>, Error> {
        let spec = find(args)?;
        if spec.flags.has(Flags::NOSCRIPT) {
            return Err(NOT_ALLOWED);
        }
        if let Some(user) = self.context.user.clone()
            && let Err(denied) = permits(&user, spec, args)
        {
            self.inner.denied(&user, denied, spec, args);
            return Err(denied.error_in_script(&user, spec));
        }
        if self.no_writes && spec.flags.has(Flags::WRITE) {
            return Err(NO_WRITES);
        }
        let is_eventual = self.context.catalog.is_eventual(self.db.into());
        if spec.writes()
            && !is_eventual
            && self.context.latest_catalog().follows()
            && !self.context.is_from_source()
        {
            return Err(READ_ONLY);
        }
        if spec.route == Route::Session {
            return self.answer(spec, args);
        }
        if is_eventual && let Some(error) = refused_by_eventual(spec, args) {
            return Err(error);
        }
        if !self.may_grow && spec.flags.has(Flags::DENYOOM) {
            return Err(Error::OUT_OF_MEMORY);
        }
        // One that has begun to write is not stopped halfway.
        self.may_grow |= spec.flags.has(Flags::WRITE);
        if !matches!(self.allowed, Allowed::All) {
            self.look_at_keys(spec, args)?;
        }
        if !spec.flags.has(Flags::FAST) {
            self.work = self.elements_looked_at(spec, args);
        }
        Ok(self.inner.run(self.context, spec, self.db, args))
    }

    /// Runs `act` where a key lies that the outer command, `spec`, looks at or changes by itself.
    ///
    /// # Errors
    /// It may not touch the key, or not change it.
    pub fn at_key<R>(
        &mut self,
        (spec, args): (&Spec, Args<'_>),
        key: &[u8],
        writes: bool,
        act: impl FnOnce(&mut Context<'_>) -> R,
    ) -> Result<R, Error> {
        // Who changes a state sees it.
        let may_touch = |user: &User| {
            let mut selectors = user.selectors().iter();
            selectors.any(|one| {
                one.may_run(spec.id, args.at(1))
                    && one.may_touch(key, Permission::READ)
                    && (!writes || one.may_touch(key, Permission::WRITE))
            })
        };
        if !self.context.user.as_deref().is_none_or(may_touch) {
            return Err(Error::fixed(
                "NOPERM No permissions to access a key that the command uses",
            ));
        }
        if writes {
            self.may_write()?;
            if !self.may_grow {
                return Err(Error::OUT_OF_MEMORY);
            }
        }
        if !self.allowed.has(self.db, key) {
            let shown = String::from_utf8_lossy(key);
            return Err(not_declared(&format!("the key '{shown}'")));
        }
        let db = usize::from(self.db);
        // Whatever the application does, every keyspace is in its place again behind it.
        let ran = self.context.at(key, |context| {
            let selected = std::mem::replace(&mut context.db, db);
            let ran = catch_unwind(AssertUnwindSafe(|| act(context)));
            context.db = selected;
            ran
        });
        self.inner.changed(self.context, spec, args);
        ran.or_else(|panic| resume_unwind(panic))
    }

    /// # Errors
    /// Nothing may be written here.
    fn may_write(&self) -> Result<(), Error> {
        if self.no_writes {
            return Err(NO_WRITES);
        }
        match self.context.latest_catalog().follows() {
            true => Err(READ_ONLY),
            false => Ok(()),
        }
    }

    /// Elements that a command goes through, where its reply may be short all the same.
    fn elements_looked_at(&self, spec: &Spec, args: Args<'_>) -> u64 {
        let context = &*self.context;
        let databases = || {
            let shards = std::iter::once(&*context.keyspace).chain(&*context.others);
            shards.filter_map(|shard| shard.databases().nth(self.db.into()))
        };
        let keys = || databases().map(Database::len).sum::<usize>();
        let elements = match spec.name {
            "keys" => keys(),
            "scan" => {
                let count = (2..args.len()).find(|at| args.is(*at, "count"));
                let count = count.and_then(|at| parse_int(args.at(at + 1)?));
                keys().min(count.unwrap_or(0) as usize)
            }
            name if GO_THROUGH_ALL.contains(&name) => {
                let mut elements = 0;
                spec.each_key(args, |at| {
                    let key = args.get(at);
                    let found = databases().find_map(|one| one.peek(key, context.now_ms));
                    elements += found.map_or(0, |entry| entry.value().elements());
                });
                elements
            }
            _ => 0,
        };
        // Some 50 ns for each.
        elements as u64 * 10
    }

    /// # Errors
    /// Where a command would touch a key that the script may not.
    fn look_at_keys(&self, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
        let mut undeclared = None;
        let catalog = self.context.latest_catalog();
        let reach = each_place(catalog, spec, self.db, args, &mut |db, key| {
            if !self.allowed.has(db, key) {
                undeclared.get_or_insert_with(|| String::from_utf8_lossy(key).into_owned());
            }
        });
        let what = match undeclared {
            Some(key) => format!("the key '{key}'"),
            None if !self.allowed.has_reach(reach) => "keys".to_string(),
            None => return Ok(()),
        };
        Err(not_declared(&what))
    }

    /// The commands that are not on keys, as far as every replica answers alike.
    fn answer(&mut self, spec: &Spec, args: Args<'_>) -> Result<Reply<'static>, Error> {
        Ok(match spec.name {
            "ping" if args.len() > 2 => return Err(WRONG_ARITY),
            "ping" => match args.at(1) {
                Some(text) => Reply::bulk_owned(text),
                None => Reply::Simple("PONG"),
            },
            "echo" => Reply::bulk_owned(args.get(1)),
            "select" => {
                let db = parse_int(args.get(1)).ok_or(Error::NOT_INTEGER)?;
                if !(0..DATABASES as i64).contains(&db) {
                    return Err(Error::fixed("ERR DB index is out of range"));
                }
                self.context.refuse_other_kind(db as usize)?;
                self.db = db as u8;
                Reply::Ok
            }
            "time" => {
                let now_ms = self.context.now_ms;
                let parts = [now_ms / 1000, now_ms % 1000 * 1000];
                Reply::bulks(parts.map(|part| part.to_string()))
            }
            name if name.starts_with("command") => {
                command_at(args, self.context.catalog.version())?
            }
            _ => return Err(NOT_ALLOWED),
        })
    }
}

/// Commands that take as long as their keys' values are, and may answer with a number. What removes
/// elements is none: it cannot go on for long.
const GO_THROUGH_ALL: [&str; 25] = [
    "bitcount",
    "bitop",
    "bitpos",
    "copy",
    "dump",
    "lcs",
    "linsert",
    "lpos",
    "lrem",
    "sdiff",
    "sdiffstore",
    "sinter",
    "sintercard",
    "sinterstore",
    "sort",
    "sort_ro",
    "sunion",
    "sunionstore",
    "zdiff",
    "zdiffstore",
    "zinter",
    "zintercard",
    "zinterstore",
    "zunion",
    "zunionstore",
];

fn not_declared(what: &str) -> Error {
    Error::new(format!(
        "ERR Script attempted to access {what} that it does not declare: name them behind numkeys, or set \
         script-undeclared-keys to yes"
    ))
}

const NO_WRITES: Error = Error::fixed("ERR Write commands are not allowed from read-only scripts.");
const NOT_ALLOWED: Error = Error::fixed("ERR This Redis command is not allowed from script");
const WRONG_ARITY: Error =
    Error::fixed("ERR Wrong number of args calling Redis command from script");

/// The command that a script names.
fn find(args: Args<'_>) -> Result<&'static Spec, Error> {
    resolve(args).map_err(|error| match error.0.starts_with("ERR wrong number") {
        true => WRONG_ARITY,
        false => Error::fixed("ERR Unknown Redis command called from script"),
    })
}

impl Server for Calls<'_, '_> {
    fn call(&mut self, args: Args<'_>, protocol: Protocol) -> Reply<'static> {
        let before = self.context.resp3;
        self.context.resp3 = protocol == Protocol::Resp3;
        let reply = self.run(args).unwrap_or_else(Reply::Error);
        self.context.resp3 = before;
        reply
    }

    fn work(&mut self) -> u64 {
        std::mem::take(&mut self.work)
    }

    fn may_call(&mut self, args: Args<'_>) -> Result<bool, Error> {
        let spec = find(args)?;
        let user = self.context.user.as_deref();
        Ok(user.is_none_or(|user| permits(user, spec, args).is_ok()))
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        let text = String::from_utf8_lossy(text);
        match level {
            0 => tracing::debug!("a script says: {text}"),
            1 => tracing::debug!("a script says: {text}"),
            2 => tracing::info!("a script says: {text}"),
            _ => tracing::warn!("a script says: {text}"),
        }
    }
}
