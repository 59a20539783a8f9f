//! Executes the commands that a script or custom command calls (`redis.call`), and checks which commands and keys it
//! may use.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::base::limits::SCRIPT_RECOUNTED_BYTES_MAX;
use crate::base::metrics::count_error_reply;
use crate::base::slot::{Placement, slot_of};
use crate::catalog::{Catalog, Feature, UndeclaredKeys};
use crate::command::lua::{self, Server};
use crate::data::acl::{Permission, User};
use crate::net::resp::{Args, Error, OwnedArgs, Protocol, Reply, parse_int};

use super::access::takes_value_for_get_option;
use super::context::Context;
use super::eventual::{STATE_UNSUPPORTED, eventual_db_error, rejection_error};
use super::families::keys::reads_access_clock;
use super::families::pubsub::Fanout;
use super::introspect::command_under;
use super::levels::parse_with_prefix_under;
use super::once::node_dependent_reply_error;
use super::permission::{PermissionDenial, check_permission};
use super::placement::placement;
use super::replicaof::READ_ONLY;
use super::resolve::resolve_with;
use super::runner::Listener;
use super::script_cost::ValueSizes;
use super::script_data::{DataGrowth, is_oversized_reply_error};
use super::script_stop::{StopControl, rerun_request};
use super::script_undo;
use super::session::parse_database;
use super::spec::{Flags, KeyScope, Outcome, Route, Spec};
use super::subscriber_counts::{SubscriberCountKind, SubscriberCounts, receiver_kinds};
use super::transaction::for_each_db_key;

/// The interface through which a script runs nested commands. Implemented in `runner.rs`.
pub(super) trait RunNested {
    /// Runs a nested command; `context` is that of the outer command.
    fn run(
        &mut self,
        context: &mut Context<'_>,
        spec: &'static Spec,
        db: u8,
        args: Args<'_>,
    ) -> Reply<'static>;

    /// Like [`RunNested::run`], for a command that no client sent: it is left out of the statistics and the slow log.
    fn run_untimed(
        &mut self,
        context: &mut Context<'_>,
        spec: &'static Spec,
        db: u8,
        args: Args<'_>,
    ) -> Reply<'static>;

    /// Reports and propagates the key changes that the outer command made itself, rather than through nested commands.
    fn report_changes(&mut self, context: &mut Context<'_>, spec: &Spec, args: Args<'_>);

    /// The listener for the script's effects.
    fn listener(&mut self) -> &mut dyn Listener;
}

/// Which keys a script may touch.
pub(super) enum AllowedKeys<'a> {
    /// Any key. The field holds the keys that the script declared.
    All(&'a [&'a [u8]]),
    /// Keys in these hash slots. Commands that may access keys in other slots are rejected.
    Slots(Vec<u16>),
    /// Only these keys, in this database.
    Named(u8, &'a [&'a [u8]]),
}

impl<'a> AllowedKeys<'a> {
    /// The keys allowed for a script that declares `keys`. They depend on `script-undeclared-keys`, and on whether the
    /// script has access to the other shards' keyspaces.
    pub fn for_script(
        catalog: &Catalog,
        context: &Context<'_>,
        keys: &'a [&'a [u8]],
    ) -> AllowedKeys<'a> {
        // A script that was proven to keep to its keys runs without the other shards' keyspaces.
        let is_confined = !context.dataset.is_complete();
        if catalog.is_eventually_consistent(context.db) {
            return AllowedKeys::Named(context.db as u8, keys);
        }
        match catalog.undeclared_keys() {
            UndeclaredKeys::All if !is_confined => AllowedKeys::All(keys),
            UndeclaredKeys::All | UndeclaredKeys::Slot => {
                AllowedKeys::Slots(keys.iter().map(|key| slot_of(key)).collect())
            }
            UndeclaredKeys::None => AllowedKeys::Named(context.db as u8, keys),
        }
    }

    fn allows_key(&self, db: u8, key: &[u8]) -> bool {
        match self {
            AllowedKeys::All(_) => true,
            AllowedKeys::Slots(slots) => slots.contains(&slot_of(key)),
            AllowedKeys::Named(allowed_db, keys) => *allowed_db == db && keys.contains(&key),
        }
    }

    /// Whether a command with this key scope may run.
    fn allows_scope(&self, scope: KeyScope) -> bool {
        match self {
            AllowedKeys::All(_) => true,
            AllowedKeys::Slots(_) => scope <= KeyScope::Slot,
            AllowedKeys::Named(..) => scope == KeyScope::Named,
        }
    }
}

