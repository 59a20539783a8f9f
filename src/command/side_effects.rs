//! Side effects of a command that are collected only if enabled: `keymiss` notifications, and the commands to propagate
//! to Redis replicas.

use crate::net::resp::{Args, Reply};

use super::context::Context;
use super::key_misses::KeyMisses;
use super::propagation::Propagation;
use super::spec::Spec;

/// The side effects of one command so far.
pub(super) struct SideEffects {
    misses: Option<KeyMisses>,
    propagation: Option<Propagation>,
}

impl SideEffects {
    /// Starts collecting for a command that is about to run. Returns `None` in the common case that neither effect is
    /// enabled.
    #[inline]
    pub fn if_enabled(
        spec: &Spec,
        context: &Context<'_>,
        args: Args<'_>,
    ) -> Option<Box<SideEffects>> {
        let is_enabled = context.sink.wants_misses_or_propagation();
        is_enabled.then(|| SideEffects::start(spec, context, args))
    }

    #[cold]
    fn start(spec: &Spec, context: &Context<'_>, args: Args<'_>) -> Box<SideEffects> {
        let propagates = context.sink.propagates() && spec.writes();
        Box::new(SideEffects {
            misses: KeyMisses::collect_if_enabled(spec, context, args),
            propagation: propagates.then(|| Propagation::before_command(spec, context, args)),
        })
    }

    #[cold]
    pub fn record_reply(&mut self, spec: &Spec, reply: &Reply<'_>) {
        if let Some(propagation) = &mut self.propagation {
            propagation.record_reply(spec, reply);
        }
    }

    /// Records the effects in the context's change sink, which buffers them for listeners. Call this after the command
    /// has run.
    #[cold]
    pub fn finish(self, spec: &Spec, context: &mut Context<'_>, args: Args<'_>) {
        if let Some(propagation) = self.propagation {
            propagation.append_to_sink(spec, context, args);
        }
        if let Some(misses) = self.misses {
            let missed = misses.into_missed_keys(context);
            context.sink.record_misses(context.db as u8, missed);
        }
    }
}
