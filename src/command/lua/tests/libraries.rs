//! Tests of function libraries. The expected error messages are those of Redis.

use super::*;

fn load(body: &str) -> Result<Library, String> {
    let source = format!("#!lua name=mylib\n{body}");
    load_library(source.as_bytes(), Version::default()).map_err(|error| error.0.into())
}

fn call(source: &str, function: &str) -> String {
    let mut server = MockServer::default();
    let reply = call_function(
        "mylib",
        source.as_bytes(),
        function.as_bytes(),
        &server.input(),
        &mut server,
    );
    let mut bytes = Vec::new();
    encode(&reply, Protocol::Resp2, &mut bytes);
    String::from_utf8_lossy(&bytes).replace("\r\n", "|")
}

#[test]
fn load_returns_the_registered_functions() {
    let library = load(
        "redis.register_function('g', function() end)
         redis.register_function{
             function_name = 'f', callback = function() end, description = 'what',
             flags = {'no-writes', 'ALLOW-STALE'}}
         redis.register_function(5, function() end)
         redis.log(redis.LOG_NOTICE, 'loaded')
         return 5",
    );
    let function = |name: &str, description: Option<&str>, flags| Function {
        name: name.into(),
        description: description.map(str::to_string),
        flags,
    };
    let plain = ScriptFlags {
        has_shebang: true,
        ..ScriptFlags::default()
    };
    let flags = ScriptFlags {
        no_writes: true,
        allow_stale: true,
        ..plain
    };
    let expected = Library {
        name: "mylib".into(),
        functions: vec![
            function("5", None, plain),
            function("f", Some("what"), flags),
            function("g", None, plain),
        ],
    };
    assert_eq!(library, Ok(expected));
}

#[test]
fn invalid_library_shebangs_are_rejected() {
    let register = "\nredis.register_function('f', function() end)";
    const INVALID_NAME_ERROR: &str = "Library names can only contain letters, numbers, or underscores(_) and \
                            must be at least one character long";
    for (line, expected) in [
        ("", "Missing library metadata"),
        ("return 1", "Missing library metadata"),
        ("#!lua", "Library name was not given"),
        ("#!lua name=a-b", INVALID_NAME_ERROR),
        ("#!lua name=", INVALID_NAME_ERROR),
        (
            "#!lua name=a name=b",
            "Invalid metadata value, name argument was given multiple times",
        ),
        ("#!lua name=a foo=b", "Invalid metadata value given: foo=b"),
        ("#!js name=a", "Engine 'js' not found"),
        ("#!lua name=\"a", "Invalid library metadata"),
    ] {
        let error = load_library(format!("{line}{register}").as_bytes(), Version::V2).unwrap_err();
        assert_eq!(error.0, format!("ERR {expected}"), "{line}");
    }
    assert!(load_library(format!("#!LUA NAME=a{register}").as_bytes(), Version::V2).is_ok());
    let error = load_library(b"#!lua name=a", Version::V2).unwrap_err();
    assert_eq!(error.0, "ERR Invalid library metadata");
    assert_eq!(load(""), Err("ERR No functions registered".into()));
    assert_eq!(
        load("return )"),
        Err("ERR Error compiling function: user_function:2: unexpected symbol near ')'".into())
    );
}

