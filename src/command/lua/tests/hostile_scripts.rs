//! Scripts that would hang or crash an unprotected server. Every replica runs each script, so such a script would take
//! down all replicas, and would do so again on each log replay. Most of these scripts never end by themselves, so a
//! test hangs if a limit fails to stop one.

use std::thread;

use super::*;

/// Limits far below the defaults, so that runaway scripts are stopped quickly.
const LOW_LIMITS: Limits = Limits {
    version: Version::V2,
    work: 20_000_000,
    memory_bytes: 64 * 1024 * 1024,
};

fn eval_with_limits(limits: Limits, script: &str) -> String {
    let mut server = MockServer {
        limits,
        ..MockServer::default()
    };
    let reply = server.eval(script.as_bytes());
    String::from_utf8_lossy(&reply).replace("\r\n", "|")
}

fn eval_with_low_limits(script: &str) -> String {
    eval_with_limits(LOW_LIMITS, script)
}

#[track_caller]
fn assert_stopped_by_limit(script: &str) {
    let v1 = Limits {
        work: 10_000_000,
        ..Limits::V1
    };
    for limits in [v1, LOW_LIMITS] {
        let reply = eval_with_limits(limits, script);
        let expected = [
            errors::work_limit_error(&limits),
            errors::memory_limit_error(&limits),
        ];
        let expected = expected.map(|error| format!("-{}|", error.0));
        assert!(expected.contains(&reply), "{script}: {reply}");
    }
}

#[track_caller]
fn assert_fails(script: &str, text: &str) {
    let reply = eval_with_low_limits(script);
    assert!(
        reply.starts_with('-') && reply.contains(text),
        "{script}: {reply}"
    );
}

#[test]
fn loops_that_catch_errors_are_stopped() {
    assert_stopped_by_limit("while true do end");
    assert_stopped_by_limit("while true do pcall(function() while true do end end) end");
    assert_stopped_by_limit(
        "xpcall(function() while true do end end, function() while true do end end)",
    );
    assert_stopped_by_limit("while true do xpcall(error, function() while true do end end) end");
    assert_stopped_by_limit(
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
    );
    assert_stopped_by_limit(
        "while true do pcall(function() local s = 'x' while true do s = s .. s end end) end",
    );
}

#[test]
fn short_loops_with_expensive_calls_are_stopped() {
    assert_stopped_by_limit(
        "while true do coroutine.wrap(function() for i = 1, 10 do end end)() end",
    );
    assert_stopped_by_limit(
        "local co = coroutine.wrap(function() while true do coroutine.yield() end end) while true do co() end",
    );
    assert_stopped_by_limit("while true do redis.pcall('nope') end");
    assert_stopped_by_limit("while true do redis.call('echo', ('x'):rep(100000)) end");
    assert_stopped_by_limit("while true do redis.call('slow') end");
    assert_stopped_by_limit("while true do redis.sha1hex(('x'):rep(1000000)) end");
    assert_stopped_by_limit("while true do redis.log(redis.LOG_DEBUG, ('x'):rep(100000)) end");
    assert_stopped_by_limit("while true do collectgarbage() end");
    assert_stopped_by_limit("while true do load(function() return 'x = 1 ' end) end");
    assert_stopped_by_limit("while true do setfenv(1, getfenv(1)) end");
}

#[test]
fn long_running_library_functions_are_stopped() {
    assert_fails(
        "unpack({1, 2, 3}, -2147483648, 2147483647)",
        "too many results to unpack",
    );
    assert_fails("unpack({1, 2, 3}, 1, 8000)", "too many results to unpack");
    assert_stopped_by_limit("table.insert({1}, -2147483648, 5)");
    assert_stopped_by_limit(
        "local t = {} for i = 1, 1e6 do t[i] = '' end while true do table.concat(t) end",
    );
    assert_stopped_by_limit(
        "local t = {} for i = 1, 1e5 do t[i] = i end while true do table.sort(t) end",
    );
    assert_fails(
        "table.sort({3, 1, 2, 5, 4}, function() return true end)",
        "invalid order function",
    );
    assert_eq!(
        eval_with_low_limits("return string.rep('', 2147483647)"),
        "$0||"
    );
    assert_stopped_by_limit("return string.rep('x', 2147483647)");
    assert_fails("return string.format('%99999d', 1)", "invalid format");
}

