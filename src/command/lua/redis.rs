//! The `redis` table that scripts use to call the server.

use sha1::{Digest, Sha1};

use crate::net::resp::{Args, Error, Protocol, Reply, Span, format_double};

use super::errors::{push_error, raise};
use super::ffi::{Function, Lua, LuaType};
use super::run::{self, ScriptRun};
use super::{activity, budget, reply};

/// The fixed number of work units charged to the script's budget per call into the server: roughly the overhead of
/// dispatching a command.
const WORK_PER_CALL: u64 = 500;

/// The number of `redis.call`s between two checks of the wall clock. The checks that are triggered by work spent would
/// be too rare, because a command may take far longer than the work charged for it suggests.
const CALLS_PER_CLOCK_CHECK: u64 = 8;

/// The API available to both `EVAL` scripts and library functions.
pub const FUNCTIONS: [(&str, Function); 8] = [
    ("acl_check_cmd", acl_check_cmd),
    ("call", call),
    ("error_reply", error_reply),
    ("pcall", pcall),
    ("set_repl", set_replication),
    ("setresp", set_protocol),
    ("sha1hex", sha1_hex),
    ("status_reply", status_reply),
];

/// The API available only to `EVAL` scripts: debugger stubs, and `replicate_commands`, which only returns true.
pub const SCRIPT_ONLY_FUNCTIONS: [(&str, Function); 3] = [
    ("breakpoint", breakpoint),
    ("debug", debug),
    ("replicate_commands", replicate_commands),
];

const REPLICATION_FLAGS: [(&str, f64); 5] = [
    ("REPL_NONE", 0.0),
    ("REPL_AOF", 1.0),
    ("REPL_SLAVE", 2.0),
    ("REPL_REPLICA", 2.0),
    ("REPL_ALL", 3.0),
];

const LOG_LEVELS: [(&str, f64); 4] = [
    ("LOG_DEBUG", 0.0),
    ("LOG_VERBOSE", 1.0),
    ("LOG_NOTICE", 2.0),
    ("LOG_WARNING", 3.0),
];

/// Fills the table on top of the stack with the API that is available while a library loads.
pub fn add_load_time_api(lua: Lua) {
    super::setup::add_functions(lua, &[("log", log)]);
    add_numbers(lua, &LOG_LEVELS);
    let (version, number) = budget::version().redis_version();
    add_numbers(lua, &[("REDIS_VERSION_NUM", number.into())]);
    lua.push_bytes(version.as_bytes());
    lua.set_field(-2, c"REDIS_VERSION");
}

/// Like [`add_load_time_api`], plus the replication constants.
pub fn add_common_api(lua: Lua) {
    add_load_time_api(lua);
    add_numbers(lua, &REPLICATION_FLAGS);
}

fn add_numbers(lua: Lua, numbers: &[(&str, f64)]) {
    for (name, number) in numbers {
        lua.push_bytes(name.as_bytes());
        lua.push_number(*number);
        lua.raw_set(-3);
    }
}

/// The state of the running script. Raises an error if no script is running.
fn current_run<'r>(lua: Lua) -> &'r mut ScriptRun<'static> {
    match run::current() {
        Some(run) => run,
        None => raise(
            lua,
            "ERR redis.call can only be called inside a script invocation",
        ),
    }
}

