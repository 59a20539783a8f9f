//! Optional side effects of a command, collected on demand: key misses, and propagation to Redis replicas.

use crate::resp::{Args, Reply};

use super::context::Context;
use super::key_misses::KeyMisses;
use super::propagation::Propagation;
use super::spec::Spec;

/// The side effects of one command so far.
pub(super) struct SideEffects {
    absent: Option<KeyMisses>,
    passing: Option<Propagation>,
}

impl SideEffects {
    /// Begins with a command that is about to run. Nearly always nobody asks.
    #[inline]
    pub fn asked_for(
        spec: &Spec,
        context: &Context<'_>,
        args: Args<'_>,
    ) -> Option<Box<SideEffects>> {
        let is_asked = context.sink.asks_aside();
        is_asked.then(|| SideEffects::before(spec, context, args))
    }

    #[cold]
    fn before(spec: &Spec, context: &Context<'_>, args: Args<'_>) -> Box<SideEffects> {
        let passes = context.sink.passes_on() && spec.writes();
        Box::new(SideEffects {
            absent: KeyMisses::asked_for(spec, context, args),
            passing: passes.then(|| Propagation::before(spec, context, args)),
        })
    }

    /// Takes note of what the command answers.
    #[cold]
    pub fn hear(&mut self, spec: &Spec, reply: &Reply<'_>) {
        if let Some(passing) = &mut self.passing {
            passing.hear(spec, reply);
        }
    }

    /// Leaves all of it in the outlet, once the command has run.
    #[cold]
    pub fn note(self, spec: &Spec, context: &mut Context<'_>, args: Args<'_>) {
        if let Some(passing) = self.passing {
            passing.write(spec, context, args);
        }
        if let Some(absent) = self.absent {
            let missed = absent.missed(context);
            context.sink.note_missed(context.db as u8, missed);
        }
    }
}
