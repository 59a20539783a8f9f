//! The core's services for its eventual databases.

use crate::client::Request;
use crate::command::{At, Fanout, Listener, Spec, by_name};
use crate::eventual::{self, Host, Join, no_args};
use crate::keyspace::{Change, Events};
use crate::metrics::{CoreMetrics, Timing};
use crate::node::order::memory_usage::MemoryUsage;
use crate::resp::{Args, Reply};
use crate::rt::mesh::Outbox;
use crate::session::Session;
use crate::shard::{Caller, Shard};
use crate::tracking::ClientAt;

use super::outbox::Outboxes;
use super::scatter_gather::{Answer, Gathers, Purpose, Question};

/// The parts of the engine that eventual databases use.
pub(in crate::node) struct EventualHost<'h> {
    pub out: &'h mut Outboxes,
    pub metrics: &'h mut CoreMetrics,
    pub gathers: &'h mut Gathers,
    pub memory: &'h MemoryUsage,
    pub shard: Option<&'h Shard>,
    /// The client whose command runs.
    pub by: Option<ClientAt>,
}

impl Listener for EventualHost<'_> {
    #[inline]
    fn asked(&self) -> Events {
        self.out.asked
    }

    fn publish(&mut self, spec: &'static Spec, args: Args<'_>, fanout: Fanout) {
        self.out.pubsub.publish_nested(spec, args, fanout);
    }

    #[inline]
    fn script_calls(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        self.out.show_call(db, spec, args);
    }

    fn changed(&mut self, _: At, spec: &Spec, args: Args<'_>, changes: Vec<Change>) {
        self.out
            .tell_changes(self.metrics, self.by, spec, args, &changes);
    }

    fn begin(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        self.metrics.time(self.out.is_short(spec, args))
    }

    fn ended(&mut self, spec: &Spec, args: Args<'_>, timing: Timing, reply: &Reply<'_>) {
        let error = match reply {
            Reply::Error(error) => Some(&*error.0),
            _ => None,
        };
        let us = self.metrics.ran(spec.id, timing, error);
        if let Some(us) = us.filter(|us| *us >= self.out.slow_us_min) {
            self.out.note_slow(self.metrics, spec, args, us, None);
        }
    }
}

impl Outbox<eventual::Message> for EventualHost<'_> {
    fn send(&mut self, core: usize, message: eventual::Message) {
        self.out.mail.send(core, message);
    }
}

impl Host for EventualHost<'_> {
    #[inline]
    fn act_for(&mut self, caller: &Caller) {
        self.by = ClientAt::of(caller);
    }

    fn notify(&mut self, changes: &[Change]) {
        if let (false, Some(set)) = (changes.is_empty(), by_name(b"set")) {
            self.out
                .tell_changes(self.metrics, None, set, no_args(), changes);
        }
    }

    #[inline]
    fn ran(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: &Caller,
        timing: Timing,
        error: Option<&str>,
    ) -> Option<u64> {
        let out = &mut *self.out;
        if (out.tracking.is_active() || caller.is_remembered()) && error.is_none() {
            out.tracking
                .note_ran(spec, args, Some(caller), &mut out.mail);
        }
        self.metrics.ran(spec.id, timing, error)
    }

    #[inline]
    fn log_slow(&mut self, request: Request<'_>, us: Option<u64>, session: &Session) {
        if let Some(us) = us.filter(|us| *us >= self.out.slow_us_min) {
            self.out
                .note_slow(self.metrics, request.spec, request.args, us, Some(session));
        }
    }

    fn log_slow_of(&mut self, spec: &Spec, args: Args<'_>, us: Option<u64>, caller: &Caller) {
        if let Some(us) = us.filter(|us| *us >= self.out.slow_us_min) {
            let client = (caller.origin(), caller.client);
            self.out
                .note_slow_of(self.metrics, (spec, args), us, client);
        }
    }

    fn scatter(
        &mut self,
        to: (u64, u32),
        join: Join,
        own: Option<eventual::Answer>,
        questions: Vec<(usize, eventual::Question)>,
    ) {
        let questions = questions
            .into_iter()
            .map(|(core, one)| (core, Question::Eventual(one)));
        let purpose = Purpose::Eventual(join);
        let number = self
            .gathers
            .scatter(&mut self.out.mail, to, purpose, questions);
        if let Some(own) = own {
            self.gathers.add_own(number, Answer::Eventual(own));
        }
    }

    fn used_bytes(&self, eventual_bytes: impl FnOnce() -> usize) -> u64 {
        let keyspace = self
            .shard
            .filter(|shard| !shard.is_lent())
            .map(Shard::keyspace);
        self.memory.publish(self.out.core, keyspace, eventual_bytes);
        self.memory.bytes()
    }
}
