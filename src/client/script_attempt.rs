//! A client's provisional script (`command/script_stop.rs`), which may have to be sent again. The client's later
//! requests wait for its reply.

use std::cell::RefCell;
use std::rc::Rc;

use crate::base::config::Durability;
use crate::base::limits::SCRIPT_PIPELINING_MS;
use crate::command::Spec;
use crate::command::subscriber_counts::parse_rerun_request;
use crate::net::resp::OwnedArgs;

/// The ids of a core's clients whose scripts must be sent again.
pub type RerunQueue = Rc<RefCell<Vec<u64>>>;

/// A script, as its client sent it.
pub struct ProvisionalScript {
    pub client_id: u64,
    pub spec: &'static Spec,
    pub args: OwnedArgs,
    pub durability: Option<Durability>,
    pub reruns: RerunQueue,
    /// It has been sent a second time, with the counts that its first run asked for.
    pub is_recounted: bool,
}

#[derive(Default)]
pub struct ScriptAttempt {
    /// The command that is being routed and encoded is a provisional script.
    pub is_encoding: bool,
    /// The channels whose subscribers the first run has asked for, until the script is sent again.
    pub channels_to_recount: Vec<Vec<u8>>,
    script: Option<Box<ProvisionalScript>>,
    /// The sequence number of the script's reply; `None` while the script waits to be sent again.
    seq: Option<u32>,
    /// Until this Unix time the client counts as pipelining.
    pipelines_until_ms: u64,
}

impl ScriptAttempt {
    /// Whether the client's next request must wait.
    #[inline]
    pub fn is_pending(&self) -> bool {
        self.script.is_some()
    }

    /// Whether a provisional script would hold back other requests, judging by the last ones.
    pub fn is_pipelining(&self, now_ms: u64) -> bool {
        (1..=SCRIPT_PIPELINING_MS).contains(&self.pipelines_until_ms.saturating_sub(now_ms))
    }

    pub fn on_request_held(&mut self, now_ms: u64) {
        if self.is_pending() {
            self.pipelines_until_ms = now_ms + SCRIPT_PIPELINING_MS;
        }
    }

    /// Keeps a script whose reply has the sequence number `seq`, or that has yet to be sent again.
    pub fn keep(&mut self, script: Box<ProvisionalScript>, seq: Option<u32>) {
        (self.script, self.seq) = (Some(script), seq);
    }

    pub fn take_rerun(&mut self) -> Option<Box<ProvisionalScript>> {
        self.script.take_if(|_| self.seq.is_none())
    }

    pub(super) fn awaits(&self, seq: u32) -> bool {
        self.seq == Some(seq)
    }

    /// If an encoded reply asks for a second run, the channels to count for it.
    pub(super) fn parse_rerun_reply(reply: &[u8]) -> Option<Vec<Vec<u8>>> {
        parse_rerun_request(reply.strip_prefix(b"-")?.strip_suffix(b"\r\n")?)
    }

    /// `rerun` is the result of [`ScriptAttempt::parse_rerun_reply`].
    pub(super) fn on_reply(&mut self, rerun: Option<Vec<Vec<u8>>>) {
        self.seq = None;
        self.script.take_if(|_| rerun.is_none());
        self.channels_to_recount = rerun.unwrap_or_default();
        if let Some(script) = &self.script {
            script.reruns.borrow_mut().push(script.client_id);
        }
    }
}
