//! `FUNCTION`: manages Lua libraries, which are stored in the catalog (the replicated state other than keys).

use crate::base::glob;
use crate::base::limits::LIBRARIES_BYTES_MAX;
use crate::catalog::{Catalog, CatalogChange, Function, Library};
use crate::command::context::Context;
use crate::command::lua::{self, ScriptFlags};
use crate::command::spec::Outcome;
use crate::net::resp::{Args, Error, Reply};

use super::{effective_script_limits, payload};

/// Returns a reference to one field of [`ScriptFlags`].
type FlagAccessor = fn(&mut ScriptFlags) -> &mut bool;

/// The function flags with their Redis names. Element `n` corresponds to bit `n` of the flags byte in the catalog.
const FUNCTION_FLAGS: [(&str, FlagAccessor); 5] = [
    ("no-writes", |flags| &mut flags.no_writes),
    ("allow-oom", |flags| &mut flags.allow_oom),
    ("allow-stale", |flags| &mut flags.allow_stale),
    ("no-cluster", |flags| &mut flags.no_cluster),
    ("allow-cross-slot-keys", |flags| {
        &mut flags.allow_cross_slot_keys
    }),
];

/// Decodes a function's flags byte, as stored in the catalog.
pub fn decode_flags(bits: u8) -> ScriptFlags {
    let mut flags = ScriptFlags::default();
    for (bit, (_, flag)) in FUNCTION_FLAGS.iter().enumerate() {
        *flag(&mut flags) = bits & 1 << bit != 0;
    }
    flags
}

fn encode_flags(mut flags: ScriptFlags) -> u8 {
    let all = FUNCTION_FLAGS.iter().enumerate();
    all.map(|(bit, (_, flag))| u8::from(*flag(&mut flags)) << bit)
        .sum()
}

/// How `FUNCTION RESTORE` treats existing libraries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RestorePolicy {
    /// Delete all existing libraries first.
    Flush,
    Append,
    Replace,
}

/// Compiles a library and adds it both to the pending catalog update `change` and to `catalog`, the caller's working
/// copy. Returns the library's name.
///
/// # Errors
/// The code is invalid, the name of the library or of a function is taken, or the libraries would exceed their total
/// size limit.
fn add_library(
    catalog: &mut Catalog,
    change: &mut CatalogChange,
    code: &[u8],
    replace: bool,
) -> Result<String, Error> {
    let library = lua::load_library(code, effective_script_limits(catalog).version)?;
    let name = library.name.as_bytes();
    let existing = catalog.library(name);
    // Cluster clients send the command to every Raft group, but the groups share one catalog, so loading identical code
    // again must succeed.
    let is_repeated =
        catalog.is_partitioned() && existing.as_ref().is_some_and(|loaded| loaded.code == code);
    if existing.is_some() && !replace && !is_repeated {
        let text = format!("ERR Library '{}' already exists", library.name);
        return Err(Error::new(text));
    }
    for function in &library.functions {
        let owner = catalog.library_name_for_function(function.name.as_bytes());
        let case_variants = catalog.functions_ignoring_case(function.name.as_bytes());
        let mut owners = owner
            .into_iter()
            .chain(case_variants.map(|(_, owner)| owner));
        // Names that differ only in case conflict, unless this library already owns the exact name. That keeps a
        // library replaceable that was loaded when function names were case-sensitive.
        if owner != Some(name) && owners.any(|owner| owner != name) {
            let text = format!("ERR Function {} already exists", function.name);
            return Err(Error::new(text));
        }
    }
    let replaced_bytes = catalog
        .library(name)
        .map_or(0, |library| library.code.len());
    if catalog.library_code_bytes() - replaced_bytes + code.len() > LIBRARIES_BYTES_MAX {
        return Err(Error::from_static(
            "ERR function library limit reached: remove one with FUNCTION DELETE",
        ));
    }
    let functions = library.functions.iter().map(|function| Function {
        name: function.name.as_bytes(),
        description: function.description.as_ref().map(|text| text.as_bytes()),
        flags: encode_flags(function.flags),
    });
    let row = Library {
        functions: functions.collect(),
        code,
    };
    let mut loaded = CatalogChange::default();
    loaded.put_library(name, &row);
    change.rows.extend(loaded.rows.iter().cloned());
    catalog
        .apply_change(loaded)
        .map_err(|reason| Error::new(format!("ERR {reason}")))?;
    Ok(library.name)
}

pub fn load<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let code_index = args.len() - 1;
    let mut replace = false;
    for arg_index in 2..code_index {
        if !args.is(arg_index, "replace") {
            let option = String::from_utf8_lossy(args.get(arg_index)).into_owned();
            return Err(Error::new(format!("ERR Unknown option given: {option}")));
        }
        replace = true;
    }
    let mut catalog = context.latest_catalog().clone();
    let mut change = CatalogChange::default();
    let name = add_library(&mut catalog, &mut change, args.get(code_index), replace)?;
    context.change_catalog(change)?;
    Ok(Reply::bulk_owned(name))
}

