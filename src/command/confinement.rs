//! Whether a script is confined to the slot of its keys, so that it needs only that shard.
//!
//! With `script-undeclared-keys slot` or `no`, every script is. With `yes`, a script is if its code proves it: each
//! call names a fixed command and takes the keys from `KEYS` ([`lua::calls_of`]). Such a script gives the same
//! result on one shard as on all, so the proof is local to a node and not part of the log.

use std::sync::Arc;

use foldhash::HashMap;

use crate::base::limits::{SCRIPT_ANALYSED_BYTES_MAX, SCRIPT_PROOFS_MAX};
use crate::base::slot::slot_of;
use crate::catalog::{Catalog, Undeclared};
use crate::command::lua::{self, CallSite};
use crate::net::resp::{Args, parse_int};

use super::families::script::limits;
use super::families::script::scripts::Sha;
use super::spec::{Keys, Spec};
use super::split::Split;
use super::table::by_name;

/// Identifies the code that a request runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptName {
    Script(Sha),
    Function,
}

impl ScriptName {
    /// The code that an `EVAL`, `EVALSHA` or `FCALL` runs, and the slot of its keys: 0 without keys. `None` for another
    /// command, for a malformed one, and for keys of several slots.
    pub fn of(spec: &Spec, args: Args<'_>) -> Option<(ScriptName, u16)> {
        let name = match spec.name {
            "eval" | "eval_ro" => ScriptName::Script(Sha::of(args.at(1)?)),
            "evalsha" | "evalsha_ro" => ScriptName::Script(Sha::parse(args.at(1)?)?),
            "fcall" | "fcall_ro" => ScriptName::Function,
            _ => return None,
        };
        let count = usize::try_from(parse_int(args.at(2)?)?).ok()?;
        let mut slots = args.iter_from(3).take(count).map(slot_of);
        let slot = slots.next().unwrap_or(0);
        slots.all(|other| other == slot).then_some((name, slot))
    }
}

/// One shard's cache of verdicts.
#[derive(Default)]
pub struct Confinement {
    proofs: HashMap<Sha, bool>,
    last: Option<(Arc<Catalog>, ScriptName, bool)>,
}

impl Confinement {
    /// Whether the script touches only the slot of its keys at the log position of `catalog`. The same on every shard.
    #[inline]
    pub fn holds(&mut self, catalog: &Arc<Catalog>, name: &ScriptName) -> bool {
        if let Some((known, last, holds)) = &self.last
            && Arc::ptr_eq(known, catalog)
            && last == name
        {
            return *holds;
        }
        let holds = self.decide(catalog, name);
        self.last = Some((catalog.clone(), *name, holds));
        holds
    }

    fn decide(&mut self, catalog: &Catalog, name: &ScriptName) -> bool {
        let is_enforced = catalog.undeclared_keys() != Undeclared::All;
        let ScriptName::Script(sha) = name else {
            return is_enforced;
        };
        // A new script is added to every shard's catalog.
        let Some(script) = catalog.script(sha.as_bytes()) else {
            return false;
        };
        if self.proofs.len() >= SCRIPT_PROOFS_MAX {
            self.proofs.clear();
        }
        let prove = || is_proven(script.body, limits(catalog).version);
        is_enforced || *self.proofs.entry(*sha).or_insert_with(prove)
    }
}

fn is_proven(source: &[u8], version: lua::Version) -> bool {
    source.len() <= SCRIPT_ANALYSED_BYTES_MAX
        && lua::calls_of(source, version).is_some_and(|calls| calls.iter().all(uses_declared_keys))
}

