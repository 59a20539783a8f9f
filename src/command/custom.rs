//! Custom commands, registered by an embedding application.
//!
//! Custom commands get process-local ids in the command table. Nodes agree only on their names, so a custom command is
//! stored in the Raft log as one of two placeholder commands, one for writes and one for reads ([`encode_command`]),
//! with its name as the first argument. Like scripts, custom commands run on every replica when their log entry is
//! applied.
//!
//! Invariants
//! - A command that declares keys can touch only those that its request has, which may be none. Any other command may
//!   touch any key, so it runs on all keyspaces (`key_scope`).
//! - A command's shards follow from its definition, never from the slot in its log header.
//! - A command or type that some member lacks has no effect on any replica (`catalog/application.rs`).

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::LazyLock;

use crate::base::error::Fatal;
use crate::base::sync::Mutex;
use crate::catalog::{Catalog, Registrations, version};
use crate::command::lua::Server;
use crate::data::acl::COMMAND_IDS_MAX;
use crate::data::value::{Custom, CustomType};
use crate::net::resp::{Args, Error, Protocol, Reply, Span};

use super::context::{Context, Rng};
use super::families::keys::{RESTORE_IDS, write_restore_mutation};
use super::mutation::{self, MutationHeader};
use super::once::ONCE_ID;
use super::script_calls::{AllowedKeys, RunNested, ScriptCallHandler};
use super::spec::{Flags, Group, KeyScope, Keys, Outcome, Route, Spec};
use super::table::{self, FAMILIES, SCRIPT_CALL_IDS};
use super::transaction::{carries_transaction, transaction_args};

/// Ids of the placeholders that carry a custom write and a custom read in the log.
const WRITE_PLACEHOLDER_ID: u16 = 760;
const READ_PLACEHOLDER_ID: u16 = 761;

/// The id of the first custom command.
const FIRST_ID: u16 = 896;

/// The maximum number of custom commands, since ACL permissions cover only ids below `COMMAND_IDS_MAX`.
const CUSTOM_COMMANDS_MAX: usize = COMMAND_IDS_MAX - FIRST_ID as usize;

/// The interface through which a custom command reads and writes data.
pub trait CommandContext {
    /// Runs a built-in command as part of this one, like `redis.call` in a script. A failure is returned as
    /// [`Reply::Error`].
    fn call(&mut self, args: Args<'_>) -> Reply<'static>;

    /// Calls `visit` with the custom value at `key`, or with `None` if the key is missing.
    ///
    /// # Errors
    /// The key holds a built-in type, or the command may not access it.
    fn read_value(
        &mut self,
        key: &[u8],
        visit: &mut dyn FnMut(Option<&Custom>),
    ) -> Result<(), Error>;

    /// Changes the custom value at `key`. A missing key is created with `create`.
    ///
    /// # Errors
    /// The key holds another type, the command may not change it, or a member has not registered the type.
    fn update_value(
        &mut self,
        key: &[u8],
        custom_type: &'static CustomType,
        create: &dyn Fn() -> Custom,
        change: &mut dyn FnMut(&mut Custom),
    ) -> Result<(), Error>;

    /// The timestamp of the command's log entry, in Unix ms. It is the same on every replica.
    fn now_ms(&self) -> u64;

    /// The next random number, the same on every replica.
    fn random(&mut self) -> u64;
}

/// A custom command's handler; word 0 is the name. It must be deterministic: a function of the arguments and of the
/// results from [`CommandContext`].
pub type CustomHandler =
    Box<dyn Fn(&mut dyn CommandContext, &[&[u8]]) -> Outcome<'static> + Send + Sync>;

struct CustomCommand {
    spec: &'static Spec,
    callback: CustomHandler,
}

/// The commands registered so far; `None` once the command table is built.
static REGISTRATIONS: Mutex<Option<Vec<(Spec, CustomHandler)>>> = Mutex::new(Some(Vec::new()));

/// The custom commands, sorted by name.
static COMMANDS: LazyLock<Vec<CustomCommand>> = LazyLock::new(|| {
    let mut registered = REGISTRATIONS.lock();
    let mut all = registered.take().unwrap_or_default();
    #[cfg(test)]
    all.extend(super::golden::custom_commands::definitions());
    all.sort_by_key(|(spec, _)| spec.name);
    let numbered = (FIRST_ID..).zip(all);
    let custom = numbered.map(|(id, (spec, callback))| CustomCommand {
        spec: Box::leak(Box::new(Spec { id, ..spec })),
        callback,
    });
    custom.collect()
});

/// The specs of the registered commands. After the first call, no more commands can be registered.
pub(super) fn specs() -> impl Iterator<Item = &'static Spec> {
    COMMANDS.iter().map(|custom| custom.spec)
}

