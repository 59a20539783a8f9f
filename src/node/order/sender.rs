//! The sender of commands that another node runs and answers: those that a degraded follower proxies to its leader
//! (`proxy`), and those for the slots of another Raft group (`groups::forwarder`).
//!
//! It packs commands into RPCs (*calls*), tracks the calls in flight, gives up on unresponsive leaders, and decides
//! which commands may be sent again. Its users only choose what to send next, because they guarantee different orders:
//! a follower keeps all commands of its node in order, and the forwarder only those of each connection.
//!
//! Invariants
//! - A write is retried only if it has certainly not run.
//! - A read is not retried if it could then see a later write of its own connection. The leader logs it instead, with
//!   the other commands of its [`CallItem`], so that any replica can supply the reply (`outcomes`).

use std::collections::HashSet;

use bytes::Bytes;

use crate::base::config::Durability;
use crate::base::limits::{DEPOSED_LEADER_TIMEOUT_MS, ENTRY_BYTES_SOFT};
use crate::shard::Caller;
use crate::shard::connection_order::{ConnectionId, LaterWrites, connection};

use super::call_id::CallId;
use super::remote::{Outcome, RemoteReplies, RemoteRequest, decode_reply};

/// One or more commands that are sent, retried and failed together.
pub trait CallItem {
    /// The client of each command, including the commands that are not sent.
    fn callers(&self) -> &[Caller];

    /// The commands to send, as encoded by `command::mutation`, each with its client.
    fn commands(&self) -> impl Iterator<Item = (&Caller, &[u8])>;

    /// An upper bound on the size of the commands.
    fn bytes(&self) -> usize;

    fn durability(&self) -> Durability;
}

/// What became of an item when its call ended.
#[derive(Debug, PartialEq, Eq)]
pub enum ItemResult<'a> {
    /// One reply for each command that was sent. An empty reply says that another group serves the command's slot.
    /// `index` is the log index of the writes, or a later one.
    Replied {
        index: u64,
        replies: &'a mut [Bytes],
    },
    /// The item may be sent again.
    Retry,
    /// The item's clients must get `-UNCERTAIN`.
    Uncertain,
}

/// The items of one RPC. `Target` identifies the leader that it goes to.
pub struct Call<Target, Item> {
    target: Target,
    items: Vec<Item>,
    connections: HashSet<ConnectionId>,
    command_count: usize,
    read_count: usize,
    bytes: usize,
    needs_all_voters: bool,
}

