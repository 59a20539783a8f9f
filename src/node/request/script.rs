//! Logs scripts as provisional and sends them again (`command/script_stop.rs`), refuses requests because of long
//! scripts, and handles `SCRIPT KILL`, `FUNCTION KILL` and `SCRIPT DEBUG`.

use futures::future::OptionFuture;

use crate::base::config::Durability;
use crate::base::hint::unlikely;
use crate::base::limits::SCRIPT_PROVISIONAL_BYTES_MAX;
use crate::catalog::Feature;
use crate::client::{Client, Clients, Flow, ProvisionalScript, Request, fail_now, reply_now};
use crate::command::session::ReplyMode;
use crate::command::subscriber_counts::may_need_recount;
use crate::command::{Spec, runs_script, script_fingerprint};
use crate::features::pubsub::Scripts;
use crate::net::resp::{Args, Error, Failure, OwnedArgs, Reply};
use crate::node::core::busy_core::is_refused_while_busy;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Continuation, CoreRequest, CoreResponse};
use crate::node::raft_core::RaftCore;
use crate::node::script_watch::{KillOutcome, busy_error};
use crate::rt;

use super::features::subscription_requests;
use super::handlers::SessionHandlers;

pub(super) const HANDLERS: SessionHandlers = &[
    ("script|kill", |engine, client, request| {
        kill(engine, client, request.id, false)
    }),
    ("function|kill", |engine, client, request| {
        kill(engine, client, request.id, true)
    }),
    ("script|debug", |_, client, request| {
        let result = match request.args.is(2, "no") {
            true => Ok(Reply::Ok),
            false => Err(Error::from_static("ERR there is no debugger for scripts")),
        };
        reply_now(client, result)
    }),
];

/// Kills this node's scripts or functions. If it runs none, asks the other nodes.
fn kill(engine: &mut Engine, client: &mut Client, id: u64, is_function: bool) -> Flow {
    match engine.outbox.scripts.watch.kill(is_function) {
        KillOutcome::NotBusy if engine.has_other_nodes() => {
            let query = CoreRequest::KillPeerScripts { is_function };
            engine.query_raft_core(client, id, query, Continuation::Done)
        }
        outcome => match outcome.into_result(is_function) {
            Ok(()) => reply_now(client, Ok(Reply::Ok)),
            Err(failure) => fail_now(client, failure),
        },
    }
}

/// On the Raft core: kills the scripts or functions of the other nodes, in all groups.
pub(super) fn kill_on_peers(
    raft: &RaftCore,
    is_function: bool,
    respond: impl FnOnce(CoreResponse) + 'static,
) {
    let groups = raft.groups.clone();
    rt::spawn(async move {
        let killed = OptionFuture::from(groups.as_ref().map(|groups| {
            groups
                .node
                .rpc()
                .kill_peer_scripts(groups.clients.other_nodes(), is_function)
        }));
        let result = killed
            .await
            .unwrap_or(KillOutcome::NotBusy)
            .into_result(is_function);
        respond(CoreResponse::from_result(result));
    });
}

impl Engine {
    /// Routes a script, as a provisional one unless that would slow its client down and no count depends on it.
    pub(super) fn route_script(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        durability: Option<Durability>,
    ) -> Flow {
        let Request { id, spec, args, .. } = request;
        let may_be_provisional = self.catalog.supports(Feature::ProvisionalScripts)
            && client.session.reply_mode == ReplyMode::On
            && client.session.transaction.is_none()
            && args.wire_len() <= SCRIPT_PROVISIONAL_BYTES_MAX;
        let mut is_provisional = may_be_provisional && !client.script.is_pipelining(self.now_ms);
        if may_be_provisional
            && !is_provisional
            && self
                .outbox
                .pubsub
                .uses_computed_channel(&self.catalog, spec, args)
        {
            client.script.is_encoding = true;
            let is_counted = self.count_subscribers(client, id, Scripts::Single(spec, args));
            client.script.is_encoding = false;
            if !is_counted {
                return Flow::Retry;
            }
            let counts = client.subscriber_counts.as_ref();
            let counts = counts.and_then(|pending| pending.counts.as_deref());
            is_provisional = counts.is_some_and(may_need_recount);
        }
        let seq = client.next_reply_seq();
        client.script.is_encoding = is_provisional;
        let flow = self.route_by_placement(client, request, durability);
        client.script.is_encoding = false;
        if is_provisional && flow == Flow::Continue && client.awaits_reply(seq) {
            let script = ProvisionalScript {
                client_id: id,
                spec,
                args: OwnedArgs::new(args.iter_from(0)),
                durability,
                reruns: self.outbox.scripts.reruns.clone(),
                is_recounted: false,
            };
            client.script.keep(script.into(), Some(seq));
        }
        flow
    }