/// After the first call, no more commands can be registered.
pub fn are_any_registered() -> bool {
    !COMMANDS.is_empty()
}

/// The commands and types of this process. After the first call, no more commands can be registered.
pub fn registrations() -> Registrations {
    let types = CustomType::all();
    let types = types.iter().map(|one| (one.name, one.version));
    Registrations::new(specs().map(|spec| spec.name), types)
}

/// The error for a custom command that is not deployed. A receipt can store it, so its text must not change.
pub fn undeployed_command_error(name: &[u8]) -> Error {
    Error::new(format!(
        "ERR the command '{}' is refused until every member of the cluster has registered it",
        name.escape_ascii()
    ))
}

/// Registers a command in this process. Its id is assigned when the table is built.
///
/// # Errors
/// No request can have the command's keys. Or the table is already built, is full, or has a custom command of this name.
pub fn register(spec: Spec, callback: CustomHandler) -> Result<(), String> {
    if let Some(reason) = key_range_error(&spec) {
        return Err(format!("the command '{}' {reason}", spec.name));
    }
    let mut registered = REGISTRATIONS.lock();
    let Some(all) = &mut *registered else {
        let message =
            "is registered too late: register it before the process starts its first node";
        return Err(format!("the command '{}' {message}", spec.name));
    };
    if all.iter().any(|(other, _)| other.name == spec.name) {
        return Err(format!("duplicate command '{}'", spec.name));
    }
    if all.len() == CUSTOM_COMMANDS_MAX {
        return Err(format!(
            "an application can register at most {CUSTOM_COMMANDS_MAX} commands"
        ));
    }
    all.push((spec, callback));
    Ok(())
}

/// Why a command's key range is invalid, if it is. The range may end after the last argument.
fn key_range_error(spec: &Spec) -> Option<String> {
    let Keys::Range { first, last, .. } = spec.keys else {
        return None;
    };
    if first < 1 {
        Some("has its first key at argument 0, which is its name: keys are counted from 1".into())
    } else if (0..first).contains(&last) {
        Some(format!(
            "has its last key at argument {last}, before its first key at argument {first}"
        ))
    } else if (1..=first).contains(&spec.arity) {
        let count = spec.arity - 1;
        Some(format!(
            "has its first key at argument {first}, but its argument count is {count}"
        ))
    } else {
        None
    }
}

/// Whether this lower-case name is unavailable to custom commands. Built-in commands added after cluster version 1 do
/// not reserve their names, so that no existing application breaks: a custom command of the same name shadows the
/// built-in one.
pub fn is_reserved(name: &str) -> bool {
    let mut built_in = FAMILIES.iter().flat_map(|family| family.iter());
    built_in.any(|spec| spec.name == name && spec.version == version::FIRST)
        || matches!(name, "failover" | "migrate")
}

fn by_name(name: &[u8]) -> Option<&'static CustomCommand> {
    let index = COMMANDS.binary_search_by(|custom| custom.spec.name.as_bytes().cmp(name));
    index.ok().map(|index| &COMMANDS[index])
}