/// Handles the calls of one running script, and holds the state that lasts from one call to the next.
pub(super) struct ScriptCallHandler<'s, 'c> {
    context: &'s mut Context<'c>,
    runner: &'s mut dyn RunNested,
    allowed_keys: AllowedKeys<'s>,
    is_read_only: bool,
    /// Whether these are the calls of a custom command, and the script that has called it may write afterwards. All their
    /// replies must then be the same on every replica.
    may_outer_script_write: bool,
    /// Whether the script has read an access clock. Replicas may take different paths from there, so it must have no
    /// further effect.
    has_read_access_clock: bool,
    /// Whether the script may call `DENYOOM` commands: memory is not full, or the script is exempt or has already
    /// written.
    allows_denyoom: bool,
    /// The database that the script has selected. The connection's selection is unaffected.
    db: u8,
    /// The work units that the last call costs the script's budget; see [`Server::last_call_work`].
    last_call_work: u64,
    data_growth: DataGrowth,
    /// The arguments of the `EVAL` or `FCALL`.
    args: Args<'s>,
    /// The Pub/Sub subscriber counts stored in the script's log entry, decoded on first use.
    subscriber_counts: Option<SubscriberCounts<'s>>,
    /// Whether the next cross-slot access should be reported; see [`ScriptCallHandler::report_cross_slot`].
    should_report_cross_slot: bool,
    /// `Some` while a Lua script runs.
    stop_control: Option<StopControl>,
    /// The error of the last call, which is not counted yet.
    last_error: Option<Error>,
    /// The last error that Redis would not have given. If the script ends with it, the server has stopped the script.
    limit_error: Option<Error>,
    /// The channels whose counts were guessed, and the total length of their names. If there are any, the script is undone
    /// and runs again.
    channels_to_recount: (BTreeSet<Vec<u8>>, usize),
}

impl<'s, 'c> ScriptCallHandler<'s, 'c> {
    pub fn new(
        context: &'s mut Context<'c>,
        runner: &'s mut dyn RunNested,
        args: Args<'s>,
        allowed_keys: AllowedKeys<'s>,
        is_read_only: bool,
        allows_full_memory: bool,
    ) -> ScriptCallHandler<'s, 'c> {
        ScriptCallHandler {
            db: context.db as u8,
            should_report_cross_slot: context.is_origin,
            allows_denyoom: allows_full_memory || !context.is_memory_full,
            may_outer_script_write: context.may_caller_write
                && context.supports(Feature::NestedCustomCommands),
            context,
            runner,
            allowed_keys,
            is_read_only,
            has_read_access_clock: false,
            last_call_work: 0,
            data_growth: DataGrowth::new(None),
            args,
            subscriber_counts: None,
            stop_control: None,
            last_error: None,
            limit_error: None,
            channels_to_recount: Default::default(),
        }
    }

