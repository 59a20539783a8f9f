//! Custom commands, registered by an embedding application.
//!
//! They join the command table with process-local ids. In the log, one of two placeholder commands carries
//! each ([`write()`]), with its name as the first argument: nodes agree on names, not ids. Like scripts, they
//! run on every replica when their entry is applied.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::LazyLock;

use crate::acl::IDS_MAX;
use crate::catalog::version;
use crate::lua::Server;
use crate::resp::{Args, Error, Protocol, Reply};
use crate::sync::Mutex;
use crate::value::{Custom, CustomType};

use super::context::{Context, Rng};
use super::families::keys::{RESTORE_IDS, write_restore};
use super::mutation;
use super::script_calls::{AllowedKeys, RunNested, ScriptCalls};
use super::spec::{Flags, Group, KeyScope, Keys, Outcome, Route, Spec};
use super::table::{self, FAMILIES};

/// Stand in the log for a command that writes, and for one that reads.
const WRITE_ID: u16 = 760;
const READ_ID: u16 = 761;

/// The first number of a registered command.
pub(super) const FIRST_ID: u16 = 800;

/// How many there may be: users' rights know no higher numbers.
const COUNT_MAX: usize = IDS_MAX - FIRST_ID as usize;

/// What a command is given to work with.
pub trait Replica {
    /// Runs a command at this place of the log; its own error comes as [`Reply::Error`].
    fn call(&mut self, args: Args<'_>) -> Reply<'static>;

    /// Shows the application's value under a key; `None` where the key is absent.
    ///
    /// # Errors
    /// The key holds something else, or may not be touched.
    fn look(&mut self, key: &[u8], visit: &mut dyn FnMut(Option<&Custom>)) -> Result<(), Error>;

    /// Changes the application's value under a key, which `create` makes where the key is absent.
    ///
    /// # Errors
    /// The key holds something else, or a value of another type; or it may not be changed.
    fn change(
        &mut self,
        key: &[u8],
        custom_type: &'static CustomType,
        create: &dyn Fn() -> Custom,
        change: &mut dyn FnMut(&mut Custom),
    ) -> Result<(), Error>;

    /// The time of the entry, in ms since 1970: the same on every replica.
    fn now_ms(&self) -> u64;

    /// The next random number, the same on every replica.
    fn random(&mut self) -> u64;
}

/// What a command does with its arguments, the name first. The same on every replica: a function of these,
/// and of what it asks the replica.
pub type Function = Box<dyn Fn(&mut dyn Replica, Args<'_>) -> Outcome<'static> + Send + Sync>;

struct Registered {
    spec: &'static Spec,
    function: Function,
}

/// What was registered so far; `None` once the table stands.
static REGISTERED: Mutex<Option<Vec<(Spec, Function)>>> = Mutex::new(Some(Vec::new()));

/// By name.
static ALL: LazyLock<Vec<Registered>> = LazyLock::new(|| {
    let mut registered = REGISTERED.lock();
    let mut all = registered.take().unwrap_or_default();
    all.sort_by_key(|(spec, _)| spec.name);
    let numbered = (FIRST_ID..).zip(all);
    let custom = numbered.map(|(id, (spec, function))| Registered {
        spec: Box::leak(Box::new(Spec { id, ..spec })),
        function,
    });
    custom.collect()
});

/// The registered commands. From here on, no more are taken.
pub(super) fn specs() -> impl Iterator<Item = &'static Spec> {
    ALL.iter().map(|custom| custom.spec)
}

/// Puts a command into the table of this process; its number is given to it.
///
/// # Errors
/// When the table is in use already, is full, or has the name.
pub fn register(spec: Spec, function: Function) -> Result<(), String> {
    let mut registered = REGISTERED.lock();
    let Some(all) = &mut *registered else {
        let text = "is registered too late: register it before the process starts its first node";
        return Err(format!("the command '{}' {text}", spec.name));
    };
    if all.iter().any(|(other, _)| other.name == spec.name) {
        return Err(format!("duplicate command '{}'", spec.name));
    }
    if all.len() == COUNT_MAX {
        return Err(format!(
            "an application can register at most {COUNT_MAX} commands"
        ));
    }
    all.push((spec, function));
    Ok(())
}

/// Whether an application may not give this name, in lower case, to a command. Names that came after
/// cluster version 1 stay free, so that no application breaks: its command hides the built-in one.
pub fn is_reserved(name: &str) -> bool {
    let mut built_in = FAMILIES.iter().flat_map(|family| family.iter());
    built_in.any(|spec| spec.name == name && spec.version == version::FIRST)
        || matches!(name, "failover" | "migrate")
}

fn by_name(name: &[u8]) -> Option<&'static Registered> {
    let at = ALL.binary_search_by(|custom| custom.spec.name.as_bytes().cmp(name));
    at.ok().map(|at| &ALL[at])
}

