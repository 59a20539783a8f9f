//! One attempt at copying slots to the target, on the source's leader: a scan, passes over the keys that have changed
//! meanwhile, and a last pass while the slots are paused (`data/keyspace/export.rs`).
//!
//! Each export step, or each series of short ones, becomes one numbered *piece*. The target stores only the next piece,
//! so after any failure all unacknowledged ones are sent again. Only the connection has a timeout, for lack of progress.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::LocalBoxFuture;

use crate::base::error::Unavailable;
use crate::base::limits::{
    LOCK_TIMEOUT_MS, MOVE_CHANGED_BYTES_SOFT, MOVE_PIECES_IN_FLIGHT_MAX, MOVE_SHORT_STEPS,
    MOVE_STEP_BYTES, SOURCE_COMMAND_BYTES_MAX,
};
use crate::base::retry::Deadline;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Import, Move};
use crate::command::CACHE_SCRIPT_ID;
use crate::command::move_step::MoveStep;
use crate::command::moves::{EXPORT_ID, TAKE_ID};
use crate::data::keyspace::ExportProgress;
use crate::net::resp::owned::Reply;
use crate::node::cluster::move_report::MoveProgress;
use crate::node::groups::leader_calls::{LeaderRequest, RETRY_INTERVAL, Request};
use crate::node::groups::move_error::{MoveError, MoveResult, invalid, temporary};
use crate::raft::MembershipChangeError;
use crate::rt::{self, net};

use super::Moves;
use super::calls::{ACCEPTS_PATCHES_REPLY, parse_reply};
use super::source::MoveEvent;
use super::window::Window;

struct Piece {
    number: u64,
    request: Request,
    response: LocalBoxFuture<'static, MoveResult<Reply>>,
    sent_at: Instant,
    /// The id of the target's leader at that time.
    sent_to: Option<u64>,
}

pub(super) struct Attempt<'a> {
    moves: &'a Moves,
    outgoing: Move,
    id: u64,
    term: u64,
    piece_count: u64,
    unacknowledged: VecDeque<Piece>,
    window: Window,
    /// The target's record after the last acknowledged piece.
    import: Option<Import>,
    export: ExportProgress,
    bytes: u64,
    started: Instant,
}