/// Whether a logged command with this id carries a custom command.
#[inline]
pub fn is_placeholder(id: u16) -> bool {
    matches!(id, WRITE_PLACEHOLDER_ID | READ_PLACEHOLDER_ID)
}

impl Spec {
    /// Whether an application has registered the command. Its name may then be that of a newer built-in one.
    #[inline]
    pub fn is_custom(&self) -> bool {
        self.id >= FIRST_ID
    }
}

/// Encodes a custom command for the log. The counterpart for built-in commands is [`mutation::write`].
#[cold]
fn encode_custom_command(out: &mut Vec<u8>, spec: &Spec, slot: u16, db: u8, args: Args<'_>) {
    let name = std::iter::once(spec.name.as_bytes());
    let named: Vec<&[u8]> = name.chain(args.iter_from(1)).collect();
    let id = if spec.writes() {
        WRITE_PLACEHOLDER_ID
    } else {
        READ_PLACEHOLDER_ID
    };
    mutation::write_slices(out, id, slot, db, &named);
}

/// Encodes a client's command, built-in or custom: see [`mutation::write`].
#[inline]
pub fn encode_command(out: &mut Vec<u8>, id: u16, slot: u16, db: u8, args: Args<'_>) {
    match id.checked_sub(FIRST_ID) {
        None if RESTORE_IDS.contains(&id) => write_restore_mutation(out, id, slot, db, args),
        None => mutation::write(out, id, slot, db, args),
        Some(index) => {
            encode_custom_command(out, COMMANDS[usize::from(index)].spec, slot, db, args)
        }
    }
}

/// Whether the error of the command `id` can come from a script or an application, and so have any text.
pub fn may_return_any_error(id: u16) -> bool {
    matches!(
        id,
        WRITE_PLACEHOLDER_ID | READ_PLACEHOLDER_ID | ONCE_ID | FIRST_ID..
    ) || SCRIPT_CALL_IDS.contains(&id)
}

/// Resolves a placeholder from the log to its custom command and arguments. Other commands are returned unchanged.
#[inline]
pub fn resolve_placeholder<'s, 'a>(spec: &'s Spec, args: Args<'a>) -> (&'s Spec, Args<'a>) {
    match spec.id {
        WRITE_PLACEHOLDER_ID | READ_PLACEHOLDER_ID => match by_name(args.get(1)) {
            Some(custom) => (custom.spec, args.skip(1)),
            None => (spec, args),
        },
        _ => (spec, args),
    }
}

/// The name of a custom command that this process has not registered, if the command at the start of `bytes` cannot be
/// applied without it. `spans` is scratch space.
#[inline]
pub fn unregistered_name(
    catalog: &Catalog,
    spec: &Spec,
    header: MutationHeader,
    bytes: &[u8],
    spans: &mut Vec<Span>,
) -> Option<String> {
    match spec.id {
        WRITE_PLACEHOLDER_ID | READ_PLACEHOLDER_ID => name_if_unregistered(catalog, bytes),
        id if carries_transaction(id) => {
            let transaction = transaction_args(spec, mutation::parse_args(bytes, header, spans)?)?;
            // A read changes nothing, unless a receipt stores its reply.
            let is_needed = |queued: &&[u8]| {
                mutation::parse_header(queued).is_some_and(|queued| {
                    queued.id == WRITE_PLACEHOLDER_ID
                        || (queued.id, id) == (READ_PLACEHOLDER_ID, ONCE_ID)
                })
            };
            let mut needed = transaction.iter_from(2).filter(is_needed);
            needed.find_map(|queued| name_if_unregistered(catalog, queued))
        }
        _ => None,
    }
}

fn name_if_unregistered(catalog: &Catalog, placeholder: &[u8]) -> Option<String> {
    let name = mutation::first_argument(placeholder)?;
    (by_name(name).is_none() && catalog.is_command_deployed(name))
        .then(|| String::from_utf8_lossy(name).into_owned())
}

/// Why a node stops that lacks the command `name`.
pub fn unregistered_message(name: &str) -> String {
    format!(
        "the log contains the custom command '{name}', which this application has not registered: register it, or \
         run the application that does"
    )
}