/// Appends a command of the application, as [`mutation::write`] does one of ours.
#[cold]
fn write_custom(out: &mut Vec<u8>, spec: &Spec, slot: u16, db: u8, args: Args<'_>) {
    let name = std::iter::once(spec.name.as_bytes());
    let named: Vec<&[u8]> = name.chain(args.iter_from(1)).collect();
    let id = if spec.writes() { WRITE_ID } else { READ_ID };
    mutation::write_slices(out, id, slot, db, &named);
}

/// Appends a command of a client, whichever kind it is: see [`mutation::write`].
#[inline]
pub fn write(out: &mut Vec<u8>, id: u16, slot: u16, db: u8, args: Args<'_>) {
    match id.checked_sub(FIRST_ID) {
        None if RESTORE_IDS.contains(&id) => write_restore(out, id, slot, db, args),
        None => mutation::write(out, id, slot, db, args),
        Some(at) => write_custom(out, ALL[usize::from(at)].spec, slot, db, args),
    }
}

/// The command itself with its arguments, where one from the log stands for it.
#[inline]
pub fn resolve_placeholder<'s, 'a>(spec: &'s Spec, args: Args<'a>) -> (&'s Spec, Args<'a>) {
    match spec.id {
        WRITE_ID | READ_ID => match by_name(args.get(1)) {
            Some(custom) => (custom.spec, args.skip(1)),
            None => (spec, args),
        },
        _ => (spec, args),
    }
}

/// The name of the command that stands at the start of `bytes`, where this process does not have it.
pub fn unregistered_name(spec: &Spec, bytes: &[u8]) -> Option<String> {
    let name = mutation::first_argument(bytes).filter(|_| matches!(spec.id, WRITE_ID | READ_ID))?;
    by_name(name)
        .is_none()
        .then(|| String::from_utf8_lossy(name).into_owned())
}

/// Which keys it may touch besides those that it names: any, where it names none.
pub(super) fn key_scope(spec: &Spec, args: Args<'_>) -> Option<KeyScope> {
    let (custom, _) = resolve_placeholder(spec, args);
    (custom.id >= FIRST_ID).then_some(match custom.keys {
        Keys::None => KeyScope::All,
        _ => KeyScope::Named,
    })
}

/// Runs a command of the application. `None` where it is none.
pub(super) fn run(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    inner: &mut dyn RunNested,
) -> Option<Outcome<'static>> {
    let (spec, args) = resolve_placeholder(spec, args);
    let custom = ALL.get(usize::from(spec.id.checked_sub(FIRST_ID)?))?;
    let mut keys = Vec::new();
    spec.each_key(args, |at| keys.push(args.get(at)));
    let allowed = match spec.keys {
        Keys::None if context.catalog.is_partitioned() => AllowedKeys::Slots(Vec::new()),
        Keys::None => AllowedKeys::All(&[]),
        _ => AllowedKeys::Named(context.db as u8, &keys),
    };
    let (now_ms, rng) = (context.now_ms, Rng::new(context.rng.number()));
    let mut running = Invocation {
        calls: ScriptCalls::new(context, inner, args, allowed, !spec.writes(), false),
        command: (spec, args),
        now_ms,
        rng,
        in_engine: Cell::new(false),
    };
    let result = catch_unwind(AssertUnwindSafe(|| (custom.function)(&mut running, args)));
    Some(match result {
        Ok(outcome) => outcome,
        // The engine's own, in the midst of a change: the node stops, as always.
        Err(panic) if running.in_engine.get() => resume_unwind(panic),
        // What the application has changed so far was changed by whole commands, on every replica.
        Err(_) => Err(Error::new(format!(
            "ERR the command '{}' panicked: see the node's messages",
            spec.name
        ))),
    })
}