pub fn delete<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let name = args.get(2);
    let catalog = context.latest_catalog();
    // A cluster with several Raft groups may get this command once per group (see `add_library`), so a missing library
    // is not an error there.
    if catalog.library(name).is_none() && !catalog.is_partitioned() {
        return Err(Error::from_static("ERR Library not found"));
    }
    let mut change = CatalogChange::default();
    change.remove_library(name);
    context.change_catalog(change)?;
    Ok(Reply::Ok)
}

/// The catalog change that removes every library.
fn flush_libraries_change(catalog: &Catalog) -> CatalogChange {
    let mut change = CatalogChange::default();
    for (name, _) in catalog.libraries() {
        change.remove_library(name);
    }
    change
}

pub fn flush<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() > 3 || (args.len() == 3 && !args.is(2, "sync") && !args.is(2, "async")) {
        return Err(Error::from_static(
            "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
        ));
    }
    let change = flush_libraries_change(context.latest_catalog());
    context.change_catalog(change)?;
    Ok(Reply::Ok)
}

pub fn dump<'k>(context: &'k mut Context<'_>, _args: Args<'_>) -> Outcome<'k> {
    let catalog = context.latest_catalog();
    let sources = catalog.libraries().map(|(_, library)| library.code);
    Ok(Reply::bulk_owned(payload::encode(sources)))
}

pub fn restore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    const WRONG_POLICY_ERROR: Error = Error::from_static(
        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
    );
    let policy = match args.len() {
        3 => RestorePolicy::Append,
        4 if args.is(3, "append") => RestorePolicy::Append,
        4 if args.is(3, "replace") => RestorePolicy::Replace,
        4 if args.is(3, "flush") => RestorePolicy::Flush,
        4 => return Err(WRONG_POLICY_ERROR),
        _ => {
            return Err(Error::new(
                "ERR Unknown subcommand or wrong number of arguments for 'restore'. \
                 Try FUNCTION HELP.",
            ));
        }
    };
    let sources = payload::decode(args.get(2))?;
    let mut catalog = context.latest_catalog().clone();
    let mut change = CatalogChange::default();
    if policy == RestorePolicy::Flush {
        change = flush_libraries_change(&catalog);
        catalog
            .apply_change(change.clone())
            .map_err(|reason| Error::new(format!("ERR {reason}")))?;
    }
    for code in sources {
        add_library(
            &mut catalog,
            &mut change,
            &code,
            policy == RestorePolicy::Replace,
        )?;
    }
    context.change_catalog(change)?;
    Ok(Reply::Ok)
}

pub fn list<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (mut pattern, mut with_code) = (None, false);
    let mut arg_index = 2;
    while arg_index < args.len() {
        if !with_code && args.is(arg_index, "withcode") {
            with_code = true;
        } else if pattern.is_none() && args.is(arg_index, "libraryname") {
            arg_index += 1;
            let text = args.try_get(arg_index).ok_or(Error::from_static(
                "ERR library name argument was not given",
            ))?;
            pattern = Some(glob::Pattern::new(text, true)?);
        } else {
            let word = String::from_utf8_lossy(args.get(arg_index)).into_owned();
            return Err(Error::new(format!("ERR Unknown argument {word}")));
        }
        arg_index += 1;
    }
    let catalog = context.latest_catalog();
    let mut replies = Vec::new();
    for (name, library) in catalog.libraries() {
        if let Some(pattern) = &pattern
            && !pattern.matches(name)?
        {
            continue;
        }
        let functions = library.functions.iter().map(function_list_entry).collect();
        let mut fields = vec![
            Reply::bulk(b"library_name"),
            Reply::bulk_owned(name),
            Reply::bulk(b"engine"),
            Reply::bulk(b"LUA"),
            Reply::bulk(b"functions"),
            Reply::Array(functions),
        ];
        if with_code {
            fields.extend([
                Reply::bulk(b"library_code"),
                Reply::bulk_owned(library.code),
            ]);
        }
        replies.push(Reply::Map(fields));
    }
    Ok(Reply::Array(replies))
}

fn function_list_entry(function: &Function<'_>) -> Reply<'static> {
    let mut flags = decode_flags(function.flags);
    let names = FUNCTION_FLAGS.iter().filter(|(_, flag)| *flag(&mut flags));
    let names = names.map(|(name, _)| Reply::Simple(name)).collect();
    Reply::Map(vec![
        Reply::bulk(b"name"),
        Reply::bulk_owned(function.name),
        Reply::bulk(b"description"),
        function.description.map_or(Reply::Null, Reply::bulk_owned),
        Reply::bulk(b"flags"),
        Reply::Set(names),
    ])
}

/// `FUNCTION STATS`. `running_script` is always null, because no script runs concurrently with this command.
pub fn stats<'k>(context: &'k mut Context<'_>, _args: Args<'_>) -> Outcome<'k> {
    let catalog = context.latest_catalog();
    let lua = vec![
        Reply::bulk(b"libraries_count"),
        Reply::count(catalog.libraries().count()),
        Reply::bulk(b"functions_count"),
        Reply::count(catalog.function_count()),
    ];
    Ok(Reply::Map(vec![
        Reply::bulk(b"running_script"),
        Reply::Null,
        Reply::bulk(b"engines"),
        Reply::Map(vec![Reply::bulk(b"LUA"), Reply::Map(lua)]),
    ]))
}