#[test]
fn pathological_patterns_are_stopped() {
    assert_fails(
        "return string.find(('a'):rep(3e5), ('a?'):rep(3e5) .. ('a'):rep(3e5))",
        "pattern too complex",
    );
    assert_fails(
        "return ('a'):rep(300):find(('(a'):rep(300))",
        "too many captures",
    );
    assert_stopped_by_limit("return string.find(('a'):rep(50000), '.-.-.-b')");
    assert_stopped_by_limit("return string.match(('a'):rep(50000), ('(.-)'):rep(20) .. 'b')");
    assert_stopped_by_limit("return (string.gsub(('a'):rep(50000), 'a-b', ''))");
    assert_stopped_by_limit("for _ in ('a'):rep(50000):gmatch('a-b') do end");
    assert_stopped_by_limit(
        "return string.find(('a'):rep(50000), '%b' .. 'ab' .. ('.-'):rep(9) .. 'c')",
    );
    assert_stopped_by_limit(&format!(
        "return ('a'):rep(50000):find('[{}]-b')",
        "%l".repeat(5000)
    ));
}

#[test]
fn loops_over_long_strings_are_stopped() {
    let long = "local s = ('1'):rep(5e6) local r = s .. 'b'";
    assert_stopped_by_limit(&format!("{long} while true do local q = s .. 'b' end"));
    assert_stopped_by_limit(&format!("{long} while true do local q = s < r end"));
    assert_stopped_by_limit(&format!("{long} while true do local q = s + 1 end"));
    assert_stopped_by_limit(&format!("{long} while true do local q = tonumber(r) end"));
    assert_stopped_by_limit(&format!(
        "{long} while true do local q = tonumber(s, 8) end"
    ));
    assert_stopped_by_limit(&format!("{long} while true do local q = s:upper() end"));
    assert_stopped_by_limit(&format!(
        "{long} while true do local q = s:find('2', 1, true) end"
    ));
    assert_stopped_by_limit("local s = (' '):rep(5e6) while true do local q = tonumber(s) end");
    assert_stopped_by_limit(
        "local s = ('\\0'):rep(5e6) local r = s .. 'b' while true do local q = s < r end",
    );
    assert_stopped_by_limit("while true do pcall(loadstring('error()', ('x'):rep(5e6))) end");
}

/// A single VM instruction can be expensive: a function call can pass up to 8000 values, and a table access can follow
/// a chain of up to 100 metatables.
#[test]
fn loops_of_expensive_instructions_are_stopped() {
    let many = "local t = {} for i = 1, 7900 do t[i] = 65 end local function f() end";
    for body in [
        "f(...)",
        "select(1, ...)",
        "math.max(...)",
        "pcall(select, 1, ...)",
        "coroutine.wrap(f)(...)",
    ] {
        let loops =
            format!("{many} local function g(...) while true do {body} end end g(unpack(t))");
        assert_stopped_by_limit(&loops);
    }
    let chain = |event| {
        format!("local t = {{}} for i = 1, 98 do t = setmetatable({{}}, {{{event} = t}}) end")
    };
    assert_stopped_by_limit(&format!(
        "{} while true do local x = t.x end",
        chain("__index")
    ));
    assert_stopped_by_limit(&format!(
        "{} while true do t.x = nil end",
        chain("__newindex")
    ));
    let names = |from: u32| {
        (from..from + 59)
            .map(|name| format!("a{name}"))
            .collect::<Vec<_>>()
            .join(",")
    };
    assert_stopped_by_limit(&format!(
        "local {}, {}, {} local function x() return {} end local function y() return {} end
         while true do local f = function() return {} end end",
        names(0),
        names(59),
        names(118),
        names(118),
        names(59),
        names(0)
    ));
}

/// Covers table keys and strings whose hashes collide, and tables with holes.
#[test]
fn scripts_with_pathological_tables_are_stopped() {
    assert_stopped_by_limit(
        "local t = {} for i = 1, 1e5 do t[i] = 1 t['x' .. i] = 1 end
         while next(t) do t[next(t)] = nil end",
    );
    assert_stopped_by_limit(
        "local t = {} for i = 1, 1e6 do t[i] = 1 end for i = 1, 1e6 do t[i] = nil end while true do next(t) end",
    );
    // Lua hashes a number by the sum of its two 32-bit halves, and these keys are meant to collide.
    assert_stopped_by_limit(
        "local t = {}
         local function key(i) return (2^52 + i) * 2^i end
         for i = 0, 900 do t[key(i)] = 1 end
         while true do for i = 0, 900 do local x = t[key(i)] end end",
    );
    assert_stopped_by_limit(
        "local t, p = {}, ('x'):rep(1000) for i = 1, 3e5 do t[i] = p .. i .. p end",
    );
    // For this table, the `#` operator falls back to a linear search.
    assert_stopped_by_limit(
        "local t = {} for i = 1, 2^20 do t[i] = 1 end
         for k = 0, 10 do t[(2^20 + 1) * 2^k] = 1 end
         while true do local x = #t end",
    );
}

