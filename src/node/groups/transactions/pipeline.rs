//! Runs each connection's requests over several slots in order, and those that `ordered-pipelines` chains to them.
//! Consecutive commands run as one transaction, so that a pipeline shares its commits. Under `ordered-pipelines`, the
//! writes that are queued behind a refused one are refused too.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use crate::base::error::Unavailable;
use crate::base::limits::{MERGED_ARGUMENTS_MAX, MERGED_BYTES_MAX};
use crate::command::mutation::{self, MutationHeader, Trailer};
use crate::command::{EXEC_ID, by_id, may_run_scripts};
use crate::net::resp::reply_len;
use crate::node::groups::ForwardedCommandReply;
use crate::rt;
use crate::shard::ForwardedCommand;
use crate::shard::connection_order::{ConnectionId, connection};

use super::Transactions;
use super::coordinator::elements;

/// The connections that have a task.
pub type Pipelines = BTreeMap<ConnectionId, Pipeline>;

#[derive(Default)]
pub struct Pipeline {
    requests: VecDeque<ForwardedCommand>,
    /// How many of the first requests have waited behind one that timed out.
    overdue_count: usize,
}

fn header_of(request: &ForwardedCommand) -> MutationHeader {
    mutation::parse_header(&request.command).expect("an encoded command")
}

/// Whether a request means the same inside a transaction.
fn can_merge(request: &ForwardedCommand) -> bool {
    let header = header_of(request);
    by_id(header.id).is_some_and(|spec| spec.id != EXEC_ID && spec.name != "msetnx")
        && mutation::trailer(&request.command, header, Trailer::SubscriberCounts).is_none()
}

impl Pipeline {
    /// Takes the first request and those that can run with it, and says whether they are overdue.
    fn take_run(&mut self) -> Option<(Vec<ForwardedCommand>, bool)> {
        let kind = |one: &ForwardedCommand| {
            (
                header_of(one).is_no_touch(),
                one.durability,
                one.caller.protocol,
            )
        };
        let (first, mut arguments, mut bytes) = (self.requests.front()?, 0, 0);
        let fits = |one: &&ForwardedCommand| {
            arguments += header_of(one).argument_count as usize;
            bytes += one.command.len();
            // Reads on their own need no locks.
            can_merge(one)
                && (one.caller.is_read || !first.caller.is_read)
                && kind(one) == kind(first)
                && arguments <= MERGED_ARGUMENTS_MAX
                && bytes <= MERGED_BYTES_MAX
        };
        let (count, is_overdue) = (
            self.requests.iter().take_while(fits).count().max(1),
            self.overdue_count > 0,
        );
        self.overdue_count = self.overdue_count.saturating_sub(count);
        Some((self.requests.drain(..count).collect(), is_overdue))
    }
}

fn merge(run: &[ForwardedCommand]) -> ForwardedCommand {
    let (commands, mut command) = (run.iter().map(|one| &one.command[..]), Vec::new());
    let arguments = Vec::from_iter([&[][..]].into_iter().chain(commands));
    mutation::write_slices(
        &mut command,
        EXEC_ID,
        mutation::NO_SINGLE_SLOT,
        0,
        &arguments,
    );
    if header_of(&run[0]).is_no_touch() {
        mutation::set_no_touch(&mut command);
    }
    let mut scripts = run.iter().filter(|one| may_run_scripts(header_of(one).id));
    if let Some(renames) =
        scripts.find_map(|one| mutation::trailer(&one.command, header_of(one), Trailer::Renames))
    {
        mutation::add_trailer(&mut command, 0, Trailer::Renames, renames);
    }
    ForwardedCommand { command, ..run[0] }
}

/// Divides the reply to a merged run. Returns `None` for an error after which each command may try on its own.
fn unmerge(
    run: &[ForwardedCommand],
    merged: &ForwardedCommandReply,
) -> Option<Vec<ForwardedCommandReply>> {
    let mut replies = elements(merged.bytes());
    if replies.is_none() && (run[0].caller.is_read || !merged.is_uncertain()) {
        return None;
    }
    let divide = |request: &ForwardedCommand| {
        let own = replies.as_mut().map(|rest| {
            reply_len(rest)
                .and_then(|length| rest.split_off(..length))
                .expect("a reply for each command")
        });
        ForwardedCommandReply {
            caller: request.caller,
            result: merged
                .result
                .clone()
                .map(|all| all.slice_ref(own.unwrap_or(&all))),
            fan_out_write_positions: merged.fan_out_write_positions.clone(),
            returned_command: None,
            ..*merged
        }
    };
    Some(run.iter().map(divide).collect())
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
            if run.len() > 1 && refusal.is_none() {
                let merged = self.coordinate(&merge(&run), is_overdue).await;
                if let Some(replies) = unmerge(&run, &merged) {
                    replies.into_iter().for_each(|reply| drop(send(reply)));
                    continue;
                }
                is_overdue |= merged.has_timed_out;
            }
            for request in &run {
                let reply = match refusal.clone().filter(|_| !request.caller.is_read) {
                    Some(reason) => ForwardedCommandReply::failed(request.caller, reason),
                    None => self.coordinate(request, is_overdue).await,
                };
                is_overdue |= reply.has_timed_out;
                let is_ordered = self.node.catalog().orders_pipelines();
                refusal = send(reply).filter(|_| is_ordered).or(refusal);
            }
        }
        pipelines.borrow_mut().remove(&id);
    }
}