    /// Runs a Lua script or function. Unlike a custom command, it can be stopped, and may add only so much data.
    pub fn run_lua(
        mut self,
        catalog: &Catalog,
        is_function: bool,
        run: impl FnOnce(&mut dyn Server) -> Reply<'static>,
    ) -> Outcome<'static> {
        self.data_growth = DataGrowth::new(catalog.script_data_bytes_max());
        self.stop_control = Some(StopControl::new(
            self.context,
            is_function,
            self.is_read_only,
        ));
        if !self.is_read_only && self.context.supports(Feature::UndoneScripts) {
            self.context.sink.open_undo_log();
        }
        let outcome = match run(&mut self) {
            Reply::Error(error) => Err(error),
            reply => Ok(reply),
        };
        let outcome = self.finish(outcome);
        // An error that has ended the script is counted as the script's reply.
        let has_ended_script = |last: &mut Error| {
            outcome
                .as_ref()
                .is_err_and(|error| error.0.starts_with(&*last.0))
        };
        self.last_error.take_if(has_ended_script);
        self.count_last_error();
        outcome
    }

    /// Commits or undoes a Lua script. Returns its reply, given the `outcome` of its code.
    fn finish(&mut self, outcome: Outcome<'static>) -> Outcome<'static> {
        let ends_with = |limit: &Error| {
            let error = outcome.as_ref().err();
            error.is_some_and(|error| error.0.starts_with(&*limit.0))
        };
        let is_stopped = self.limit_error.as_ref().is_some_and(ends_with);
        let control = self.stop_control.take().expect("a Lua script has one");
        let (channels, _) = &self.channels_to_recount;
        let rerun = (!channels.is_empty() && control.may_rerun())
            .then(|| rerun_request(channels.iter().map(Vec::as_slice)));
        let outcome = control.finish(outcome, self.runner.listener());
        if !is_stopped && rerun.is_none() {
            self.commit();
            return outcome;
        }
        let is_undone = self.context.sink.undo.is_open();
        if is_undone {
            self.context.undo_script();
        }
        match rerun {
            Some(request) => Err(request),
            None if is_undone
                || self.is_read_only && self.context.supports(Feature::UndoneScripts) =>
            {
                outcome.map_err(lua::without_effect)
            }
            None => outcome,
        }
    }

    fn commit(&mut self) {
        if self.context.sink.undo.is_open() {
            let fanout = self.fanout();
            script_undo::commit(self.context, self.runner.listener(), fanout);
        }
    }

    /// Notes that `error` is due to a limit of this server.
    #[cold]
    fn at_limit(&mut self, error: Error) -> Error {
        self.limit_error = Some(error.clone());
        error
    }

    fn count_last_error(&mut self) {
        if let Some(error) = self.last_error.take().filter(|_| self.context.is_origin) {
            count_error_reply(&error.0);
        }
    }

    fn before_effect(&mut self) -> Result<(), Error> {
        if self.has_read_access_clock {
            return Err(EFFECT_AFTER_ACCESS_CLOCK);
        }
        self.stop_control
            .as_mut()
            .map_or(Ok(()), StopControl::before_effect)
    }

    fn run(&mut self, args: Args<'_>) -> Result<Reply<'static>, Error> {
        let spec = self.resolve_command(args)?;
        let is_v1 = !self.context.supports(Feature::ScriptExtensions);
        // `WAITAOF` is flagged `noscript` as in Redis 7.2, but from cluster version 2 on scripts may call it, as in
        // later Redis releases.
        if spec.flags.has(Flags::NOSCRIPT) && (is_v1 || spec.name != "waitaof") {
            return Err(NOT_ALLOWED_IN_SCRIPT);
        }
        if let Some(user) = self.context.user.clone()
            && let Err(denied) = self.check_permission(&user, spec, args)
        {
            self.runner
                .listener()
                .on_acl_denial(&user, denied, spec, args);
            return Err(denied.error_in_script(&user, spec));
        }
        if self.is_read_only && spec.flags.has(Flags::WRITE) {
            return Err(WRITE_IN_READ_ONLY_SCRIPT);
        }
        let is_eventually_consistent = self
            .context
            .catalog
            .is_eventually_consistent(self.db.into());
        if spec.writes()
            && !is_eventually_consistent
            && self.context.latest_catalog().has_active_source()
            && !self.context.is_from_source()
        {
            return Err(READ_ONLY);
        }
        if spec.route == Route::Session {
            return self.run_without_keys(spec, args);
        }
        if self.context.is_reply_stored
            && let Some(error) = node_dependent_reply_error(spec)
        {
            return Err(self.at_limit(error));
        }
        if is_eventually_consistent && let Some(error) = eventual_db_error(spec, args) {
            return Err(self.at_limit(error));
        }
        // A script that was logged just before its database became eventual runs on the hidden, replicated one.
        if is_eventually_consistent && spec.is_custom() && !self.context.script_mode.is_unlogged {
            return Err(self.at_limit(rejection_error(spec, args)));
        }
        if !self.allows_denyoom && spec.flags.has(Flags::DENYOOM) {
            return Err(Error::OUT_OF_MEMORY);
        }
        if spec.writes() {
            self.before_effect()?;
        }
        // Once a script has written, `maxmemory` no longer rejects its calls, so that it does not stop halfway.
        self.allows_denyoom |= spec.flags.has(Flags::WRITE);
        match self.allowed_keys {
            AllowedKeys::All(declared) => self.report_cross_slot(declared, spec, args),
            _ => self
                .check_keys(spec, args)
                .map_err(|error| self.at_limit(error))?,
        }
        let (context, db) = (&*self.context, self.db);
        // Redis flags `DIGEST` and `DELEX` as fast, although they may hash an entire value.
        let is_fast = spec.flags.has(Flags::FAST) && !matches!(spec.name, "digest" | "delex");
        self.last_call_work = match (is_fast, is_v1) {
            (true, _) => 0,
            (false, true) => ValueSizes { context, db }.work_v1(spec, args),
            (false, false) => ValueSizes { context, db }.work_known_before_run(spec, args),
        };
        let charge = self
            .data_growth
            .before_call(&ValueSizes { context, db }, spec, args)
            .map_err(|error| self.at_limit(error))?;
        self.runner.listener().on_script_call(db, spec, args);
        let reply = self.run_command(spec, args);
        let context = &*self.context;
        let sizes = ValueSizes { context, db };
        self.data_growth
            .after_call(charge, &sizes, (spec, args), &reply);
        if !is_fast && !is_v1 {
            self.last_call_work += sizes.work_known_after_run(spec, args, &reply);
        }
        Ok(reply)
    }

    /// Runs a call that has passed all checks.
    #[inline]
    fn run_command(&mut self, spec: &'static Spec, args: Args<'_>) -> Reply<'static> {
        if reads_access_clock(spec, self.context)
            && self.context.local_shard().is_none()
            && !self.may_outer_script_write
        {
            // From here on, a limit may stop the script on only some replicas, so it must have nothing to undo.
            let has_effect = (self.stop_control.as_ref()).is_some_and(StopControl::has_effect);
            if has_effect && self.context.sink.undo.is_open() {
                return Reply::Error(self.at_limit(ACCESS_CLOCK_AFTER_EFFECT));
            }
            self.has_read_access_clock = true;
        }
        let context = &mut *self.context;
        context.may_caller_write =
            self.may_outer_script_write || (!self.is_read_only && !self.has_read_access_clock);
        (context.in_script, context.sink.scanned_units) = (true, 0);
        context.reply_bytes_max = self.data_growth.limit();
        let reply = self.runner.run(context, spec, self.db, args);
        (context.in_script, context.may_caller_write) = (false, false);
        context.reply_bytes_max = None;
        reply
    }

    fn check_permission(
        &self,
        user: &User,
        spec: &Spec,
        args: Args<'_>,
    ) -> Result<(), PermissionDenial> {
        match takes_value_for_get_option(spec, args, self.context.catalog.version()) {
            true => check_permission(
                user,
                spec,
                OwnedArgs::new([args.get(0), args.get(1), b"", b"get"]).args(),
            ),
            false => check_permission(user, spec, args),
        }
    }

    /// Whether every replica has this custom command.
    pub fn is_deployed(&self, spec: &Spec) -> bool {
        self.context
            .catalog
            .is_command_deployed(spec.name.as_bytes())
    }

    /// Resolves a script's command among those available at the current cluster version.
    fn resolve_command(&self, args: Args<'_>) -> Result<&'static Spec, Error> {
        let catalog = self.context.catalog;
        let has_effect = !self.is_read_only || self.context.is_reply_stored;
        if has_effect && !self.context.script_mode.is_unlogged {
            super::custom::stop_if_unregistered(catalog, args.try_get(0).unwrap_or_default());
        }
        let is_known = |spec: &Spec| catalog.version() >= spec.version;
        let renames = self.context.renames.deployed_in(catalog);
        match resolve_with(args, |name| renames.find(name)) {
            Ok(spec) if is_known(spec) => Ok(spec),
            Err(error)
                if error.0.starts_with("ERR wrong number")
                    && renames.find(args.get(0)).is_some_and(is_known) =>
            {
                Err(WRONG_ARITY)
            }
            _ => Err(Error::from_static(
                "ERR Unknown Redis command called from script",
            )),
        }
    }

    /// Checks that the custom command `spec` may access `key` directly, without a nested command. Then runs `action` on
    /// the shard that owns the key.
    ///
    /// # Errors
    /// The command may not access the key, or may not write it.
    pub fn with_key_access<R>(
        &mut self,
        (spec, args): (&Spec, Args<'_>),
        key: &[u8],
        writes: bool,
        action: impl FnOnce(&mut Context<'_>) -> R,
    ) -> Result<R, Error> {
        // A write exposes the current value, so it needs read permission too.
        let may_access_key = |user: &User| {
            let mut selectors = user.selectors().iter();
            selectors.any(|selector| {
                selector.may_run(spec.id, args.try_get(1))
                    && selector.may_access_key(key, Permission::READ)
                    && (!writes || selector.may_access_key(key, Permission::WRITE))
            })
        };
        if !self.context.user.as_deref().is_none_or(may_access_key) {
            return Err(Error::from_static(
                "NOPERM No permissions to access a key that the command uses",
            ));
        }
        if self.context.script_mode.is_unlogged {
            return Err(STATE_UNSUPPORTED);
        }
        if writes {
            self.check_writable()?;
            if !self.allows_denyoom {
                return Err(Error::OUT_OF_MEMORY);
            }
        }
        if !self.allowed_keys.allows_key(self.db, key) {
            let name = String::from_utf8_lossy(key);
            return Err(self.undeclared_key_error(&format!("the key '{name}'")));
        }
        if matches!(self.allowed_keys, AllowedKeys::All(_))
            && std::mem::take(&mut self.should_report_cross_slot)
        {
            self.runner.listener().on_cross_slot_access();
        }
        let db = usize::from(self.db);
        // Restore the keyspaces and the selected database even if the embedding application's code panics.
        let result = self.context.on_shard_of(key, |context| {
            let selected = std::mem::replace(&mut context.db, db);
            let result = catch_unwind(AssertUnwindSafe(|| action(context)));
            context.db = selected;
            result
        });
        if !writes {
            self.runner.listener().on_direct_read(key);
        }
        self.runner.report_changes(self.context, spec, args);
        result.or_else(|panic| resume_unwind(panic))
    }

    /// Checks that the script may write.
    ///
    /// # Errors
    /// The script is read-only, or the cluster replicates from a source.
    fn check_writable(&self) -> Result<(), Error> {
        if self.is_read_only {
            return Err(WRITE_IN_READ_ONLY_SCRIPT);
        }
        if self.has_read_access_clock {
            return Err(EFFECT_AFTER_ACCESS_CLOCK);
        }
        match self.context.latest_catalog().has_active_source() {
            true => Err(READ_ONLY),
            false => Ok(()),
        }
    }

    /// Tells the listener if a call accesses keys outside the slot of the script's declared keys, which a cluster of
    /// several Raft groups would reject. Does so at most once per script, and only on the node that the client is
    /// connected to.
    #[inline]
    fn report_cross_slot(&mut self, declared: &[&[u8]], spec: &Spec, args: Args<'_>) {
        let is_declared = || spec.is_single_key() && declared.first() == Some(&args.get(1));
        if !self.should_report_cross_slot || is_declared() {
            return;
        }
        let home_slot = declared.first().map(|key| Placement::Slot(slot_of(key)));
        let is_confined = match placement(spec, args) {
            Placement::Anywhere => matches!(spec.route, Route::Read | Route::Write),
            called => Some(called) == home_slot,
        };
        if !is_confined {
            self.should_report_cross_slot = false;
            self.runner.listener().on_cross_slot_access();
        }
    }

    /// Checks a call's keys against [`AllowedKeys`].
    ///
    /// # Errors
    /// The command would touch a key that the script may not access.
    fn check_keys(&self, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
        let mut undeclared = None;
        let catalog = self.context.latest_catalog();
        let scope = for_each_db_key(catalog, spec, self.db, args, &mut |db, key| {
            if !self.allowed_keys.allows_key(db, key) {
                undeclared.get_or_insert_with(|| String::from_utf8_lossy(key).into_owned());
            }
        });
        let subject = match undeclared {
            Some(key) => format!("the key '{key}'"),
            None if !self.allowed_keys.allows_scope(scope) => "keys".to_string(),
            None => return Ok(()),
        };
        Err(self.undeclared_key_error(&subject))
    }

    fn undeclared_key_error(&self, subject: &str) -> Error {
        let is_partitioned = self.context.catalog.is_partitioned();
        // A script can store the error text in a key, so log entries of older cluster versions must replay with the old
        // wording.
        let advice = match self.context.supports(Feature::RevisedTexts) {
            true => "pass them after",
            false => "name them behind",
        };
        Error::new(match self.allowed_keys {
            AllowedKeys::Slots(_) if is_partitioned && self.context.catalog.is_cluster_scope() => {
                format!(
                    "ERR Script attempted to access {subject} outside the slot of its declared keys: a script needs one \
                     slot, so {}",
                    super::placement::HASH_TAG_ADVICE
                )
            }
            AllowedKeys::Slots(_) if is_partitioned => format!(
                "ERR Script attempted to access {subject} outside the slot of its declared keys"
            ),
            _ if self.context.script_mode.is_unlogged => format!(
                "ERR Script attempted to access {subject} that it does not declare: in an eventual database, all keys \
                 must be declared"
            ),
            _ => format!(
                "ERR Script attempted to access {subject} that it does not declare: {advice} numkeys, or set \
                 script-undeclared-keys to yes"
            ),
        })
    }

    fn run_without_keys(&mut self, spec: &'static Spec, args: Args<'_>) -> Outcome<'static> {
        let timing = self.runner.listener().start_nested(spec, args);
        let reply = self.keyless_reply(spec, args)?;
        let listener = self.runner.listener();
        listener.on_script_call(self.db, spec, args);
        listener.finish_nested(spec, args, timing, &reply);
        Ok(reply)
    }

    /// The total number of a channel's subscribers of the given kinds, from the counts stored in the script's log
    /// entry.
    ///
    /// # Errors
    /// The channel was not counted, and the subscriptions are too many to list.
    fn subscriber_count(
        &mut self,
        channel: &[u8],
        kinds: &[SubscriberCountKind],
    ) -> Result<i64, Error> {
        let Some(bytes) = self.context.subscriber_counts else {
            return Ok(1);
        };
        let counts = self
            .subscriber_counts
            .get_or_insert_with(|| SubscriberCounts::for_script(bytes, self.args));
        let found = counts.subscriber_count(channel, kinds);
        if found.needs_recount && counts.is_listing_refused() {
            return Err(self.at_limit(TOO_MANY_SUBSCRIPTIONS));
        }
        let (channels, bytes) = &mut self.channels_to_recount;
        if found.needs_recount
            && !self.has_read_access_clock
            && self
                .stop_control
                .as_ref()
                .is_some_and(StopControl::may_rerun)
            && *bytes + channel.len() < SCRIPT_RECOUNTED_BYTES_MAX
            && channels.insert(channel.to_vec())
        {
            *bytes += channel.len() + 1;
        }
        Ok(found.count)
    }

    /// How the script's messages reach the other nodes; `None` if this node does not publish them.
    fn fanout(&self) -> Option<Fanout> {
        // In an eventually consistent database, only the node that the client is connected to publishes. Normally no
        // other node runs the script, but a script that entered the Raft log just before the database became eventually
        // consistent runs on every replica.
        let (catalog, is_origin) = (self.context.catalog, self.context.is_origin);
        match catalog.is_eventually_consistent(self.db.into()) {
            true => is_origin.then_some(Fanout::Cluster),
            false => Some(Fanout::Replica { is_origin }),
        }
    }

    fn publish(&mut self, spec: &'static Spec, args: Args<'_>) -> Outcome<'static> {
        if self.is_read_only {
            return Err(WRITE_IN_READ_ONLY_SCRIPT);
        }
        self.before_effect()?;
        let receivers = self.subscriber_count(args.get(1), receiver_kinds(spec))?;
        if self.context.sink.undo.is_open() {
            let charged = self.data_growth.before_message(self.context, args);
            charged.map_err(|error| self.at_limit(error))?;
            script_undo::hold_message(self.context, spec, args);
        } else if let Some(fanout) = self.fanout() {
            self.runner.listener().publish(spec, args, fanout);
        }
        Ok(Reply::Int(receivers))
    }

    /// `PUBSUB NUMSUB|SHARDNUMSUB [channel ..]`
    fn count_subscribers(&mut self, args: Args<'_>, kind: SubscriberCountKind) -> Outcome<'static> {
        let mut pairs = Vec::new();
        for channel in args.iter_from(2) {
            let count = self.subscriber_count(channel, &[kind])?;
            pairs.extend([Reply::bulk_owned(channel), Reply::Int(count)]);
        }
        Ok(Reply::Array(pairs))
    }

    /// Runs the keyless commands whose reply is the same on every replica, and rejects the others.
    fn keyless_reply(
        &mut self,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Result<Reply<'static>, Error> {
        Ok(match spec.name {
            "ping" if args.len() > 2 => return Err(WRONG_ARITY),
            "ping" => match args.try_get(1) {
                Some(text) => Reply::bulk_owned(text),
                None => Reply::Simple("PONG"),
            },
            "echo" => Reply::bulk_owned(args.get(1)),
            "select" => {
                let db = parse_database(args.get(1))?;
                self.context.check_same_consistency_mode(db.into())?;
                self.db = db;
                Reply::Ok
            }
            "time" => {
                let now_ms = self.context.now_ms;
                let parts = [now_ms / 1000, now_ms % 1000 * 1000];
                Reply::bulks(parts.map(|part| part.to_string()))
            }
            name if name == "command" || name.starts_with("command|") => {
                let catalog = self.context.catalog;
                command_under(
                    args,
                    catalog.version(),
                    self.context.renames.deployed_in(catalog),
                )?
            }
            _ if !self.context.supports(Feature::ScriptExtensions) => {
                return Err(NOT_ALLOWED_IN_SCRIPT);
            }
            "publish" | "spublish" => self.publish(spec, args)?,
            "pubsub|numsub" => self.count_subscribers(args, SubscriberCountKind::Channel)?,
            "pubsub|shardnumsub" => {
                self.count_subscribers(args, SubscriberCountKind::ShardChannel)?
            }
            "cluster|keyslot" => Reply::Int(slot_of(args.get(2)).into()),
            // These do not block in a script, and return zero because the real acknowledgement counts would differ
            // between nodes.
            "wait" => validate_wait_args(args).map(|()| Reply::Int(0))?,
            "waitaof" => validate_wait_args(args).map(|()| Reply::Array(vec![Reply::Int(0); 2]))?,
            _ => return Err(self.at_limit(NOT_ALLOWED_IN_SCRIPT)),
        })
    }
}

/// Validates the arguments of `WAIT` and `WAITAOF`: integers, the last of which is a timeout.
fn validate_wait_args(args: Args<'_>) -> Result<(), Error> {
    let numbers: Option<Vec<i64>> = args.iter_from(1).map(parse_int).collect();
    match numbers.ok_or(Error::NOT_INTEGER)?[..] {
        [.., ..0] => Err(Error::from_static("ERR timeout is negative")),
        _ => Ok(()),
    }
}

const WRITE_IN_READ_ONLY_SCRIPT: Error =
    Error::from_static("ERR Write commands are not allowed from read-only scripts.");
const EFFECT_AFTER_ACCESS_CLOCK: Error = Error::from_static(
    "ERR a script cannot write or publish after OBJECT IDLETIME or OBJECT FREQ, whose replies differ between \
     replicas. Read them with EVAL_RO, and write in another call",
);
const TOO_MANY_SUBSCRIPTIONS: Error = Error::from_static(
    "ERR there are too many subscriptions to count those of a channel whose name the script builds. Pass the channel \
     as a key or an argument",
);
const ACCESS_CLOCK_AFTER_EFFECT: Error = Error::from_static(
    "ERR a script that has written or published cannot call OBJECT IDLETIME or OBJECT FREQ, whose replies differ \
     between replicas. Read them in another call",
);
const NOT_ALLOWED_IN_SCRIPT: Error =
    Error::from_static("ERR This Redis command is not allowed from script");
const WRONG_ARITY: Error =
    Error::from_static("ERR Wrong number of args calling Redis command from script");

impl Server for ScriptCallHandler<'_, '_> {
    fn call(&mut self, args: Args<'_>, protocol: Protocol) -> Reply<'static> {
        let before = self.context.resp3;
        self.context.resp3 = protocol == Protocol::Resp3;
        let reply = self.run(args).unwrap_or_else(Reply::Error);
        self.context.resp3 = before;
        self.count_last_error();
        if let Reply::Error(error) = &reply {
            self.last_error = Some(error.clone());
            if is_oversized_reply_error(error) {
                self.on_limit(error);
            }
        }
        reply
    }

    fn on_limit(&mut self, error: &Error) {
        self.limit_error = Some(error.clone());
    }

    fn on_progress(&mut self) {
        if let Some(control) = &mut self.stop_control {
            control.on_progress(self.context.catalog, self.args, self.runner.listener());
        }
    }

    fn last_call_work(&mut self) -> u64 {
        std::mem::take(&mut self.last_call_work)
    }

    fn may_call(&mut self, args: Args<'_>) -> Result<bool, Error> {
        let spec = self.resolve_command(args)?;
        // The keys of `WITH` depend on the names of this node, so check the command that it wraps.
        if spec.name == "with" && self.context.supports(Feature::LoggedRenames) {
            let (_, inner) = parse_with_prefix_under(args, self.context.renames)?;
            return self.may_call(args.skip(inner));
        }
        let user = self.context.user.as_deref();
        Ok(user.is_none_or(|user| self.check_permission(user, spec, args).is_ok()))
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        let text = String::from_utf8_lossy(text);
        match level {
            0 => tracing::debug!("script log: {text}"),
            1 => tracing::debug!("script log: {text}"),
            2 => tracing::info!("script log: {text}"),
            _ => tracing::warn!("script log: {text}"),
        }
    }
}