#[test]
fn loops_that_raise_expensive_errors_are_stopped() {
    assert_stopped_by_limit(
        "local function f(n) if n == 0 then while true do pcall(error, 'x', 1e9) end end return 1 + f(n - 1) end
         f(15000)",
    );
    // To find the variable name `x` for the error message, Lua scans the function's bytecode from the start.
    assert_stopped_by_limit(
        "local s = 'local x ' for i = 1, 20000 do s = s .. ' do local a' .. i .. ' end' end
         local f = loadstring(s .. ' x.y = 1') while true do pcall(f) end",
    );
    assert_stopped_by_limit(
        "local s = 'local x if x then ' for i = 1, 20000 do s = s .. ' x = 1' end
         local f = loadstring(s .. ' end x.y = 1') while true do pcall(f) end",
    );
}

#[test]
fn compilation_is_limited_in_work_nesting_and_source_size() {
    assert_stopped_by_limit(
        "local s = 'while true do ' for i = 1, 40000 do s = s .. 'if a then break end ' end
         loadstring(s .. 'end') loadstring(s .. ' end')",
    );
    assert_stopped_by_limit(
        "while true do loadstring('return ' .. ('{'):rep(150) .. ('}'):rep(150)) end",
    );
    for nested in ["(", "{", "function() return ", "a..", "- ", "not "] {
        let script = format!("return {}", nested.repeat(20_000));
        let error = check_script(script.as_bytes(), Version::V2).unwrap_err();
        assert!(error.0.contains("user_script:1:"), "{nested} {error:?}");
    }
    let long = vec![b' '; crate::base::limits::SCRIPT_SOURCE_BYTES_MAX + 1];
    for (version, limit) in [(Version::V1, " 1048576 "), (Version::V2, " 16777216 ")] {
        assert!(check_script(&long, version).unwrap_err().0.contains(limit));
    }
    // The compiler looks up each variable name in every enclosing function, so deep nesting makes it slow.
    let locals = |depth: i32| {
        let names: Vec<String> = (0..190).map(|name| format!("v{depth}_{name}")).collect();
        format!("local {} = 1 return function() ", names.join(","))
    };
    let around: String = (0..90).map(locals).collect();
    let script = format!("{around} {} {}", "x=x ".repeat(150_000), "end ".repeat(90));
    assert_eq!(
        check_script(script.as_bytes(), Version::V1),
        Err(errors::WORK_LIMIT_EXCEEDED)
    );
}

/// Crafted bytecode could escape the sandbox.
#[test]
fn bytecode_is_rejected() {
    assert_eq!(
        eval_with_low_limits("return tostring(string.dump)"),
        "$3|nil|"
    );
    let refused = "unexpected symbol near 'char(27)'";
    assert!(eval_with_low_limits("return select(2, loadstring('\\27Lua'))").contains(refused));
    let reader =
        "local rest = '\\27Lua' local function read() local part = rest rest = nil return part end";
    assert!(
        eval_with_low_limits(&format!("{reader} return select(2, load(read))")).contains(refused)
    );
    assert!(
        check_script(b"\x1bLua", Version::V2)
            .unwrap_err()
            .0
            .contains(refused)
    );
}

/// Runs on a thread with a smaller stack than the threads on which the server runs scripts.
#[test]
fn deep_recursion_fails_without_crashing() {
    let work = || {
        assert_fails(
            "local function f() return 1 + f() end f()",
            "stack overflow",
        );
        eval_with_low_limits("local function f() coroutine.wrap(f)() end f()");
        eval_with_low_limits("local function f() pcall(f) end f()");
        eval_with_low_limits("local function f() local ok, e = xpcall(f, f) end f()");
        assert_fails(
            "local function f() string.gsub('a', 'a', f) end f()",
            "stack overflow",
        );
        assert_fails(
            "local function f() table.sort({1, 2, 3}, f) end f()",
            "stack overflow",
        );
        assert_fails(
            "local function f() loadstring('f()') load(f) error('stack overflow') end f()",
            "overflow",
        );
        assert_fails(
            "local t = setmetatable({}, {__tostring = function(t) return tostring(t) end}) return tostring(t)",
            "stack overflow",
        );
        assert_fails(
            "local t = {} setmetatable(t, {__index = function(t, k) return t[k + 1] end}) return t[1]",
            "stack overflow",
        );
        let reply = eval_with_low_limits("local a = {} a[1] = a return a");
        assert!(
            reply.ends_with("*1|-ERR reached lua stack limit|"),
            "{reply}"
        );
    };
    let thread = thread::Builder::new().stack_size(1024 * 1024).spawn(work);
    thread.unwrap().join().unwrap();
}