/// Copies a command's arguments from the Lua stack into `run`. Numbers are formatted at full precision.
fn copy_arguments(lua: Lua, run: &mut ScriptRun<'_>) -> Result<(), &'static str> {
    run.arguments.clear();
    run.argument_spans.clear();
    let count = lua.top();
    if count == 0 {
        return Err("ERR Please specify at least one argument for this redis lib call");
    }
    for index in 1..=count {
        let start = run.arguments.len();
        match lua.type_of(index) {
            LuaType::Number => put_number(&mut run.arguments, lua.to_number(index)),
            LuaType::String => {
                let bytes = lua.bytes(index).unwrap_or_default();
                if start + bytes.len() > run.input.limits.reply_bytes_max() {
                    const TOO_LONG: &str = "ERR the arguments of this command are too long";
                    run.server.on_limit(&Error::from_static(TOO_LONG));
                    return Err(TOO_LONG);
                }
                run.arguments.extend_from_slice(bytes);
            }
            _ => return Err("ERR Lua redis lib command arguments must be strings or integers"),
        }
        run.argument_spans.push(Span {
            start: start as u32,
            end: run.arguments.len() as u32,
        });
    }
    budget::spend(WORK_PER_CALL);
    budget::spend_bytes(run.arguments.len());
    Ok(())
}

fn put_number(out: &mut Vec<u8>, number: f64) {
    if number.is_nan() {
        let sign: &[u8] = if number.is_sign_negative() {
            b"-nan"
        } else {
            b"nan"
        };
        return out.extend_from_slice(sign);
    }
    match number as i64 {
        integer if integer as f64 == number && integer.unsigned_abs() < 1 << 53 => {
            out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
        }
        _ => out.extend_from_slice(format_double(number).as_bytes()),
    }
}

/// Runs the command and pushes its reply. Returns whether the reply is an error.
fn call_server(lua: Lua) -> bool {
    let run = current_run(lua);
    if let Err(text) = copy_arguments(lua, run) {
        push_error(lua, text.as_bytes());
        return true;
    }
    lua.set_top(0);
    run.reply = run
        .server
        .call(Args::new(&run.arguments, &run.argument_spans), run.protocol);
    budget::spend(run.server.last_call_work());
    run.call_count += 1;
    if run.call_count.is_multiple_of(CALLS_PER_CLOCK_CHECK) {
        activity::check_elapsed_time();
    }
    reply::push_reply(lua, &run.reply, run.protocol);
    let is_error = match &run.reply {
        Reply::Error(_) => true,
        Reply::Raw(bytes) => bytes.first() == Some(&b'-'),
        _ => false,
    };
    if is_error {
        lua.push_boolean(true);
        lua.set_field(-2, c"ignore_error_stats_update");
    }
    is_error
}

extern "C-unwind" fn call(lua: Lua) -> i32 {
    match call_server(lua) {
        true => lua.raise(),
        false => 1,
    }
}

extern "C-unwind" fn pcall(lua: Lua) -> i32 {
    call_server(lua);
    1
}

extern "C-unwind" fn acl_check_cmd(lua: Lua) -> i32 {
    let run = current_run(lua);
    if let Err(text) = copy_arguments(lua, run) {
        raise(lua, text);
    }
    match run
        .server
        .may_call(Args::new(&run.arguments, &run.argument_spans))
    {
        Ok(is_allowed) => lua.push_boolean(is_allowed),
        Err(error) => {
            run.reply = error.into();
            if let Reply::Error(Error(text)) = &run.reply {
                raise(lua, text);
            }
        }
    }
    1
}

extern "C-unwind" fn log(lua: Lua) -> i32 {
    let count = lua.top();
    if count < 2 {
        raise(lua, "ERR redis.log() requires two arguments or more.");
    }
    if lua.is_number(1) == 0 {
        raise(lua, "ERR First argument must be a number (log level).");
    }
    let level = lua.to_number(1) as i32;
    if !(0..=3).contains(&level) {
        raise(lua, "ERR Invalid debug level.");
    }
    let Some(run) = run::current() else { return 0 };
    run.arguments.clear();
    for index in 2..=count {
        if index > 2 {
            run.arguments.push(b' ');
        }
        let bytes = lua.bytes(index).unwrap_or_default();
        if run.arguments.len() + bytes.len() > run.input.limits.reply_bytes_max() {
            break;
        }
        run.arguments.extend_from_slice(bytes);
    }
    budget::spend(WORK_PER_CALL);
    budget::spend_bytes(run.arguments.len());
    run.server.log(level as u8, &run.arguments);
    0
}

extern "C-unwind" fn sha1_hex(lua: Lua) -> i32 {
    if lua.top() != 1 {
        raise(lua, "ERR wrong number of arguments");
    }
    let bytes = lua.bytes(1).unwrap_or_default();
    // Charge the script's work budget: hashing takes about 2 ns per byte.
    budget::spend(bytes.len() as u64 / 2);
    let mut pairs = [[0; 2]; 20];
    for (pair, byte) in pairs.iter_mut().zip(Sha1::digest(bytes)) {
        let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
        *pair = [digit(byte >> 4), digit(byte & 15)];
    }
    lua.push_bytes(pairs.as_flattened());
    1
}

extern "C-unwind" fn error_reply(lua: Lua) -> i32 {
    if lua.top() != 1 || lua.type_of(1) != LuaType::String {
        push_error(lua, b"ERR wrong number or type of arguments");
        return 1;
    }
    let text = lua.bytes(1).unwrap_or_default();
    push_error(lua, text.strip_prefix(b"-").unwrap_or(text));
    1
}

extern "C-unwind" fn status_reply(lua: Lua) -> i32 {
    if lua.top() != 1 || lua.type_of(1) != LuaType::String {
        push_error(lua, b"ERR wrong number or type of arguments");
        return 1;
    }
    lua.new_table(0, 1);
    lua.push_value(1);
    lua.set_field(-2, c"ok");
    1
}

extern "C-unwind" fn set_protocol(lua: Lua) -> i32 {
    if lua.top() != 1 {
        raise(lua, "ERR redis.setresp() requires one argument.");
    }
    let protocol = match lua.to_number(1) as i32 {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => raise(lua, "ERR RESP version must be 2 or 3."),
    };
    current_run(lua).protocol = protocol;
    0
}

/// `redis.set_repl`. It only validates its argument: a script's writes always reach every node.
extern "C-unwind" fn set_replication(lua: Lua) -> i32 {
    if lua.top() != 1 {
        raise(lua, "ERR redis.set_repl() requires one argument.");
    }
    if lua.to_number(1) as i32 & !3 != 0 {
        raise(
            lua,
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        );
    }
    0
}

extern "C-unwind" fn replicate_commands(lua: Lua) -> i32 {
    lua.push_boolean(true);
    1
}

extern "C-unwind" fn breakpoint(lua: Lua) -> i32 {
    lua.push_boolean(false);
    1
}

extern "C-unwind" fn debug(_: Lua) -> i32 {
    0
}