struct Invocation<'s, 'c> {
    calls: ScriptCalls<'s, 'c>,
    command: (&'s Spec, Args<'s>),
    now_ms: u64,
    rng: Rng,
    /// The engine is at work, and not the application.
    in_engine: Cell<bool>,
}

impl Replica for Invocation<'_, '_> {
    fn call(&mut self, args: Args<'_>) -> Reply<'static> {
        // One that called itself would end every node, and again at each start.
        let named = args.at(0).and_then(table::by_name);
        if named.is_some_and(|spec| spec.id >= FIRST_ID) {
            let text = "ERR a command of the application cannot call another one";
            return Reply::Error(Error::fixed(text));
        }
        self.in_engine.set(true);
        let reply = self.calls.call(args, Protocol::Resp3);
        self.in_engine.set(false);
        reply
    }

    fn look(&mut self, key: &[u8], visit: &mut dyn FnMut(Option<&Custom>)) -> Result<(), Error> {
        let in_engine = &self.in_engine;
        in_engine.set(true);
        let result = self.calls.at_key(self.command, key, false, |context| {
            let custom = context.read::<Custom>(key)?;
            in_engine.set(false);
            visit(custom);
            in_engine.set(true);
            Ok(())
        });
        in_engine.set(false);
        result?
    }

    fn change(
        &mut self,
        key: &[u8],
        custom_type: &'static CustomType,
        create: &dyn Fn() -> Custom,
        change: &mut dyn FnMut(&mut Custom),
    ) -> Result<(), Error> {
        let in_engine = &self.in_engine;
        in_engine.set(true);
        let changed = self.calls.at_key(self.command, key, true, |context| {
            let is_other = |custom: &Custom| custom.name() != custom_type.name;
            let found = context.peek::<Custom>(key)?;
            if found.is_some_and(is_other) {
                return Err(Error::WRONG_TYPE);
            }
            // Before anything is touched: it is the application's.
            in_engine.set(false);
            let created = found.is_none().then(create);
            in_engine.set(true);
            let mut custom = context.change_or_create(key, || created.unwrap_or_else(create))?;
            in_engine.set(false);
            change(&mut custom);
            in_engine.set(true);
            Ok(())
        });
        in_engine.set(false);
        changed?
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn random(&mut self) -> u64 {
        self.rng.number()
    }
}

fn keys(args: Args<'_>, found: &mut Vec<usize>) -> KeyScope {
    if let Some(custom) = by_name(args.get(1)) {
        custom.spec.each_key(args.skip(1), |at| found.push(at + 1));
    }
    KeyScope::Named
}

const fn placeholder(id: u16, name: &'static str, flags: Flags) -> Spec {
    Spec {
        keys: Keys::Custom(keys),
        summary: "Stands in the log for a command of the application. Internal.",
        ..Spec::on_key(Group::Scripting, id, name, -2, flags)
    }
}

pub(super) const SPECS: &[Spec] = &[
    placeholder(WRITE_ID, "__own", Flags::WRITE),
    placeholder(READ_ID, "__own_ro", Flags::READONLY),
];

/// A command of an application: `arity`, `keys` and the rest as Redis counts them.
pub fn spec(
    name: &'static str,
    arity: i32,
    flags: Flags,
    keys: Keys,
    summary: &'static str,
) -> Spec {
    Spec {
        keys,
        summary,
        complexity: "As the application says.",
        route: match flags.has(Flags::WRITE) {
            true => Route::Write,
            false => Route::Read,
        },
        ..Spec::on_key(Group::Scripting, 0, name, arity, flags)
    }
}