#[test]
fn memory_limit_stops_a_script() {
    assert_stopped_by_limit("local t = {} while true do t[#t + 1] = {} end");
    assert_stopped_by_limit(
        "local t = {} while true do t[#t + 1] = coroutine.create(function() end) end",
    );
    assert_stopped_by_limit("local s = 'x' while true do s = s .. s end");
    // `pcall` cannot catch running out of memory.
    assert_stopped_by_limit("pcall(string.rep, 'x', 1e9) return 1");
    assert_stopped_by_limit("return select(2, pcall(string.rep, 'x', 1e9))");
    assert_stopped_by_limit(
        "local t = {} local s = ('x'):rep(1e6) while true do t[#t + 1] = s .. #t end",
    );
    // The next script has the full limit again.
    assert_eq!(eval_with_low_limits("return #('x'):rep(3e7)"), ":30000000|");
}

#[test]
fn replies_and_arguments_that_repeat_a_value_hit_the_size_limit() {
    assert_fails(
        "local a = {1} for i = 1, 60 do a = {a, a} end return a",
        "reply has more than",
    );
    assert_fails(
        "local s, a = ('x'):rep(1e6), {} for i = 1, 1000 do a[i] = s end return a",
        "reply has more than",
    );
    assert_fails(
        "local s, a = ('x'):rep(1e6), {} for i = 1, 1000 do a[i] = s end redis.call('echo', unpack(a))",
        "arguments of this command are too long",
    );
}

#[test]
fn keys_and_arguments_count_towards_the_memory_limit() {
    let key = vec![b'k'; 1000];
    let keys = vec![&key[..]; 1_000_000];
    let mut server = MockServer::default();
    server.limits.memory_bytes = LOW_LIMITS.memory_bytes;
    let input = Input {
        keys: &keys,
        ..server.input()
    };
    // All keys are one interned string, so only the table takes memory.
    assert_eq!(
        run("keys", b"return #KEYS", &input, &mut server),
        Reply::Int(1_000_000)
    );
    // Vary all bytes, since stock Lua hashes only a sample of a long string.
    let mixed = |index: u64| format!("{:016x}", index.wrapping_mul(0x9E37_79B9_7F4A_7C15));
    let different: Vec<Vec<u8>> = (0..100_000)
        .map(|index| mixed(index).repeat(50).into())
        .collect();
    let keys: Vec<&[u8]> = different.iter().map(Vec::as_slice).collect();
    let input = Input {
        args: &keys,
        ..server.input()
    };
    assert_eq!(
        run("args", b"return #ARGV", &input, &mut server),
        errors::memory_limit_error(&input.limits).into()
    );
    let input = Input {
        limits: Limits {
            memory_bytes: 0,
            work: 0,
            ..LOW_LIMITS
        },
        ..server.input()
    };
    assert_eq!(
        run("none", b"return 1", &input, &mut server),
        errors::work_limit_error(&input.limits).into()
    );
}

#[test]
fn nested_scripts_are_rejected() {
    assert_eq!(
        eval("return redis.pcall('eval')"),
        "-ERR a script cannot run scripts|"
    );
    assert_eq!(eval("return 1"), ":1|");
}

#[test]
fn a_command_panic_unwinds_through_the_script() {
    let script = "pcall(function() coroutine.wrap(function() redis.call('panic') end)() end)";
    let panic = std::panic::catch_unwind(|| eval(script)).unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"a command that has a bug"));
    assert_eq!(eval("return #KEYS"), ":2|");
}

#[test]
fn a_lua_error_outside_a_protected_call_fails_only_the_script() {
    let raised = engine::with_engine(|engine| {
        engine.build_snapshot(
            super::super::base_snapshot_key(Version::V2, false),
            |lua| -> Result<(), Error> {
                lua.push_nil();
                lua.raise()
            },
        )
    });
    assert_eq!(
        raised.err(),
        Some(Error::from_static("ERR the script was stopped"))
    );
    assert_eq!(eval("return 1"), ":1|");
}

/// An embedding application may already have a mapping at the fixed address of Lua's heap (the arena).
#[test]
fn scripts_fail_if_the_arena_address_is_taken() {
    if !is_child_process() {
        let expected = "-ERR scripts cannot run in this process: the address 0x1000000000 of their \
                        memory is taken|";
        assert_eq!(
            run_in_child_process("scripts_fail_if_the_arena_address_is_taken"),
            expected
        );
        return;
    }
    let address = std::ptr::without_provenance_mut(arena::BASE_ADDRESS + (1 << 20));
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE;
    // SAFETY: maps a new page without replacing any mapping.
    let page = unsafe { libc::mmap(address, 4096, libc::PROT_READ, flags, -1, 0) };
    assert_eq!(page, address);
    println!("found {}", eval("return 1"));
}
