//! Runs each connection's requests over several slots in order, and those that `ordered-pipelines` chains to them.
//! Consecutive commands run as one transaction, so that a pipeline shares its commits. Under `ordered-pipelines`, the
//! writes that are queued behind a refused one are refused too.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use crate::base::error::Unavailable;
use crate::node::groups::ForwardedCommandReply;
use crate::rt;
use crate::shard::ForwardedCommand;
use crate::shard::connection_order::{ConnectionId, connection};

use super::Transactions;
use super::coordinator::Purpose;
use super::merge::{Room, Terms, can_merge, merge, unmerge};
use super::sharing::Shared;

/// The connections that have a task.
pub type Pipelines = BTreeMap<ConnectionId, Pipeline>;

#[derive(Default)]
pub struct Pipeline {
    requests: VecDeque<ForwardedCommand>,
    /// How many of the first requests have waited behind one that timed out.
    overdue_count: usize,
}

impl Pipeline {
    /// Takes the first request and those that can run with it, and says whether they are overdue.
    fn take_run(&mut self) -> Option<(Rc<[ForwardedCommand]>, bool)> {
        let first = self.requests.front()?;
        let (terms, mut room) = (Terms::of(first), Room::new(first));
        let fits = |one: &&ForwardedCommand| {
            // Reads on their own need no locks.
            can_merge(one)
                && (one.caller.is_read || !first.caller.is_read)
                && Terms::of(one) == terms
                && room.take(one)
        };
        let (count, is_overdue) = (
            self.requests.iter().take_while(fits).count().max(1),
            self.overdue_count > 0,
        );
        self.overdue_count = self.overdue_count.saturating_sub(count);
        Some((self.requests.drain(..count).collect(), is_overdue))
    }
}

fn refusal_of_write(reply: &ForwardedCommandReply) -> Option<Unavailable> {
    let reason = reply.result.as_ref().err()?;
    (reason.had_no_effect() && !reply.caller.is_read).then(|| reason.clone())
}

impl Transactions {
    /// Queues requests whose placement is `SeveralSlots`. Their connections have no other kind of request in flight.
    pub fn queue_transactions(self: &Rc<Self>, requests: Vec<ForwardedCommand>, is_overdue: bool) {
        let mut started = Vec::new();
        for request in requests {
            let (id, mut pipelines) = (connection(&request.caller), self.pipelines.borrow_mut());
            started.extend((!pipelines.contains_key(&id)).then_some(id));
            let pipeline = pipelines.entry(id).or_default();
            pipeline.requests.push_back(request);
            if is_overdue {
                pipeline.overdue_count = pipeline.requests.len();
            }
        }
        for id in started {
            rt::spawn(self.clone().run_pipeline(id));
        }
    }

    async fn run_pipeline(self: Rc<Self>, id: ConnectionId) {
        let pipelines = &self.pipelines;
        let take_run = || pipelines.borrow_mut().get_mut(&id)?.take_run();
        let send = |reply: ForwardedCommandReply| {
            if let Some(pipeline) = pipelines
                .borrow_mut()
                .get_mut(&id)
                .filter(|_| reply.has_timed_out)
            {
                pipeline.overdue_count = pipeline.requests.len();
            }
            let refusal = refusal_of_write(&reply);
            self.forwarding.push_reply(reply);
            refusal
        };
        let mut refusal = None;
        while let Some((run, mut is_overdue)) = take_run() {
            if run.len() > 1
                && refusal.is_none()
                && let Some(replies) = self.run_merged(&run, &mut is_overdue).await
            {
                replies.into_iter().for_each(|reply| drop(send(reply)));
                continue;
            }
            for request in &*run {
                let reply = match refusal.clone().filter(|_| !request.caller.is_read) {
                    Some(reason) => ForwardedCommandReply::failed(request.caller, reason),
                    None => {
                        self.coordinate(request, Purpose::Request, is_overdue, None)
                            .await
                    }
                };
                is_overdue |= reply.has_timed_out;
                let is_ordered = self.node.catalog().orders_pipelines();
                refusal = send(reply).filter(|_| is_ordered).or(refusal);
            }
        }
        pipelines.borrow_mut().remove(&id);
    }

    /// Runs requests in a transaction: a shared one if possible, else their own. Returns `None` if they have not run.
    async fn run_merged(
        self: &Rc<Self>,
        run: &Rc<[ForwardedCommand]>,
        is_overdue: &mut bool,
    ) -> Option<Vec<ForwardedCommandReply>> {
        if !*is_overdue {
            match self.share(run, None).await {
                Shared::Replies(replies) => return Some(replies),
                Shared::Returned { has_timed_out } => *is_overdue = has_timed_out,
                Shared::Conflict => unreachable!("a pipeline watches no key"),
            }
        }
        let merged = self
            .coordinate(&merge(&[], run.iter()), Purpose::Request, *is_overdue, None)
            .await;
        *is_overdue |= merged.has_timed_out;
        unmerge(run.iter(), &merged)
    }
}