impl<'a> Attempt<'a> {
    pub fn new(moves: &'a Moves, outgoing: Move, term: u64) -> Attempt<'a> {
        Attempt {
            moves,
            id: outgoing.attempt,
            outgoing,
            term,
            piece_count: 0,
            unacknowledged: VecDeque::new(),
            window: Window::default(),
            import: None,
            export: ExportProgress::default(),
            bytes: 0,
            started: Instant::now(),
        }
    }

    pub async fn copy_all_keys(&mut self) -> MoveResult<()> {
        let accepts_patches = self.begin_import().await?;
        self.scan(accepts_patches).await?;
        self.send_cached_scripts().await
    }

    /// Sends the keys that have changed so far, and waits until the target has them. Returns false if `pause_deadline`
    /// passes first.
    pub async fn copy_changed_keys(
        &mut self,
        pause_deadline: Option<Deadline>,
    ) -> MoveResult<bool> {
        Ok(self.send_pass(pause_deadline).await?
            && self.await_acknowledgements(0, pause_deadline).await?)
    }

    pub fn completion(&self) -> MoveEvent {
        assert!(
            self.unacknowledged.is_empty(),
            "a copy is complete only once the target has every piece"
        );
        MoveEvent::Completed {
            import: self.import.clone(),
            piece_count: self.piece_count,
            bytes: self.bytes,
        }
    }

    #[cfg(feature = "sim")]
    pub async fn hand_over_undecided(&self) -> MoveResult<Reply> {
        let epoch = self
            .moves
            .node
            .catalog()
            .slot_owners()
            .next_epoch(&self.outgoing.slots);
        let own = MoveStep::Own {
            attempt: self.id,
            piece_count: self.piece_count,
            epoch,
        };
        self.moves
            .leader_calls
            .call_leader(self.outgoing.target, &own.into())
            .await
    }

    /// Fails once the move is aborted, or this node no longer leads.
    fn check_is_current(&self) -> MoveResult<()> {
        self.moves.node.check_still_leader(self.term)?;
        let catalog = self.moves.node.catalog();
        let has_ended = catalog
            .ended_moves()
            .iter()
            .any(|ended| ended.id == self.outgoing.id);
        match has_ended || self.moves.node.has_stopped() {
            true => invalid("the move was aborted"),
            false => Ok(()),
        }
    }

    /// Waits until the target accepts this attempt. Returns whether it can read patches.
    async fn begin_import(&mut self) -> MoveResult<bool> {
        let (moves, target) = (self.moves, self.outgoing.target);
        let request = Request::from(LeaderRequest::Start(MoveStep::Import {
            source: moves.node.group().id(),
            attempt: self.id,
            slots: self.outgoing.slots.clone(),
        }));
        let reply = loop {
            let error = match moves.leader_calls.call_leader(target, &request).await {
                Ok(reply) => break reply,
                Err(error) => error,
            };
            self.check_is_current()?;
            if moves.node.map().owners().is_retired(target) {
                return Err(MoveError::TargetRetired(target));
            }
            let MoveError::Temporary(reason) = error else {
                return Err(error);
            };
            moves.status.wait_reason.replace(Some(reason));
            moves.status.progress.borrow_mut().1.is_waiting = true;
            rt::sleep(5 * RETRY_INTERVAL).await;
        };
        moves.status.wait_reason.take();
        self.started = Instant::now();
        Ok(reply.as_bytes() == Some(ACCEPTS_PATCHES_REPLY.as_bytes()))
    }

    async fn scan(&mut self, sends_patches: bool) -> MoveResult<()> {
        // The time before which the rate limit allows no further step of the scan.
        let mut due = Instant::now();
        let members = self.moves.node.group().state().members;
        let later_steps = match members.iter().filter(|member| member.is_voter).count() {
            1 => &["short-scan"; MOVE_SHORT_STEPS][..],
            _ => &["scan"],
        };
        let mut steps: &[&str] = match sends_patches {
            true => &["start-patches"],
            false => &["start"],
        };
        loop {
            let bytes = self.send_steps(steps, false).await?;
            let rate = self.moves.node.catalog().move_limits().bytes_per_s;
            if rate > 0 {
                due = due.max(Instant::now() - RETRY_INTERVAL)
                    + Duration::from_secs_f64(bytes as f64 / rate as f64);
            }
            self.await_acknowledgements(MOVE_PIECES_IN_FLIGHT_MAX - 1, None)
                .await?;
            loop {
                // The rate limit does not hold back changed keys, whose names take memory.
                if self.export.changed_bytes > MOVE_CHANGED_BYTES_SOFT {
                    self.resend_small_keys().await?;
                }
                let remaining = due.saturating_duration_since(Instant::now());
                if remaining.is_zero()
                    || self.moves.node.catalog().move_limits().bytes_per_s != rate
                {
                    break;
                }
                rt::sleep(remaining.min(5 * RETRY_INTERVAL)).await;
                if remaining > 5 * RETRY_INTERVAL {
                    self.send_steps(&["status"], false).await?;
                }
            }
            due = due.min(Instant::now());
            if self.export.unscanned_keys == 0 && self.export.pass_keys == 0 {
                return Ok(());
            }
            steps = later_steps;
        }
    }

    /// Sends the changed keys that have no patches, and leaves what the scan has deferred to it.
    async fn resend_small_keys(&mut self) -> MoveResult<()> {
        let deferred_keys = self.export.pass_keys;
        self.send_steps(&["resend"], false).await?;
        while self.export.pass_keys > deferred_keys {
            self.await_acknowledgements(MOVE_PIECES_IN_FLIGHT_MAX - 1, None)
                .await?;
            self.send_steps(&["continue"], false).await?;
        }
        Ok(())
    }

    /// Sends the scripts that `EVAL` has cached, so that `EVALSHA` on a moved key finds them.
    async fn send_cached_scripts(&self) -> MoveResult<()> {
        for body in self.moves.node.catalog().cached_scripts() {
            let request = Request::new(CACHE_SCRIPT_ID, vec![body.to_vec()]);
            self.moves
                .leader_calls
                .call_group(self.outgoing.target, &request)
                .await?;
        }
        Ok(())
    }

    /// Sends the keys that have changed so far. While the slots are paused, that completes the copy. Returns false if
    /// `pause_deadline` passes first.
    async fn send_pass(&mut self, pause_deadline: Option<Deadline>) -> MoveResult<bool> {
        let is_paused = pause_deadline.is_some();
        #[cfg(feature = "sim")]
        if is_paused && self.trusts_earlier_pause() {
            return Ok(true);
        }
        self.send_steps(&["pass"], is_paused).await?;
        while self.export.pass_keys > 0 {
            if pause_deadline.is_some_and(Deadline::has_passed)
                || !self
                    .await_acknowledgements(MOVE_PIECES_IN_FLIGHT_MAX - 1, pause_deadline)
                    .await?
            {
                return Ok(false);
            }
            self.send_steps(&["continue"], is_paused).await?;
        }
        Ok(true)
    }

    /// Repeats `Locks::drain_locks` until it succeeds, and keeps the target up to date meanwhile.
    pub async fn drain_locks(&mut self) -> MoveResult<Rc<SlotSet>> {
        loop {
            match self
                .moves
                .locks
                .drain_locks(self.outgoing.slots.clone())
                .await
            {
                Err(MembershipChangeError::Timeout(reason)) => {
                    self.moves.status.wait_reason.replace(Some(reason))
                }
                // An error reply, such as `BUSY`, does not mean that this node has stopped leading.
                Err(MembershipChangeError::Unavailable(reason @ Unavailable::Other { .. })) => {
                    let reason = reason.to_string();
                    self.moves.status.wait_reason.replace(Some(reason))
                }
                result => {
                    self.moves.status.wait_reason.take();
                    return Ok(result?);
                }
            };
            self.moves.status.progress.borrow_mut().1.is_waiting = true;
            rt::sleep(Duration::from_millis(LOCK_TIMEOUT_MS)).await;
            self.copy_changed_keys(None).await?;
        }
    }

    /// Runs steps of the export until their records fill a piece, and sends it. Returns its size.
    async fn send_steps(&mut self, steps: &[&str], is_paused: bool) -> MoveResult<usize> {
        self.check_is_current()?;
        let (attempt, mut chunks, mut bytes) = (self.id.to_string(), Vec::new(), 0);
        for step in steps {
            let reply = self
                .moves
                .node
                .run_internal_command(EXPORT_ID, &[attempt.as_bytes(), step.as_bytes()])
                .await?;
            let (more, export) = parse_export(reply)?;
            bytes += more.iter().map(Vec::len).sum::<usize>();
            chunks.extend(more);
            self.export = export;
            if bytes >= MOVE_STEP_BYTES {
                break;
            }
        }
        if bytes > SOURCE_COMMAND_BYTES_MAX {
            return Err(MoveError::KeyTooLarge);
        }
        self.bytes += bytes as u64;
        self.publish_progress();
        let is_last = is_paused && self.export.pass_keys == 0;
        #[cfg(feature = "sim")]
        let is_last = is_last || self.trusts_earlier_pause();
        if bytes > 0 || is_last {
            self.piece_count += 1;
            let head = [attempt, self.piece_count.to_string(), is_last.to_string()]
                .map(String::into_bytes);
            let request = Request::new(TAKE_ID, head.into_iter().chain(chunks).collect());
            let response = self
                .moves
                .leader_calls
                .send_to_leader(self.outgoing.target, &request);
            self.unacknowledged.push_back(Piece {
                number: self.piece_count,
                request,
                response,
                sent_at: Instant::now(),
                sent_to: self.target_leader(),
            });
        }
        Ok(bytes)
    }

    #[cfg(feature = "sim")]
    fn trusts_earlier_pause(&self) -> bool {
        let is_ready = self.import.as_ref().is_some_and(|import| import.is_ready);
        is_ready && rt::sim::has_bug(rt::sim::Bug::DecideOnEarlierPause)
    }

    fn publish_progress(&self) {
        let ExportProgress {
            unscanned_keys,
            key_count,
            pass_keys,
            ..
        } = self.export;
        let remaining = (unscanned_keys + pass_keys).min(key_count);
        let (done, elapsed_ms) = (
            key_count - remaining,
            self.started.elapsed().as_millis() as u64,
        );
        self.moves.status.progress.borrow_mut().1 = MoveProgress {
            bytes: self.bytes,
            percent: (done * 100).checked_div(key_count).unwrap_or(100).min(99),
            remaining_ms: elapsed_ms.saturating_mul(remaining).checked_div(done),
            is_waiting: false,
        };
    }

    fn target_leader(&self) -> Option<u64> {
        self.moves
            .node
            .leader_of(self.outgoing.target)
            .map(|(id, _)| id)
    }

    fn is_window_full(&self) -> bool {
        let pieces = self.unacknowledged.iter();
        self.window
            .is_full(pieces.map(|piece| piece.request.bytes()).sum())
    }

    /// Waits until at most `count` pieces are unacknowledged, and the window has room. Returns false if `deadline` passes
    /// first.
    async fn await_acknowledgements(
        &mut self,
        count: usize,
        deadline: Option<Deadline>,
    ) -> MoveResult<bool> {
        while self.unacknowledged.len() > count || self.is_window_full() {
            self.check_is_current()?;
            if deadline.is_some_and(Deadline::has_passed) {
                return Ok(false);
            }
            let leader = self.target_leader();
            let oldest = &mut self.unacknowledged[0];
            match net::with_timeout(RETRY_INTERVAL, &mut oldest.response).await {
                None if leader.is_none() || leader == oldest.sent_to => continue,
                Some(Ok(reply)) => {
                    let import: Import = parse_reply(&reply)?;
                    if import.piece_count + 1 < oldest.number {
                        return invalid("the target has lost a part of the copy");
                    }
                    if import.piece_count >= oldest.number {
                        self.window
                            .on_acknowledged(oldest.request.bytes(), oldest.sent_at.elapsed());
                        self.unacknowledged.pop_front();
                        self.import = Some(import);
                        continue;
                    }
                }
                Some(Err(MoveError::Temporary(_) | MoveError::Unavailable(_))) | None => {}
                Some(Err(error)) => return Err(error),
            }
            rt::sleep(RETRY_INTERVAL).await;
            net::with_timeout(
                5 * RETRY_INTERVAL,
                self.moves.leader_calls.find_leader(self.outgoing.target),
            )
            .await;
            let leader = self.target_leader();
            for piece in &mut self.unacknowledged {
                piece.sent_to = leader;
                piece.response = self
                    .moves
                    .leader_calls
                    .send_to_leader(self.outgoing.target, &piece.request);
                piece.sent_at = Instant::now();
            }
        }
        Ok(true)
    }
}

/// Returns the chunks that have records, and the sum of the shards' progress.
fn parse_export(reply: Reply) -> MoveResult<(Vec<Vec<u8>>, ExportProgress)> {
    let Reply::Array(mut items) = reply else {
        return temporary("unexpected reply");
    };
    let (mut chunks, mut sum) = (Vec::new(), ExportProgress::default());
    for shard in items.chunks_mut(5) {
        let [
            Reply::Bytes(chunk),
            Reply::Int(unscanned),
            Reply::Int(keys),
            Reply::Int(pass),
            Reply::Int(changed),
        ] = shard
        else {
            return temporary("unexpected reply");
        };
        sum.unscanned_keys += *unscanned as u64;
        sum.key_count += *keys as u64;
        sum.pass_keys += *pass as u64;
        sum.changed_bytes += *changed as u64;
        chunks.extend((chunk.len() > 1).then(|| std::mem::take(chunk)));
    }
    Ok((chunks, sum))
}