/// Called before a logged script or custom command with an effect calls the command `name`.
///
/// If the other replicas have a custom command of that name and this process does not, nothing more may run or be
/// stored. The thread then unwinds, with a [`Fatal`] as the payload.
#[inline]
pub(super) fn stop_if_unregistered(catalog: &Catalog, name: &[u8]) {
    let mut deployed = catalog.deployed_commands().iter();
    if let Some(name) = deployed.find(|one| one.as_bytes().eq_ignore_ascii_case(name))
        && by_name(name.as_bytes()).is_none()
    {
        resume_unwind(Box::new(Fatal::Setup(unregistered_message(name))));
    }
}

/// The keys that a custom command may access: its declared keys, or all keys if it declares none. `None` for a built-in
/// command.
pub(super) fn key_scope(spec: &Spec, args: Args<'_>) -> Option<KeyScope> {
    let (custom, _) = resolve_placeholder(spec, args);
    custom.is_custom().then_some(match custom.keys {
        Keys::None => KeyScope::All,
        _ => KeyScope::Named,
    })
}

/// Runs a custom command. Returns `None` for a built-in one.
pub(super) fn run(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    inner: &mut dyn RunNested,
) -> Option<Outcome<'static>> {
    // A read has no effect, unless a receipt stores its reply.
    let has_effect = spec.writes() || context.is_reply_stored;
    if is_placeholder(spec.id) && has_effect && !context.catalog.is_command_deployed(args.get(1)) {
        return Some(Err(undeployed_command_error(args.get(1))));
    }
    let (spec, args) = resolve_placeholder(spec, args);
    if is_placeholder(spec.id) {
        return Some(Err(Error::from_static(
            "ERR this node has not registered the custom command",
        )));
    }
    let custom = COMMANDS.get(usize::from(spec.id.checked_sub(FIRST_ID)?))?;
    let mut keys = Vec::new();
    spec.for_each_key(args, |index| keys.push(args.get(index)));
    let allowed = match spec.keys {
        // An eventual database tracks the changes of declared keys only.
        _ if context.script_mode.is_unlogged => AllowedKeys::Named(context.db as u8, &keys),
        Keys::None if context.catalog.is_partitioned() => AllowedKeys::Slots(Vec::new()),
        Keys::None => {
            assert!(
                context.dataset.is_complete(),
                "a command that may touch any key lacks other shards"
            );
            AllowedKeys::All(&[])
        }
        _ => AllowedKeys::Named(context.db as u8, &keys),
    };
    let mut words = Vec::from_iter(args.iter_from(0));
    // A client's spelling of the name survives only in a read on its own core.
    if !context.in_script {
        words[0] = spec.name.as_bytes();
    }
    let (now_ms, rng) = (context.now_ms, Rng::new(context.rng.next_u64()));
    let mut invocation = Invocation {
        calls: ScriptCallHandler::new(context, inner, args, allowed, !spec.writes(), false),
        command: (spec, args),
        now_ms,
        rng,
        is_in_server_code: Cell::new(false),
    };
    let result = catch_unwind(AssertUnwindSafe(|| {
        (custom.callback)(&mut invocation, &words)
    }));
    Some(match result {
        Ok(outcome) => outcome,
        // A panic in the server's code may have left a modification half done, so it stops the node.
        Err(panic) if invocation.is_in_server_code.get() => resume_unwind(panic),
        // A panic in the application's code leaves only completed modifications, the same on every replica.
        Err(_) => Err(Error::new(format!(
            "ERR the command '{}' panicked: see the node's messages",
            spec.name
        ))),
    })
}

/// The state of one execution of a custom command.
struct Invocation<'s, 'c> {
    calls: ScriptCallHandler<'s, 'c>,
    command: (&'s Spec, Args<'s>),
    now_ms: u64,
    rng: Rng,
    /// Whether the server's code is running, rather than the application's.
    is_in_server_code: Cell<bool>,
}