impl<Target, Item: CallItem> Call<Target, Item> {
    pub fn new(target: Target) -> Self {
        Call {
            target,
            items: Vec::new(),
            connections: HashSet::new(),
            command_count: 0,
            read_count: 0,
            bytes: 0,
            needs_all_voters: false,
        }
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn items(&self) -> &[Item] {
        &self.items
    }

    pub fn has_commands(&self) -> bool {
        self.command_count > 0
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the call has a command from the connection of `caller`.
    pub fn has_connection(&self, caller: &Caller) -> bool {
        self.connections.contains(&connection(caller))
    }

    /// Whether `item` fits into the call. An oversized item gets a call to itself. The leader accepts or rejects a call
    /// as a whole, so durability `all` is not mixed with other levels.
    pub fn accepts(&self, item: &Item) -> bool {
        let fits = self.bytes + item.bytes() <= ENTRY_BYTES_SOFT;
        let same_durability = self.needs_all_voters == (item.durability() == Durability::All);
        !self.has_commands() || fits && same_durability
    }

    pub fn push(&mut self, item: Item) {
        assert!(self.accepts(&item), "the item does not fit into the call");
        self.needs_all_voters = item.durability() == Durability::All;
        for (caller, command) in item.commands() {
            self.connections.insert(connection(caller));
            self.command_count += 1;
            self.read_count += usize::from(caller.is_read);
            self.bytes += command.len();
        }
        self.items.push(item);
    }

    fn request(&self) -> RemoteRequest<'_> {
        let mut request = RemoteRequest::default();
        let has_reads_and_writes = (1..self.command_count).contains(&self.read_count);
        let retryable = has_reads_and_writes.then(|| self.retryable_items());
        for (at, item) in self.items.iter().enumerate() {
            for (caller, command) in item.commands() {
                request.push_from(caller, command);
                if !caller.is_read {
                    request.raise_durability(item.durability());
                } else if retryable.as_ref().is_some_and(|retryable| !retryable[at]) {
                    request.log_last_read();
                }
            }
        }
        request
    }

    /// For each item, whether it may be sent again although the call may have run.
    fn retryable_items(&self) -> Vec<bool> {
        LaterWrites::retryable_items(self.items.iter().map(Item::callers))
    }
}

struct CallInFlight<Target, Item> {
    id: u64,
    call: Call<Target, Item>,
    deadline_ms: Option<u64>,
    /// Since when the leader that the call was sent to has been replaced.
    deposed_since_ms: Option<u64>,
    /// The call was sent with a [`CallId`], so the successor of a deposed leader can tell its outcome.
    has_call_id: bool,
}

/// The calls in flight. The user does the I/O: it sends [`Sender::request`], and passes the outcome to
/// [`Sender::finish`].
pub struct Sender<Target, Item> {
    in_flight: Vec<CallInFlight<Target, Item>>,
    last_id: u64,
    /// See [`CallId::sender`].
    random_id: u64,
}

impl<Target, Item> Default for Sender<Target, Item> {
    fn default() -> Self {
        Sender {
            in_flight: Vec::new(),
            last_id: 0,
            random_id: rand::random(),
        }
    }
}

impl<Target, Item: CallItem> Sender<Target, Item> {
    /// Records that `call` is in flight, and returns its id.
    pub fn start(&mut self, call: Call<Target, Item>, deadline_ms: Option<u64>) -> u64 {
        self.last_id += 1;
        self.in_flight.push(CallInFlight {
            id: self.last_id,
            call,
            deadline_ms,
            deposed_since_ms: None,
            has_call_id: false,
        });
        self.last_id
    }

    pub fn calls(&self) -> impl Iterator<Item = &Call<Target, Item>> {
        self.in_flight.iter().map(|sent| &sent.call)
    }

    /// The request of call `id`. It is empty if that call has ended.
    pub fn request(&self, id: u64) -> RemoteRequest<'_> {
        let sent = self.in_flight.iter().rfind(|sent| sent.id == id);
        sent.map(|sent| sent.call.request()).unwrap_or_default()
    }

    pub fn is_in_flight(&self, id: u64) -> bool {
        self.in_flight.iter().any(|sent| sent.id == id)
    }

    /// Returns the [`CallId`] with which call `id` is sent to the leader of `term`, whose log reaches `after_index`.
    pub fn assign_call_id(&mut self, id: u64, term: u64, after_index: u64) -> CallId {
        self.set_has_call_id(id, true);
        let pending = self.in_flight.iter().map(|sent| sent.id);
        CallId {
            sender: self.random_id,
            number: id,
            oldest_pending: pending.min().unwrap_or(id),
            term,
            after_index,
        }
    }

    /// Records whether call `id` is sent with a [`CallId`]. A leader below cluster version 3 accepts none.
    pub fn set_has_call_id(&mut self, id: u64, has_call_id: bool) {
        if let Some(sent) = self.in_flight.iter_mut().rfind(|sent| sent.id == id) {
            sent.has_call_id = has_call_id;
        }
    }

    /// Postpones the deadlines of the calls with a [`CallId`] to a leader that `is_working`, to `deadline_ms`.
    pub fn postpone_deadlines(&mut self, is_working: impl Fn(&Target) -> bool, deadline_ms: u64) {
        for sent in &mut self.in_flight {
            if sent.has_call_id && is_working(&sent.call.target) {
                sent.deadline_ms = sent.deadline_ms.map(|ms| ms.max(deadline_ms));
            }
        }
    }

