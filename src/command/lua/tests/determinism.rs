//! Tests that equal inputs give equal results, regardless of earlier scripts, the thread or the process.

use std::thread;

use super::*;

/// A script that returns values that vary between runs in stock Lua: table addresses, the order of table and function
/// keys, random numbers and memory usage.
const NONDETERMINISM_PROBE: &str = "
    local t, found = {}, {tostring({}), tostring(print_or_nil == nil), collectgarbage('count') .. ''}
    for i = 1, 20 do t[{}] = i t[function() end] = -i t['k' .. i] = i * 100 end
    for _, value in pairs(t) do found[#found + 1] = value end
    found[#found + 1] = tostring(math.random())
    found[#found + 1] = tostring(2 ^ 0.5 * math.sin(1) * math.exp(1.1))
    for i = 1, 100 do redis.call('echo', tostring({}), i / 3) end
    return found";

fn run_probe() -> (Vec<u8>, Vec<String>) {
    let mut server = MockServer::default();
    let script = NONDETERMINISM_PROBE.replace("print_or_nil", "KEYS[3]");
    let reply = server.eval(script.as_bytes());
    assert!(reply.starts_with(b"*"), "{}", reply.escape_ascii());
    (reply, server.calls)
}

#[test]
fn results_do_not_depend_on_earlier_scripts() {
    let first = run_probe();
    eval("KEYS[1] = {} for i = 1, 1e5 do ARGV[i] = {} end");
    eval("getmetatable(''), x = 1, 2");
    eval("pcall(string.rep, 'x', 1e8)");
    eval("pcall(string.rep, 'x', 1e10)");
    assert_eq!(run_probe(), first);
    // The result is also the same after many other scripts have passed through the cache of compiled scripts.
    for index in 0..2000 {
        eval(&format!("return {index}"));
    }
    assert_eq!(run_probe(), first);
}

#[test]
fn results_do_not_depend_on_the_thread() {
    let expected = run_probe();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..50 {
                    assert_eq!(run_probe(), expected);
                }
            });
        }
    });
}

/// The first script blocks inside `redis.call` while a second thread runs [`NONDETERMINISM_PROBE`], which must
/// therefore use another Lua VM.
#[test]
fn scripts_run_in_parallel_with_equal_results() {
    struct ConcurrentProbe(Option<(Vec<u8>, Vec<String>)>);
    impl Server for ConcurrentProbe {
        fn call(&mut self, _: Args<'_>, _: Protocol) -> Reply<'static> {
            self.0 = Some(thread::spawn(run_probe).join().unwrap());
            Reply::Ok
        }

        fn may_call(&mut self, _: Args<'_>) -> Result<bool, Error> {
            Ok(true)
        }

        fn log(&mut self, _: u8, _: &[u8]) {}
    }
    let (script, mut server) = (b"return redis.call('ping')", ConcurrentProbe(None));
    let input = Input {
        keys: &[],
        args: &[],
        seed: 0,
        protocol: Protocol::Resp2,
        limits: Limits::default(),
    };
    run(&sha1(script), script, &input, &mut server);
    assert_eq!(server.0, Some(run_probe()));
}

/// Each child process has a different address space layout.
#[test]
fn results_do_not_depend_on_the_process() {
    if is_child_process() {
        let (reply, calls) = run_probe();
        println!("found {} {}", reply.escape_ascii(), calls.join(" "));
        return;
    }
    let (reply, calls) = run_probe();
    let expected = format!("{} {}", reply.escape_ascii(), calls.join(" "));
    let found = || run_in_child_process("results_do_not_depend_on_the_process");
    assert_eq!([found(), found()], [expected.clone(), expected]);
}

#[test]
fn limits_stop_a_script_at_the_same_point_in_every_run() {
    // The number of calls measures how far the script got.
    let calls_made = |limits| {
        let mut server = MockServer {
            limits,
            ..MockServer::default()
        };
        server.eval(
            b"local t = {} for i = 1, 1e9 do t[i % 5000] = {('x'):rep(i % 1000)}
              if i % 100 == 0 then pcall(redis.call, 'echo', i) end end",
        );
        server.calls.len()
    };
    let work = Limits {
        work: 10_000_000,
        ..Limits::default()
    };
    let memory = Limits {
        memory_bytes: 2 * 1024 * 1024,
        ..Limits::default()
    };
    for limits in [work, memory] {
        let expected = calls_made(limits);
        assert!(expected > 10, "{expected}");
        eval("local t = {} for i = 1, 1e5 do t[i] = {} end");
        assert_eq!(calls_made(limits), expected);
    }
}

#[test]
fn math_random_is_determined_by_the_seed() {
    let numbers = |seed| {
        let mut server = MockServer {
            seed,
            ..MockServer::default()
        };
        server.eval(b"return {math.random(1e9), math.random(1e9)}")
    };
    assert_eq!(numbers(7), numbers(7));
    assert_ne!(numbers(7), numbers(8));
}