impl CommandContext for Invocation<'_, '_> {
    fn call(&mut self, args: Args<'_>) -> Reply<'static> {
        // Unbounded recursion would crash every node, and again on each replay.
        let named = args.try_get(0).and_then(table::by_name);
        if named.is_some_and(|spec| spec.is_custom() && self.calls.is_deployed(spec)) {
            let message = "ERR a command of the application cannot call another one";
            return Reply::Error(Error::from_static(message));
        }
        self.is_in_server_code.set(true);
        let reply = self.calls.call(args, Protocol::Resp3);
        self.is_in_server_code.set(false);
        reply
    }

    fn read_value(
        &mut self,
        key: &[u8],
        visit: &mut dyn FnMut(Option<&Custom>),
    ) -> Result<(), Error> {
        let is_in_server_code = &self.is_in_server_code;
        is_in_server_code.set(true);
        let result = self
            .calls
            .with_key_access(self.command, key, false, |context| {
                let custom = context.read::<Custom>(key)?;
                is_in_server_code.set(false);
                visit(custom);
                is_in_server_code.set(true);
                Ok(())
            });
        is_in_server_code.set(false);
        result?
    }

    fn update_value(
        &mut self,
        key: &[u8],
        custom_type: &'static CustomType,
        create: &dyn Fn() -> Custom,
        change: &mut dyn FnMut(&mut Custom),
    ) -> Result<(), Error> {
        let is_in_server_code = &self.is_in_server_code;
        is_in_server_code.set(true);
        let changed = self
            .calls
            .with_key_access(self.command, key, true, |context| {
                let name = custom_type.name;
                if context.catalog.deployed_type_version(name).is_none() {
                    return Err(Error::new(format!(
                        "ERR the type '{name}' is not registered on every member of the cluster"
                    )));
                }
                let is_other = |custom: &Custom| custom.name() != custom_type.name;
                let found = context.peek::<Custom>(key)?;
                if found.is_some_and(is_other) {
                    return Err(Error::WRONG_TYPE);
                }
                // `create` is application code and may panic, so it runs before any change.
                is_in_server_code.set(false);
                let created = found.is_none().then(create);
                is_in_server_code.set(true);
                let mut custom =
                    context.change_or_create(key, || created.unwrap_or_else(create))?;
                is_in_server_code.set(false);
                change(&mut custom);
                is_in_server_code.set(true);
                Ok(())
            });
        is_in_server_code.set(false);
        changed?
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn random(&mut self) -> u64 {
        self.rng.next_u64()
    }
}

fn find_placeholder_keys(args: Args<'_>, found: &mut Vec<usize>) -> KeyScope {
    if let Some(custom) = by_name(args.get(1)) {
        custom
            .spec
            .for_each_key(args.skip(1), |index| found.push(index + 1));
    }
    KeyScope::Named
}

const fn placeholder_spec(id: u16, name: &'static str, flags: Flags) -> Spec {
    Spec {
        keys: Keys::Custom(find_placeholder_keys),
        summary: "Carries a custom command in the log. Internal.",
        ..Spec::for_single_key(Group::Scripting, id, name, -2, flags)
    }
}

pub(super) const SPECS: &[Spec] = &[
    placeholder_spec(WRITE_PLACEHOLDER_ID, "__own", Flags::WRITE),
    placeholder_spec(READ_PLACEHOLDER_ID, "__own_ro", Flags::READONLY),
];

/// The spec of a custom command. `arity`, `flags` and `keys` follow Redis' conventions.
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
        // Scripts can read this text through `COMMAND DOCS` and must replay identically, so it must not change.
        complexity: "As the application says.",
        route: match flags.has(Flags::WRITE) {
            true => Route::Write,
            false => Route::Read,
        },
        ..Spec::for_single_key(Group::Scripting, 0, name, arity, flags)
    }
}

#[cfg(test)]
#[path = "custom_tests.rs"]
mod tests;