    /// Returns the ids of the calls that are past their deadline, or that have no [`CallId`] and whose leader was
    /// replaced more than [`DEPOSED_LEADER_TIMEOUT_MS`] ago. The user ends them with [`Outcome::Unknown`]. Called about
    /// ten times a second.
    pub fn overdue_calls(&mut self, is_deposed: impl Fn(&Target) -> bool, now_ms: u64) -> Vec<u64> {
        let overdue = self.in_flight.iter_mut().filter_map(|sent| {
            let since_ms = sent.deposed_since_ms.unwrap_or(now_ms);
            let is_lost = !sent.has_call_id && is_deposed(&sent.call.target);
            sent.deposed_since_ms = is_lost.then_some(since_ms);
            let deposed_deadline_ms = sent
                .deposed_since_ms
                .map(|since_ms| since_ms + DEPOSED_LEADER_TIMEOUT_MS);
            let mut deadlines = deposed_deadline_ms.into_iter().chain(sent.deadline_ms);
            deadlines.any(|ms| now_ms > ms).then_some(sent.id)
        });
        overdue.collect()
    }

    /// Ends call `id`, and passes each of its items to `on_item`, in order. Returns the call's target and whether the
    /// leader replied, or `None` if the call has already ended.
    pub fn finish(
        &mut self,
        id: u64,
        outcome: Outcome<RemoteReplies>,
        mut on_item: impl FnMut(&Target, Item, ItemResult<'_>),
    ) -> Option<(Target, bool)> {
        let position = self.in_flight.iter().position(|sent| sent.id == id)?;
        let call = self.in_flight.swap_remove(position).call;
        let is_refused = matches!(outcome, Outcome::Refused);
        let retryable = match &outcome {
            Outcome::Done(done) if done.replies.len() == call.command_count => Vec::new(),
            Outcome::Refused => vec![true; call.items.len()],
            Outcome::Done(_) | Outcome::Unknown => call.retryable_items(),
        };
        let is_retried = |at: usize| retryable.get(at) == Some(&true);
        // A replica replies only to the items that were logged, which are those that cannot be retried.
        let answered = call
            .items
            .iter()
            .enumerate()
            .filter(|(at, _)| !is_retried(*at));
        let reply_count: usize = answered.map(|(_, item)| item.commands().count()).sum();
        let mut done = match outcome {
            Outcome::Done(done) if done.replies.len() == reply_count => Some(done),
            _ => None,
        };
        let mut rest = done
            .as_mut()
            .map(|done| (done.index, &mut done.replies[..]));
        for (at, item) in call.items.into_iter().enumerate() {
            let result = match &mut rest {
                _ if is_retried(at) => ItemResult::Retry,
                Some((index, rest)) => {
                    let replies = rest.split_off_mut(..item.commands().count());
                    let replies = replies.unwrap_or_default();
                    for (reply, (_, command)) in replies.iter_mut().zip(item.commands()) {
                        decode_reply(reply, command);
                    }
                    ItemResult::Replied {
                        index: *index,
                        replies,
                    }
                }
                None => ItemResult::Uncertain,
            };
            assert!(
                result != ItemResult::Retry
                    || is_refused
                    || item.callers().iter().all(|caller| caller.is_read),
                "a write is retried only if it has certainly not run"
            );
            on_item(&call.target, item, result);
        }
        Some((call.target, done.is_some()))
    }

    /// Forgets all calls. Their outcomes are ignored.
    pub fn clear(&mut self) {
        self.in_flight.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::super::submission::internal_caller;
    use super::*;

    struct FakeItem {
        callers: Vec<Caller>,
        command: Vec<u8>,
        durability: Durability,
    }

    impl CallItem for FakeItem {
        fn callers(&self) -> &[Caller] {
            &self.callers
        }

        fn commands(&self) -> impl Iterator<Item = (&Caller, &[u8])> {
            let callers = self.callers.iter();
            callers.map(|caller| (caller, &self.command[..]))
        }

        fn bytes(&self) -> usize {
            self.callers.len() * self.command.len()
        }

        fn durability(&self) -> Durability {
            self.durability
        }
    }

    /// Each letter is a command from the connection of that name: a read in lower case, a write in upper case.
    fn item(letters: &str) -> FakeItem {
        let callers = letters.chars().map(|letter| Caller {
            client: letter.to_ascii_lowercase().into(),
            is_read: letter.is_lowercase(),
            ..internal_caller(0)
        });
        FakeItem {
            callers: callers.collect(),
            command: vec![0],
            durability: Durability::High,
        }
    }

    fn call(items: &str) -> Call<(), FakeItem> {
        let mut call = Call::new(());
        items.split(' ').for_each(|one| call.push(item(one)));
        call
    }

    fn done(replies: &str) -> Outcome<RemoteReplies> {
        let replies = replies.bytes().map(|reply| vec![reply].into()).collect();
        Outcome::Done(RemoteReplies { index: 7, replies })
    }

    /// Sends `items` in one call, and renders their results after `outcome`.
    fn results(items: &str, outcome: Outcome<RemoteReplies>) -> String {
        let (mut sender, mut results) = (Sender::default(), Vec::new());
        let id = sender.start(call(items), None);
        sender.finish(id, outcome, |(), _, result| {
            results.push(match result {
                ItemResult::Replied { replies, .. } => String::from_utf8(replies.concat()).unwrap(),
                ItemResult::Retry => "retry".into(),
                ItemResult::Uncertain => "uncertain".into(),
            })
        });
        let late = sender.finish(id, Outcome::Refused, |(), _, _| panic!("a second result"));
        assert_eq!(late, None);
        results.join(" ")
    }

    #[test]
    fn each_item_gets_the_replies_to_its_commands() {
        assert_eq!(results("Ab c DEf", done("123456")), "12 3 456");
    }

    #[test]
    fn refused_call_is_retried_as_a_whole() {
        assert_eq!(results("a A b", Outcome::Refused), "retry retry retry");
    }

    #[test]
    fn unknown_outcome_retries_only_reads_that_no_write_of_their_connection_follows() {
        assert_eq!(
            results("a ab b A a cD", Outcome::Unknown),
            "uncertain uncertain retry uncertain retry uncertain"
        );
    }

    #[test]
    fn wrong_number_of_replies_is_an_unknown_outcome() {
        for replies in ["", "123"] {
            assert_eq!(results("A b", done(replies)), "uncertain retry");
        }
    }

    #[test]
    fn reads_that_cannot_be_retried_are_logged_and_a_replica_omits_the_others() {
        let items = "a ab b A a cD";
        let request = call(items).request().to_bytes();
        assert_eq!(request[5..13], [5, 5, 5, 1, 0, 1, 5, 0]);
        assert_eq!(results(items, done("123456")), "1 23 retry 4 retry 56");
    }

    #[test]
    fn call_with_an_id_outlasts_its_leader_and_names_the_oldest_pending_call() {
        let mut sender = Sender::default();
        let ids = ["A", "B", "C"].map(|items| sender.start(call(items), None));
        sender.finish(ids[0], Outcome::Refused, |(), _, _| {});
        assert_eq!(sender.assign_call_id(ids[2], 1, 0).oldest_pending, ids[1]);
        sender.overdue_calls(|()| true, 0);
        assert_eq!(
            sender.overdue_calls(|()| true, DEPOSED_LEADER_TIMEOUT_MS + 1),
            [ids[1]]
        );
    }

    #[test]
    fn call_is_limited_in_size_and_does_not_mix_durability_all_with_other_levels() {
        let large = FakeItem {
            command: vec![0; ENTRY_BYTES_SOFT],
            ..item("B")
        };
        let on_all_voters = FakeItem {
            durability: Durability::All,
            ..item("B")
        };
        for other in [large, on_all_voters] {
            assert!(!call("A").accepts(&other));
            let mut alone = Call::new(());
            alone.push(other);
            assert!(!alone.accepts(&item("A")));
        }
    }

    #[test]
    fn call_is_overdue_at_its_deadline_or_when_its_leader_stays_deposed() {
        let mut sender = Sender::default();
        let (first, second) = (
            sender.start(call("A"), Some(10)),
            sender.start(call("B"), None),
        );
        assert!(sender.overdue_calls(|()| true, 10).is_empty());
        assert_eq!(sender.overdue_calls(|()| false, 11), [first]);
        let deposed_ms = 100_000;
        for now_ms in [deposed_ms, deposed_ms + DEPOSED_LEADER_TIMEOUT_MS] {
            assert_eq!(sender.overdue_calls(|()| true, now_ms), [first]);
        }
        let now_ms = deposed_ms + DEPOSED_LEADER_TIMEOUT_MS + 1;
        assert_eq!(sender.overdue_calls(|()| true, now_ms), [first, second]);
    }
}