fn uses_declared_keys(call: &CallSite) -> bool {
    let Some(spec) = by_name(&call.command).filter(|spec| spec.subcommands.is_empty()) else {
        return false;
    };
    // Not `PUBLISH`: the messages of a connection's scripts must stay in order.
    if matches!(spec.name, "time" | "ping" | "echo") {
        return true;
    }
    let Keys::Range { first, last, step } = spec.keys else {
        return false;
    };
    let count = call.is_key.len() as i32;
    let uses_other_database = matches!(spec.name, "copy" | "move");
    let has_unknown_keys = call.has_more && !(0..count).contains(&last);
    let end = if last < 0 {
        count + last
    } else {
        last.min(count - 1)
    };
    let mut keys = (first..=end).step_by(step as usize);
    Split::is_independent(spec)
        && !uses_other_database
        && !has_unknown_keys
        && keys.all(|at| call.is_key[at as usize])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proven(source: &str) -> bool {
        is_proven(source.as_bytes(), lua::Version::V2)
    }

    #[test]
    fn scripts_that_use_only_declared_keys_are_confined() {
        for source in [
            "return 1",
            "#!lua flags=no-writes\nreturn redis.call('GET', KEYS[1])",
            "local n=redis.call('incr',KEYS[1]) if n==1 then redis.call('expire',KEYS[1],60) end return n",
            "if redis.call('get',KEYS[1])==ARGV[1] then return server.pcall('del',KEYS[1]) end return 0",
            "local key, rcall = KEYS[1], redis.call return rcall('hset', key, unpack(ARGV))",
            "local key = KEYS[1] local function get() return redis.call('get', key) end return get()",
            "for i = 1, #KEYS do redis.call('mset', KEYS[i], ARGV[i]) end return redis.status_reply('OK')",
            "local key = ARGV[1] == 'a' and KEYS[1] or KEYS[2] return redis.call('llen', KEYS[2]), key",
            "local t = redis.call('time') redis.call('zadd', KEYS[1], t[1], cjson.encode({a = KEYS[1]}))",
            "for _, v in ipairs(ARGV) do redis.call('rpush', KEYS[1], v) end",
        ] {
            assert!(proven(source), "{source}");
        }
    }

    #[test]
    fn scripts_that_may_use_undeclared_keys_are_not_confined() {
        for source in [
            "return redis.call('get', 'k')",
            "return redis.call('get', ARGV[1])",
            "return redis.call('get', KEYS[1] .. ':x')",
            "return redis.call(ARGV[1], KEYS[1])",
            "return redis.call(unpack(ARGV))",
            "return redis.call('get', unpack(ARGV))",
            "return redis.call('del', KEYS[1], unpack(ARGV))",
            "return redis.call('del', KEYS[1], ARGV[1])",
            "return redis.call('mset', KEYS[1], 1, 'k', 2)",
            "return redis.call('rename', KEYS[1], 'k')",
            "return redis.call('sort', KEYS[1], 'by', 'w*')",
            "return redis.call('move', KEYS[1], 1)",
            "return redis.call('dbsize')",
            "return redis.call('publish', KEYS[1], 'm')",
            "redis.call('select', 1) return redis.call('get', KEYS[1])",
            "KEYS[1] = 'k' return redis.call('get', KEYS[1])",
            "local t = KEYS t[1] = 'k' return redis.call('get', KEYS[1])",
            "local t = {KEYS} t[1][1] = 'k' return redis.call('get', KEYS[1])",
            "local t = ARGV[1] and KEYS or {} t[1] = 'k' return redis.call('get', KEYS[1])",
            "table.insert(KEYS, 1, 'k') return redis.call('get', KEYS[1])",
            "local function keys() return KEYS end keys()[1] = 'k' return redis.call('get', KEYS[1])",
            "_G.KEYS[1] = 'k' return redis.call('get', KEYS[1])",
            "getfenv().redis.call('get', 'k')",
            "loadstring(ARGV[1])()",
            "pcall(redis.call, 'get', 'k')",
            "redis[ARGV[1]]('get', 'k')",
            "for name, call in next, redis do call('get', 'k') end",
            "for _ in redis.call, 'get', 'k' do end",
            "local k = KEYS[1] if ARGV[1] then k = 'k' end return redis.call('get', k)",
            "local k = KEYS[1] for i = 1, 2 do redis.call('get', k) k = 'k' end",
            "local k = KEYS[1] local function f() k = 'k' end f() return redis.call('get', k)",
            "local k = KEYS[1] local function f() return redis.call('get', k) end k = 'k' return f()",
            "local k local function f() k = 'k' end k = KEYS[1] f() return redis.call('get', k)",
            "local c local function f() return c('get', 'k') end c = redis.call return f()",
            "local function f(KEYS) return redis.call('get', KEYS[1]) end return f({'k'})",
            "local k = KEYS[1] local function f() return function() k = 'k' end end f()() redis.call('get', k)",
            "local k, f = ARGV[1], nil
             if #KEYS > 0 then k = KEYS[1] f = function() return redis.call('get', k) end end
             local function g() k = 'k' end g() return f()",
            "local k, f, g = KEYS[1]
             for i = 1, 2 do
                 if i == 1 then f = function() return redis.call('get', k) end else g = function() k = 'k' end end
             end g() return f()",
            "return (",
        ] {
            assert!(!proven(source), "{source}");
        }
    }
}
