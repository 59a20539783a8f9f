//! Decides whether a script is *confined*: whether it accesses only its declared keys or, if it runs on the shard that
//! owns all of them, their hash slots. A confined script involves only the shards of its keys.
//!
//! `script-undeclared-keys no` enforces the first, and `slot` the second, unless the script may publish.
//! Otherwise a script is confined only if static analysis ([`lua::find_call_sites`]) proves that each `redis.call` names
//! a constant command and takes its keys from `KEYS`. Such a script gives the same result on some shards as on all, so
//! each node runs the analysis itself, and the result is not stored in the Raft log. The analysis assumes that an
//! original name means its original command or none, so it must not be used if
//! [`Renames::reuse_a_name`](super::Renames::reuse_a_name).

use std::sync::{Arc, Weak};

use foldhash::HashMap;

use crate::base::limits::{SCRIPT_ANALYSED_BYTES_MAX, SCRIPT_ANALYSES_CACHED_MAX};
use crate::catalog::{Catalog, UndeclaredKeys};
use crate::command::lua::{self, CallSite};
use crate::net::resp::Args;

use super::families::script::effective_script_limits;
use super::families::script::scripts::Sha;
use super::multi_shard::MultiShardKind;
use super::once::ONCE_ID;
use super::spec::{KeyScope, Keys, Spec};
use super::table::by_original_name;
use super::transaction::{
    EXEC_ID, decode_queued_command, for_each_db_key_without_catalog, transaction_args,
};

/// A script or function that a command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScriptUse {
    /// `None` for a function.
    sha: Option<Sha>,
    reach: ScriptReach,
}

/// What is known about a command with scripts without the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScriptReach {
    /// One shard owns all its keys.
    pub is_on_one_shard: bool,
    /// It may publish, and there may be subscribers.
    pub may_reach_subscribers: bool,
}

impl ScriptUse {
    /// Replaces `found` with what an `EVAL`, `EVALSHA` or `FCALL` runs, or a transaction with such commands. Returns
    /// whether nothing else in the command can touch undeclared keys.
    pub fn find_all(
        (spec, args): (&Spec, Args<'_>),
        reach: ScriptReach,
        found: &mut Vec<ScriptUse>,
    ) -> bool {
        found.clear();
        let mut add = |spec: &Spec, args: Args<'_>| {
            let sha = match spec.name {
                "eval" | "eval_ro" => Some(Sha::from_body(args.try_get(1)?)),
                "evalsha" | "evalsha_ro" => Some(Sha::parse(args.try_get(1)?)?),
                "fcall" | "fcall_ro" => None,
                _ => return None,
            };
            found.push(ScriptUse { sha, reach });
            Some(())
        };
        let transaction = transaction_args(spec, args);
        let Some(transaction) = transaction.filter(|_| matches!(spec.id, EXEC_ID | ONCE_ID)) else {
            return add(spec, args).is_some();
        };
        let mut spans = Vec::new();
        transaction.iter_from(2).all(|queued| {
            decode_queued_command(queued, &mut spans).is_some_and(|(spec, db, args)| {
                add(spec, args).is_some()
                    || for_each_db_key_without_catalog(spec, db, args, &mut |_, _| {})
                        == KeyScope::Named
            })
        })
    }

    /// Whether running it may add a script to `catalog`, which may evict others.
    pub fn may_change(&self, catalog: &Catalog) -> bool {
        self.sha
            .is_some_and(|sha| catalog.script(sha.as_bytes()).is_none())
    }
}

/// One core's cache of which scripts are confined.
#[derive(Default)]
pub struct ConfinementCache {
    analysis_results: HashMap<(Sha, lua::Version), bool>,
    last_result: Option<(Weak<Catalog>, ScriptUse, bool)>,
}

impl ConfinementCache {
    /// Whether the script is confined, given the settings and cached scripts in `catalog`. Every core gets the same
    /// result.
    #[inline]
    pub fn is_confined(&mut self, catalog: &Arc<Catalog>, script: &ScriptUse) -> bool {
        if let Some((last_catalog, last, is_confined)) = &self.last_result
            && last_catalog.as_ptr() == Arc::as_ptr(catalog)
            && last == script
        {
            return *is_confined;
        }
        let is_confined = self.compute_is_confined(catalog, script);
        self.last_result = Some((Arc::downgrade(catalog), *script, is_confined));
        is_confined
    }

    fn compute_is_confined(&mut self, catalog: &Catalog, script: &ScriptUse) -> bool {
        let is_enforced = match catalog.undeclared_keys() {
            // The messages of one connection's scripts must stay in order, so one shard runs all those scripts.
            _ if script.reach.may_reach_subscribers => false,
            UndeclaredKeys::All => false,
            UndeclaredKeys::Slot => script.reach.is_on_one_shard,
            UndeclaredKeys::None => true,
        };
        let Some(sha) = script.sha else {
            return is_enforced;
        };
        // An uncached script needs all shards, since running it adds it to every shard's catalog.
        let Some(cached) = catalog.script(sha.as_bytes()) else {
            return false;
        };
        if self.analysis_results.len() >= SCRIPT_ANALYSES_CACHED_MAX {
            self.analysis_results.clear();
        }
        let version = effective_script_limits(catalog).version;
        let result = self.analysis_results.entry((sha, version));
        is_enforced || *result.or_insert_with(|| is_provably_confined(cached.body, version))
    }
}

fn is_provably_confined(source: &[u8], version: lua::Version) -> bool {
    source.len() <= SCRIPT_ANALYSED_BYTES_MAX
        && lua::find_call_sites(source, version)
            .is_some_and(|calls| calls.iter().all(uses_declared_keys))
}

fn uses_declared_keys(call: &CallSite) -> bool {
    let Some(spec) = by_original_name(&call.command).filter(|spec| spec.subcommands.is_empty())
    else {
        return false;
    };
    // These commands have no keys, and can run on any shard. `PUBLISH` is not among them, because the messages from one
    // connection's scripts must stay in order.
    if matches!(spec.name, "time" | "ping" | "echo") {
        return true;
    }
    let Keys::Range { first, last, step } = spec.keys else {
        return false;
    };
    let count = call.is_key.len() as i32;
    let uses_other_database = matches!(spec.name, "copy" | "move");
    let has_unknown_keys = call.is_variadic && !(0..count).contains(&last);
    let end = if last < 0 {
        count + last
    } else {
        last.min(count - 1)
    };
    let mut keys = (first..=end).step_by(step as usize);
    MultiShardKind::affects_only_keys(spec)
        && !uses_other_database
        && !has_unknown_keys
        && keys.all(|index| call.is_key[index as usize])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_confined(source: &str) -> bool {
        is_provably_confined(source.as_bytes(), lua::Version::V2)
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
            assert!(is_confined(source), "{source}");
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
            assert!(!is_confined(source), "{source}");
        }
    }
}
