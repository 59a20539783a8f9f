//! What the user of a connection may not do. Where it may do everything, one flag says so, and nothing here is
//! asked.

use crate::catalog::Catalog;
use crate::client::Client;
use crate::clock;
use crate::command::mutation::Trailer;
use crate::command::{
    Flags, Group, REFUSED, Route, Spec, by_id, custom, mutation, permits, queued_command,
};
use crate::limits::BATCH_PATIENCE_MS;
use crate::node::core::engine::Engine;
use crate::node::core::outbox::Refused;
use crate::node::raft_status::Authority;
use crate::resp::{Args, Error};
use crate::session::Transaction;

use super::dispatch::Flow;

const UNKNOWN: Error = Error::fixed("NOAUTH Authentication required.");

/// Said while nobody has told this node who the cluster's users are.
pub(super) const LOADING: Error = Error::fixed(
    "LOADING this node is not part of its cluster yet, and does not know its users. Its messages say \
     why. To change its settings, start it again with others",
);

impl Engine {
    /// Why a request may not be carried out for its connection, which may not do everything, or has asked for
    /// nothing before.
    pub(super) fn denial(
        &mut self,
        client: &mut Client,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Option<Error> {
        if client.session.login.user().is_none() {
            if !self.knows_users() {
                return (!is_harmless(spec)).then_some(LOADING);
            }
            let default = self.users.default_user();
            client.session.login.begin(default, self.now_ms);
        }
        let login = &client.session.login;
        let user = login.user().filter(|_| !login.is_free())?;
        if login.is_stranger(user) {
            return (!spec.flags.has(Flags::NO_AUTH)).then_some(UNKNOWN);
        }
        let denied = permits(user, spec, args).err()?;
        let user = user.clone();
        client.session.last_command = spec.name;
        let refused = Refused {
            reason: denied.reason.name(),
            context: context_of(client),
            object: denied.object(spec, args),
            user: user.name(),
            client: client.line(),
        };
        self.out.note_refusal(&mut self.metrics, refused);
        Some(denied.error(&user, spec))
    }

    /// Of a request whose user nobody knows yet: it waits while the node may still hear from its cluster, as a
    /// write waits for a leader. None where it has waited long enough.
    pub(super) fn await_users(&self, client: &mut Client) -> Option<Flow> {
        let waited_ms = clock::steady_ms().saturating_sub(self.startup.served_ms);
        client.is_postponed = !self.knows_users() && waited_ms < BATCH_PATIENCE_MS;
        client.is_postponed.then_some(Flow::Wait)
    }

    /// Whether the catalog says who the users are, or this node alone does.
    pub(super) fn knows_users(&self) -> bool {
        self.stand.standing.authority == Authority::Alone || self.catalog.has_begun()
    }

    /// Whether a connection would have to give a password before it is served.
    pub fn is_stranger(&self, client: &Client) -> bool {
        let login = &client.session.login;
        let user = login.user().unwrap_or(self.users.default_user());
        !login.is_free() && login.is_stranger(user)
    }

    /// Whether a connection may be told of every key that begins with one of these, changed by whomever.
    pub(super) fn may_follow(&self, client: &Client, prefixes: &[&[u8]]) -> bool {
        let login = &client.session.login;
        let Some(user) = login.user().filter(|_| !login.is_free()) else {
            return true;
        };
        let may_follow = |prefix: &[u8]| {
            let mut selectors = user.selectors().iter();
            selectors.any(|one| one.may_read_from(prefix))
        };
        match prefixes {
            [] => may_follow(b""),
            prefixes => prefixes.iter().all(|prefix| may_follow(prefix)),
        }
    }

    /// Looks at queued commands once more now that `EXEC` has come: each that is not allowed any more answers
    /// with an error, in its place.
    #[cold]
    pub(super) fn look_at_queued(&mut self, client: &Client, transaction: &mut Transaction) {
        let Some(user) = client.session.login.user().cloned() else {
            return;
        };
        let mut spans = Vec::new();
        for queued in &mut transaction.queued {
            let Some((spec, db, args)) = queued_command(queued, &mut spans) else {
                continue;
            };
            if let Err(denied) = permits(&user, spec, args) {
                let refused = Refused {
                    reason: denied.reason.name(),
                    context: "multi",
                    object: denied.object(spec, args),
                    user: user.name(),
                    client: client.line(),
                };
                self.out.note_refusal(&mut self.metrics, refused);
                let error = denied.error_in_exec();
                queued.clear();
                let text = [error.0.as_bytes()];
                mutation::write_slices(queued, REFUSED, mutation::MANY, db, &text);
            }
        }
    }
}

/// Where a request was refused, as `ACL LOG` calls it.
pub(super) fn context_of(client: &Client) -> &'static str {
    match client.session.transaction {
        Some(_) => "multi",
        None => "toplevel",
    }
}

/// What anybody may ask of a node that is not part of its cluster yet: how it is, and nothing that changes
/// anything, or that tells of keys once there are some.
fn is_harmless(spec: &Spec) -> bool {
    let is_guarded = spec.flags.has(Flags::ADMIN)
        || spec.flags.has(Flags::PUBSUB)
        || spec.name == "client|tracking";
    spec.name == "ping"
        || (spec.route == Route::Session && spec.flags.has(Flags::STALE) && !is_guarded)
}

/// Appends a command of a connection as the log has it. With one that calls others goes the connection's user,
/// where that may not do everything.
#[inline]
pub(super) fn write_command(
    client: &Client,
    catalog: &Catalog,
    out: &mut Vec<u8>,
    (command, slot, db): (u16, u16, u8),
    args: Args<'_>,
) {
    let begin = out.len();
    custom::write(out, command, slot, db, args);
    if !client.session.login.is_free() {
        bind(client, command, begin, out);
    }
    mutation::note_spelling(out, begin, args.get(0), catalog.version());
    if let Some(counts) = client
        .census
        .as_ref()
        .and_then(|census| census.counts.as_ref())
    {
        mutation::add_trailer(out, begin, Trailer::Census, counts);
    }
}

#[cold]
fn bind(client: &Client, command: u16, begin: usize, out: &mut Vec<u8>) {
    let calls_others = by_id(command).is_some_and(|spec| spec.group == Group::Scripting);
    if let Some(user) = client.session.login.user().filter(|_| calls_others) {
        mutation::add_trailer(out, begin, Trailer::User, user.name());
    }
}
