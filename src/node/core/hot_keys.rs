//! One core's part of a `HOTKEYS` session. All cores get the same starts and stops in the same order, so they agree on
//! each outcome.

use std::sync::Arc;

use crate::base::metrics::{CpuInfo, HeavyKeys};
use crate::base::slot::slot_of;
use crate::command::{Rng, Spec};
use crate::net::resp::{Args, Error};

/// The options of `HOTKEYS START`.
#[derive(Debug, Clone, Default)]
pub struct HotKeysOptions {
    pub tracks_cpu: bool,
    pub tracks_bytes: bool,
    pub key_count: usize,
    pub duration_ms: Option<u64>,
    pub sample_ratio: u64,
    /// Sorted. Empty for all slots.
    pub slots: Vec<u16>,
}

#[derive(Debug, Clone)]
pub enum HotKeysChange {
    Start(Arc<HotKeysOptions>),
    Stop,
    Reset,
}

/// Readings of the monotonic clock, the wall clock, and the process's CPU time.
#[derive(Debug, Clone, Copy)]
pub struct Timestamp {
    pub monotonic_ms: u64,
    pub unix_ms: u64,
    pub cpu: CpuInfo,
}

impl Timestamp {
    pub fn now() -> Timestamp {
        Timestamp {
            monotonic_ms: crate::base::clock::monotonic_ms(),
            unix_ms: crate::base::clock::now_ms(),
            cpu: CpuInfo::of_process(),
        }
    }
}

/// Execution time, and the size of requests and replies.
#[derive(Debug, Clone, Copy, Default)]
pub struct Load {
    pub ns: u64,
    pub bytes: u64,
}

impl std::ops::AddAssign for Load {
    fn add_assign(&mut self, other: Load) {
        self.ns += other.ns;
        self.bytes += other.bytes;
    }
}

/// What a session has measured, apart from its keys.
#[derive(Debug, Clone)]
pub struct HotKeysSummary {
    pub options: Arc<HotKeysOptions>,
    pub start: Timestamp,
    pub end: Option<Timestamp>,
    pub all_slots: Load,
    pub selected_slots: Load,
    pub sampled: Load,
}

#[derive(Debug)]
pub struct HotKeysReport {
    pub summary: HotKeysSummary,
    pub by_ns: Vec<(Box<[u8]>, u64)>,
    pub by_bytes: Vec<(Box<[u8]>, u64)>,
}

struct Session {
    summary: HotKeysSummary,
    by_ns: HeavyKeys,
    by_bytes: HeavyKeys,
    sampler: Rng,
}

#[derive(Default)]
pub struct HotKeys(Option<Box<Session>>);

impl HotKeys {
    pub fn is_active(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|session| session.summary.end.is_none())
    }

    /// Ends the session if its `DURATION` has passed at this time of the monotonic clock.
    pub fn expire(&mut self, monotonic_ms: u64) {
        if let Some(Session { summary, .. }) = self.0.as_deref_mut()
            && summary.end.is_none()
            && let Some(duration_ms) = summary.options.duration_ms
            && monotonic_ms >= summary.start.monotonic_ms + duration_ms
        {
            summary.end = Some(Timestamp {
                monotonic_ms: summary.start.monotonic_ms + duration_ms,
                ..Timestamp::now()
            });
        }
    }

    /// Applies a change that a client requested `at` that time. Returns `false` if there was no session to stop.
    ///
    /// # Errors
    /// A session is running, and the change is not a stop.
    pub fn change(&mut self, change: HotKeysChange, at: Timestamp) -> Result<bool, Error> {
        // Judge by the request's time alone: cores notice the end of a `DURATION` at different times.
        let running = self
            .0
            .as_mut()
            .map(|session| &mut session.summary)
            .filter(|summary| {
                let ends_ms = summary
                    .options
                    .duration_ms
                    .map(|ms| summary.start.monotonic_ms + ms);
                let is_stopped = summary
                    .end
                    .is_some_and(|end| Some(end.monotonic_ms) != ends_ms);
                !is_stopped && ends_ms.is_none_or(|ends_ms| at.monotonic_ms < ends_ms)
            });
        match (change, running) {
            (HotKeysChange::Stop, Some(summary)) => summary.end = Some(at),
            (HotKeysChange::Stop, None) => return Ok(false),
            (HotKeysChange::Start(_), Some(_)) => {
                return Err(Error::from_static(
                    "ERR hotkey tracking session already in progress",
                ));
            }
            (HotKeysChange::Reset, Some(_)) => {
                return Err(Error::from_static(
                    "ERR hotkey tracking session in progress, stop tracking first",
                ));
            }
            (HotKeysChange::Reset, None) => self.0 = None,
            (HotKeysChange::Start(options), None) => {
                self.0 = Some(Box::new(Session {
                    summary: HotKeysSummary {
                        options,
                        start: at,
                        end: None,
                        all_slots: Load::default(),
                        selected_slots: Load::default(),
                        sampled: Load::default(),
                    },
                    by_ns: HeavyKeys::default(),
                    by_bytes: HeavyKeys::default(),
                    sampler: Rng::new(at.unix_ms),
                }));
            }
        }
        Ok(true)
    }

    /// Divides a command's load equally among its keys.
    pub fn record(&mut self, spec: &Spec, args: Args<'_>, load: Load) {
        let Some(session) = self
            .0
            .as_mut()
            .filter(|session| session.summary.end.is_none())
        else {
            return;
        };
        let Session {
            summary,
            by_ns,
            by_bytes,
            sampler,
        } = &mut **session;
        let options = &*summary.options;
        summary.all_slots += load;
        let mut key_count = 0;
        spec.for_each_key(args, |_| key_count += 1);
        let is_sampled = sampler.next_u64().is_multiple_of(options.sample_ratio);
        spec.for_each_key(args, |index| {
            let key = args.get(index);
            if !options.slots.is_empty() && options.slots.binary_search(&slot_of(key)).is_err() {
                return;
            }
            let share = Load {
                ns: load.ns / key_count,
                bytes: load.bytes / key_count,
            };
            summary.selected_slots += share;
            if !is_sampled {
                return;
            }
            summary.sampled += share;
            if options.tracks_cpu {
                by_ns.add(key, share.ns);
            }
            if options.tracks_bytes {
                by_bytes.add(key, share.bytes);
            }
        });
    }

    /// `None` before the first session and after a reset.
    pub fn report(&self) -> Option<Box<HotKeysReport>> {
        self.0.as_ref().map(|session| {
            Box::new(HotKeysReport {
                summary: session.summary.clone(),
                by_ns: session.by_ns.to_vec(),
                by_bytes: session.by_bytes.to_vec(),
            })
        })
    }
}