    /// Sends the provisional scripts again that have stopped at their first write, or lacked a subscriber count. Returns whether it sent any.
    #[inline]
    pub(in crate::node) fn rerun_scripts(&mut self, clients: &mut impl Clients) -> bool {
        if !unlikely(!self.outbox.scripts.reruns.borrow().is_empty()) {
            return false;
        }
        let mut has_sent = false;
        for id in self.outbox.scripts.reruns.take() {
            let Some(client) = clients.client(id) else {
                continue;
            };
            let Some(mut script) = client.script.take_rerun() else {
                continue;
            };
            let (spec, args) = (script.spec, script.args.args());
            // The second run may name other channels than the first. A third then gets all counts.
            let is_provisional =
                !script.is_recounted && !client.script.channels_to_recount.is_empty();
            let seq = client.next_reply_seq();
            client.script.is_encoding = is_provisional;
            let flow =
                self.route_by_placement(client, Request::new(id, spec, args), script.durability);
            client.script.is_encoding = false;
            if flow == Flow::Retry {
                client.script.keep(script, None);
                self.outbox.scripts.reruns.borrow_mut().push(id);
            } else {
                client.subscriber_counts = None;
                client.script.channels_to_recount = Vec::new();
                has_sent = true;
                if is_provisional && flow == Flow::Continue && client.awaits_reply(seq) {
                    script.is_recounted = true;
                    client.script.keep(script, Some(seq));
                }
            }
        }
        has_sent
    }

    /// The error for a request while a script is overdue, or for a script that has just exceeded the work limit.
    pub(super) fn long_script_error(
        &self,
        client: &Client,
        spec: &Spec,
        args: Args<'_>,
    ) -> Option<Failure> {
        let scripts = &self.outbox.scripts;
        if is_refused_while_busy(&client.session, spec) {
            let is_leader_overdue =
                |after_ms| spec.writes() && scripts.watch.is_leader_overdue(after_ms);
            let on_leader = scripts.busy_after_ms.is_some_and(is_leader_overdue);
            if let Some(error) = scripts
                .watch
                .busy_error()
                .or(on_leader.then(|| busy_error(false)))
            {
                return Some(error.into());
            }
        }
        let may_be_refused = runs_script(spec) && scripts.watch.has_refused_scripts();
        let fingerprint = may_be_refused.then(|| script_fingerprint(&self.catalog, args))?;
        scripts.watch.refusal(fingerprint).map(Failure::from)
    }

    /// Counts the subscribers that `scripts` may publish to. Returns false while the request must wait for the counts.
    pub(super) fn count_subscribers(
        &mut self,
        client: &mut Client,
        id: u64,
        scripts: Scripts<'_>,
    ) -> bool {
        let (has_peers, out) = (self.has_other_nodes(), &mut self.outbox);
        let node = (&*self.catalog, has_peers);
        out.pubsub
            .collect_script_counts(client, scripts, node, |query, cores| {
                let requests =
                    subscription_requests(cores, has_peers.then_some(self.layout.raft_core), query);
                self.scatter_gather.scatter(
                    &mut out.mailbox,
                    (id, 0),
                    Continuation::SubscriberCounts,
                    requests,
                )
            })
    }
}
