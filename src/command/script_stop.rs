//! Decides when a script may be stopped before its end, without replicas diverging.
//!
//! A script that can have no effect may stop at any point, at a different one on each replica. That is true of a
//! read-only script. Others are made so by logging them as *provisional*: such a script may have its first effect only
//! within [`SCRIPT_PROVISIONAL_WORK`], which is the same instruction on every replica. Beyond that work:
//!
//! - only the node that owes the reply keeps running it, and there it can be killed;
//! - if it then tries to write or publish, it ends with [`RERUN`], and its client's node logs it again as an ordinary
//!   script. Meanwhile that node holds back the client's later requests, so they stay in order.
//!
//! A provisional script that lacks a subscriber count is undone, and runs again in the same way
//! (`subscriber_counts.rs`).

use xxhash_rust::xxh3::Xxh3;

use crate::base::limits::SCRIPT_PROVISIONAL_WORK;
use crate::catalog::{Catalog, Feature};
use crate::net::resp::{Args, Error};

use super::context::{Context, ScriptMode};
use super::lua;
use super::runner::Listener;
use super::spec::{Outcome, Spec};

/// The reply of a script that has stopped without effect and must run again. No client sees it.
pub const RERUN: Error = Error::from_static("TRYAGAIN the script has stopped without effect");

/// Like [`RERUN`], for a script that needs the subscribers of `channels` counted. Each follows in hex, after a colon.
pub(super) fn rerun_request<'n>(channels: impl Iterator<Item = &'n [u8]>) -> Error {
    let mut text = RERUN.0.into_owned();
    for channel in channels {
        text.push(':');
        let digits = channel.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        text.extend(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
    }
    Error::new(text)
}

/// The channels of a [`rerun_request`] or of [`RERUN`]. `None` for the text of any other error.
pub fn parse_rerun_request(text: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut parts = text.split(|byte| *byte == b':');
    parts.next().filter(|first| *first == RERUN.0.as_bytes())?;
    let digit = |digit: u8| char::from(digit).to_digit(16);
    let byte = |[high, low]: &[u8; 2]| Some((digit(*high)? << 4 | digit(*low)?) as u8);
    let channel = |hex: &[u8]| match hex.as_chunks() {
        (pairs, []) => pairs.iter().map(byte).collect(),
        _ => None,
    };
    parts.map(channel).collect()
}

/// A script that has run for a while, and of which it is known whether it can be killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LongScript {
    pub is_function: bool,
    pub is_killable: bool,
    /// See [`script_fingerprint`].
    pub fingerprint: u64,
}

/// Whether the command runs a Lua script or function through the log.
#[inline]
pub fn may_be_provisional(spec: &Spec) -> bool {
    matches!(spec.name, "eval" | "evalsha" | "fcall")
}

/// Identifies a script with its arguments and its work limit.
pub fn script_fingerprint(catalog: &Catalog, args: Args<'_>) -> u64 {
    let mut hasher = Xxh3::with_seed(catalog.script_limits().work);
    for argument in args.iter_from(1) {
        hasher.update(&argument.len().to_le_bytes());
        hasher.update(argument);
    }
    hasher.digest()
}

/// Follows one run of a Lua script.
pub(super) struct StopControl {
    is_function: bool,
    mode: ScriptMode,
    /// The script cannot write, and its reply is not stored.
    is_read_only: bool,
    has_effect: bool,
    /// Set once the listener knows of the script.
    fingerprint: Option<u64>,
    /// The reply, if the script was stopped.
    stop_reason: Option<Error>,
}

impl StopControl {
    pub fn new(context: &Context<'_>, is_function: bool, no_writes: bool) -> StopControl {
        let mut mode = context.script_mode;
        mode.is_provisional &= context.supports(Feature::ProvisionalScripts);
        StopControl {
            is_function,
            mode,
            is_read_only: no_writes && !context.is_reply_stored,
            has_effect: false,
            fingerprint: None,
            stop_reason: None,
        }
    }

    /// Whether the script has called a write, or has published.
    pub fn has_effect(&self) -> bool {
        self.has_effect
    }

    /// Whether the script has had no effect, and can have none.
    fn is_without_effect(&self) -> bool {
        let is_too_late = self.mode.is_provisional && lua::work_spent() > SCRIPT_PROVISIONAL_WORK;
        !self.has_effect && (self.is_read_only || is_too_late)
    }

    /// Whether the script's client would send it again after a [`rerun_request`].
    pub fn may_rerun(&self) -> bool {
        self.mode.is_provisional && self.stop_reason.is_none()
    }

    /// Called before the script writes or publishes.
    ///
    /// # Errors
    /// It must not, and has been stopped.
    pub fn before_effect(&mut self) -> Result<(), Error> {
        if let Some(reason) = self.stop_reason.as_ref().filter(|_| self.mode.is_unlogged) {
            return Err(reason.clone());
        }
        if self.is_without_effect() {
            assert!(!self.is_read_only, "a read-only script has an effect");
            self.stop(RERUN);
            return Err(RERUN);
        }
        self.has_effect = true;
        Ok(())
    }

    /// Called about once per millisecond of the script's work.
    pub fn on_progress(&mut self, catalog: &Catalog, args: Args<'_>, listener: &mut dyn Listener) {
        let is_killable = self.is_without_effect() || self.mode.is_unlogged && !self.has_effect;
        let is_undecided = self.mode.is_provisional && !self.has_effect && !is_killable;
        if is_undecided || self.stop_reason.is_some() {
            return;
        }
        if is_killable && self.mode.skips_long_scripts {
            if lua::work_spent() > SCRIPT_PROVISIONAL_WORK {
                self.stop(RERUN);
            }
            return;
        }
        let fingerprint = self
            .fingerprint
            .get_or_insert_with(|| script_fingerprint(catalog, args));
        let script = LongScript {
            is_function: self.is_function,
            is_killable,
            fingerprint: *fingerprint,
        };
        if let Some(reason) = listener.on_long_script(script) {
            assert!(
                is_killable,
                "a script is killed although it may have an effect"
            );
            self.stop(reason);
        }
    }

    fn stop(&mut self, reason: Error) {
        self.stop_reason.get_or_insert(reason);
        lua::stop_script();
    }

    /// Returns the script's reply, given the `outcome` of its Lua code.
    pub fn finish(
        self,
        outcome: Outcome<'static>,
        listener: &mut dyn Listener,
    ) -> Outcome<'static> {
        if let Some(fingerprint) = self.fingerprint {
            let is_exhausted =
                self.stop_reason.is_none() && outcome.as_ref().is_err_and(lua::is_work_limit_error);
            listener.on_long_script_end(is_exhausted.then_some(fingerprint));
        }
        match (self.stop_reason, outcome) {
            (Some(reason), _) => Err(reason),
            // A script may return any error, but must not cause a second run of itself.
            (None, Err(error))
                if self.mode.is_provisional
                    && parse_rerun_request(error.0.as_bytes()).is_some() =>
            {
                Err(Error::new(format!("{}.", error.0)))
            }
            (None, outcome) => outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::command::{Flags, public_commands};

    /// Killing a read-only script relies on it.
    #[test]
    fn every_logged_command_that_scripts_may_call_is_flagged_as_a_write() {
        let all = public_commands().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        for spec in all.filter(|spec| spec.writes() && !spec.flags.has(Flags::NOSCRIPT)) {
            assert!(spec.flags.has(Flags::WRITE), "{}", spec.name);
        }
    }
}