#[test]
fn load_time_errors_match_redis() {
    for (body, expected) in [
        (
            "foo()",
            "user_function:2: Script attempted to access nonexistent global variable 'foo'",
        ),
        (
            "redis.call('x')",
            "user_function:2: Script attempted to access nonexistent global variable 'call'",
        ),
        (
            "x = 1",
            "user_function:2: Attempt to modify a readonly table",
        ),
        (
            "local x = math.random()",
            "user_function:2: Script attempted to access nonexistent global variable 'math'",
        ),
        (
            "redis.register_function()",
            "wrong number of arguments to redis.register_function",
        ),
        (
            "redis.register_function('a')",
            "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
        ),
        (
            "redis.register_function({}, 1)",
            "first argument to redis.register_function must be a string",
        ),
        (
            "redis.register_function('a', 1)",
            "second argument to redis.register_function must be a function",
        ),
        (
            "redis.register_function{}",
            "redis.register_function must get a function name argument",
        ),
        (
            "redis.register_function{function_name = 'a'}",
            "redis.register_function must get a callback argument",
        ),
        (
            "redis.register_function{function_name = {}}",
            "function_name argument given to redis.register_function must be a string",
        ),
        (
            "redis.register_function{callback = 1}",
            "callback argument given to redis.register_function must be a function",
        ),
        (
            "redis.register_function{description = {}}",
            "description argument given to redis.register_function must be a string",
        ),
        (
            "redis.register_function{flags = 1}",
            "flags argument to redis.register_function must be a table representing function flags",
        ),
        (
            "redis.register_function{flags = {'x'}}",
            "unknown flag given",
        ),
        (
            "redis.register_function{flags = {{}}}",
            "unknown flag given",
        ),
        (
            "redis.register_function{x = 1}",
            "unknown argument given to redis.register_function",
        ),
        (
            "redis.register_function{[{}] = 1}",
            "named argument key given to redis.register_function is not a string",
        ),
        (
            "redis.register_function('f g', function() end)",
            "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        ),
        (
            "local r = redis.register_function r('f', r) r('f', r)",
            "Function already exists in the library",
        ),
    ] {
        let expected = format!("ERR Error registering functions: ERR {expected}");
        assert_eq!(load(body), Err(expected), "{body}");
    }
    assert_eq!(
        load("while true do end"),
        Err("ERR Error registering functions: FUNCTION LOAD timeout".into())
    );
}

const LIBRARY_SOURCE: &str = "#!lua name=mylib
local calls, register = 0, redis.register_function
register('fail', function() return redis.call('nope') end)
register('unknown', function() return foo end)
register('global', function() return KEYS end)
register('late', function() register('x', function() end) end)
register('write', function() x = 1 end)
register('given', function(keys, args) return {#keys, keys[2], args[1], redis.call('echo', 'x')} end)
register('count', function() calls = calls + 1 return calls end)
register('random', function() return math.random(1, 1) end)";

#[test]
fn functions_run_from_the_loaded_library_state() {
    for (function, expected) in [
        (
            "fail",
            "-ERR Unknown Redis command called from script script: fail, on @user_function:3.|",
        ),
        (
            "unknown",
            "-ERR user_function:4: Script attempted to access nonexistent global variable 'foo' script: unknown, on @user_function:4.|",
        ),
        (
            "global",
            "-ERR user_function:5: Script attempted to access nonexistent global variable 'KEYS' script: global, on @user_function:5.|",
        ),
        (
            "late",
            "-ERR redis.register_function can only be called on FUNCTION LOAD command script: late, on @user_function:6.|",
        ),
        (
            "write",
            "-ERR user_function:7: Attempt to modify a readonly table script: write, on @user_function:7.|",
        ),
        ("given", "*4|:2|$2|k2|$2|a1|$1|x|"),
        ("random", ":1|"),
    ] {
        assert_eq!(call(LIBRARY_SOURCE, function), expected);
    }
    // Each call starts from the state right after loading, so the counter does not persist between calls.
    assert_eq!(
        [call(LIBRARY_SOURCE, "count"), call(LIBRARY_SOURCE, "count")],
        [":1|", ":1|"]
    );
    // A different library with the same name replaces the cached one.
    let other = "#!lua name=mylib\nredis.register_function('count', function() return 'other' end)";
    assert_eq!(call(other, "count"), "$5|other|");
    assert_eq!(call(LIBRARY_SOURCE, "count"), ":1|");
}

#[test]
fn script_shebangs_are_parsed_and_validated() {
    let flags = ScriptFlags {
        has_shebang: true,
        ..ScriptFlags::default()
    };
    let read_only = ScriptFlags {
        no_writes: true,
        allow_oom: true,
        ..flags
    };
    for (script, expected) in [
        ("return 1", Ok(ScriptFlags::default())),
        ("#!lua\nreturn 1", Ok(flags)),
        ("#!lua flags=\nreturn 1", Ok(flags)),
        (
            "#!lua  \"flags=no-writes,allow-oom\" \nreturn 1",
            Ok(read_only),
        ),
        ("#!lua", Err("Invalid script shebang")),
        (
            "#!lua flags=x\n",
            Err("Unexpected flag in script shebang: x"),
        ),
        (
            "#!lua flags=no-writes,\n",
            Err("Unexpected flag in script shebang: "),
        ),
        ("#!lua name=a\n", Err("Unknown lua shebang option: name=a")),
        (
            "#!python\n",
            Err("Unexpected engine in script shebang: #!python"),
        ),
        ("#!LUA\n", Err("Unexpected engine in script shebang: #!LUA")),
        ("#!\n", Err("Unexpected engine in script shebang: #!")),
        ("#!lua \"\n", Err("Invalid engine in script shebang")),
        (
            "#!lua\nreturn )",
            Err("Error compiling script (new function): user_script:2: unexpected symbol near ')'"),
        ),
    ] {
        let expected = expected.map_err(|text| Error::new(format!("ERR {text}")));
        assert_eq!(
            check_script(script.as_bytes(), Version::V2),
            expected,
            "{script}"
        );
        if let Err(error) = expected {
            let mut server = MockServer::default();
            let reply = run(script, script.as_bytes(), &server.input(), &mut server);
            assert_eq!(reply, error.into());
        }
    }
    assert!(eval("#!lua\nreturn foo").contains("user_script:2:"));
}
