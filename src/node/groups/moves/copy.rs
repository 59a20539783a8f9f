//! One attempt at copying slots to the target, on the source's leader: a scan, passes over the keys that have changed
//! meanwhile, and a last pass while the slots are paused (`data/keyspace/export.rs`).
//!
//! Each export step, or each series of short ones, becomes one numbered *piece*. The target stores only the next piece,
//! so after any failure all unacknowledged ones are sent again.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::LocalBoxFuture;

use crate::base::limits::{
    FORWARD_BYTES_PER_MS, LOCK_TIMEOUT_MS, MOVE_CALL_TIMEOUT_MS, MOVE_CATCH_UP_MS_TARGET,
    MOVE_CATCH_UP_PASSES_MAX, MOVE_CHANGED_BYTES_SOFT, MOVE_PIECES_IN_FLIGHT_MAX, MOVE_SHORT_STEPS,
    MOVE_STEP_BYTES, SOURCE_COMMAND_BYTES_MAX,
};
use crate::base::slot_set::SlotSet;
use crate::catalog::{Import, Move, MovePhase};
use crate::command::CACHE_SCRIPT_ID;
use crate::command::moves::{EXPORT_ID, TAKE_ID};
use crate::data::keyspace::ExportProgress;
use crate::net::resp::owned::Reply;
use crate::node::cluster::move_report::MoveProgress;
use crate::node::groups::local_node::{invalid_request_error, retryable_error};
use crate::raft::MembershipChangeError;
use crate::rt::{self, net};

use crate::node::groups::leader_calls::{RETRY_INTERVAL, Request, classify};

use super::Moves;
use super::calls::{LoggedState, parse_reply};
use super::{MoveResult, run_move_step};

/// Why an attempt has ended without a decision.
enum Interruption {
    /// Another attempt may succeed.
    Restart(String),
    Abort(String),
}

impl From<MembershipChangeError> for Interruption {
    fn from(error: MembershipChangeError) -> Self {
        match classify(error) {
            MembershipChangeError::Invalid(reason)
                if reason.contains("out of memory") || reason.contains("retired") =>
            {
                Interruption::Abort(reason)
            }
            MembershipChangeError::Invalid(reason) | MembershipChangeError::Timeout(reason) => {
                Interruption::Restart(reason)
            }
            MembershipChangeError::Unavailable(_) => {
                Interruption::Restart("the source's leader changed".into())
            }
        }
    }
}

struct Piece {
    number: u64,
    request: Request,
    response: LocalBoxFuture<'static, MoveResult<Reply>>,
    sent_at: Instant,
}

struct Attempt<'a> {
    moves: &'a Rc<Moves>,
    outgoing: &'a Move,
    id: u64,
    term: u64,
    piece_count: u64,
    unacknowledged: VecDeque<Piece>,
    /// The target's record after the last acknowledged piece.
    import: Option<Import>,
    export: ExportProgress,
    bytes: u64,
    started: Instant,
}

impl Moves {
    /// Makes one attempt, and returns the state after it.
    pub(super) async fn copy_slots(
        self: &Rc<Self>,
        outgoing: &Move,
        term: u64,
    ) -> MoveResult<LoggedState> {
        let id = rand::random::<u64>().max(1);
        let reason = self
            .status
            .last_failure
            .take()
            .unwrap_or("the source's leader changed".into());
        self.status
            .progress
            .replace((outgoing.id, MoveProgress::default()));
        let state = run_move_step(&self.node, "restart", &[&outgoing.id, &id, &reason]).await?;
        if state
            .outgoing
            .as_ref()
            .is_none_or(|current| current.attempt != id)
        {
            return Ok(state);
        }
        let mut attempt = Attempt {
            moves: self,
            outgoing,
            id,
            term,
            piece_count: 0,
            unacknowledged: VecDeque::new(),
            import: None,
            export: ExportProgress::default(),
            bytes: 0,
            started: Instant::now(),
        };
        let interruption = match attempt.run().await {
            Ok(state) => return Ok(state),
            Err(interruption) => interruption,
        };
        drop(attempt);
        match interruption {
            Interruption::Restart(reason) => {
                tracing::info!("move {}: the copy has ended: {reason}", outgoing.id);
                self.status.last_failure.replace(Some(reason));
                run_move_step(&self.node, "resume", &[&id]).await
            }
            Interruption::Abort(reason) => {
                tracing::warn!("move {} aborted: {reason}", outgoing.id);
                run_move_step(&self.node, "abort", &[&outgoing.id, &reason]).await
            }
        }
    }
}

impl Attempt<'_> {
    async fn run(&mut self) -> Result<LoggedState, Interruption> {
        self.begin_import().await?;
        self.scan().await?;
        self.send_cached_scripts().await?;
        let mut previous = Duration::MAX;
        for _ in 0..MOVE_CATCH_UP_PASSES_MAX {
            let started = Instant::now();
            self.send_pass(None).await?;
            self.await_acknowledgements(0, None).await?;
            let (took, limit) = (
                started.elapsed(),
                self.moves.node.catalog().move_limits().pause_ms_max,
            );
            let limit = Duration::from_millis(limit);
            let is_close =
                took <= Duration::from_millis(MOVE_CATCH_UP_MS_TARGET) || took >= previous / 4 * 3;
            previous = took;
            if is_close
                && took <= limit
                && let Some(state) = self.pause_and_decide(limit).await?
            {
                return Ok(state);
            }
        }
        Err(Interruption::Abort(
            "the changed keys take longer to copy than slot-move-pause-max allows".into(),
        ))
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
            true => invalid_request_error("the move was aborted"),
            false => Ok(()),
        }
    }

    /// Waits until the target accepts this attempt.
    async fn begin_import(&mut self) -> MoveResult<()> {
        let (moves, target) = (self.moves, self.outgoing.target);
        let request = Request::to_leader(
            "import",
            &[&moves.node.group().id(), &self.id, &self.outgoing.slots],
        );
        while let Err(error) = moves.leader_calls.call_leader(target, &request).await {
            self.check_is_current()?;
            if moves.node.map().owners().is_retired(target) {
                return invalid_request_error(format!("group {target} is retired"));
            }
            let MembershipChangeError::Timeout(reason) = error else {
                return Err(error);
            };
            moves.status.last_failure.replace(Some(reason));
            moves.status.progress.borrow_mut().1.is_waiting = true;
            rt::sleep(5 * RETRY_INTERVAL).await;
        }
        moves.status.last_failure.take();
        self.started = Instant::now();
        Ok(())
    }

    async fn scan(&mut self) -> Result<(), Interruption> {
        // The time before which the rate limit allows no further step of the scan.
        let mut due = Instant::now();
        let members = self.moves.node.group().state().members;
        let later_steps = match members.iter().filter(|member| member.is_voter).count() {
            1 => &["short-scan"; MOVE_SHORT_STEPS][..],
            _ => &["scan"],
        };
        let mut steps = &["start"][..];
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
                    self.send_pass(None).await?;
                }
                let remaining = due.saturating_duration_since(Instant::now());
                if remaining.is_zero()
                    || self.moves.node.catalog().move_limits().bytes_per_s != rate
                {
                    break;
                }
                rt::sleep(remaining.min(5 * RETRY_INTERVAL)).await;
                if remaining > 5 * RETRY_INTERVAL {
                    self.send_steps(&["continue"], false).await?;
                }
            }
            due = due.min(Instant::now());
            if self.export.unscanned_keys == 0 && self.export.pass_keys == 0 {
                return Ok(());
            }
            steps = later_steps;
        }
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
    async fn send_pass(&mut self, pause_deadline: Option<Instant>) -> Result<bool, Interruption> {
        let is_paused = pause_deadline.is_some();
        #[cfg(feature = "sim")]
        if is_paused && self.trusts_earlier_pause() {
            return Ok(true);
        }
        self.send_steps(&["pass"], is_paused).await?;
        while self.export.pass_keys > 0 {
            if pause_deadline.is_some_and(|deadline| Instant::now() > deadline)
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

    /// Repeats [`Locks::drain_locks`] until it succeeds, and keeps the target up to date meanwhile.
    async fn drain_locks(&mut self) -> Result<Rc<SlotSet>, Interruption> {
        loop {
            match self
                .moves
                .locks
                .drain_locks(self.outgoing.slots.clone())
                .await
            {
                Err(MembershipChangeError::Timeout(reason)) => {
                    self.moves.status.last_failure.replace(Some(reason))
                }
                result => {
                    self.moves.status.last_failure.take();
                    return Ok(result?);
                }
            };
            self.moves.status.progress.borrow_mut().1.is_waiting = true;
            rt::sleep(Duration::from_millis(LOCK_TIMEOUT_MS)).await;
            self.send_pass(None).await?;
            self.await_acknowledgements(0, None).await?;
        }
    }

    /// Returns `None`, with the slots resumed, if the target is not ready within `limit`.
    async fn pause_and_decide(
        &mut self,
        limit: Duration,
    ) -> Result<Option<LoggedState>, Interruption> {
        let drain = self.drain_locks().await?;
        let (moves, deadline) = (self.moves, Instant::now() + limit);
        let state = run_move_step(&moves.node, "pause", &[&self.id]).await?;
        drop(drain);
        let paused = state
            .outgoing
            .filter(|one| one.attempt == self.id && one.phase == MovePhase::Paused);
        let paused = paused.ok_or(Interruption::Restart("the move was aborted".into()))?;
        rt::failpoint("move-paused");
        if !self.send_pass(Some(deadline)).await?
            || !self.await_acknowledgements(0, Some(deadline)).await?
        {
            run_move_step(&moves.node, "resume", &[&self.id]).await?;
            return Ok(None);
        }
        let ready = self
            .import
            .as_ref()
            .filter(|import| import.is_ready && import.piece_count == self.piece_count);
        let ready = ready.ok_or(Interruption::Restart("the target is not ready".into()))?;
        rt::failpoint("move-ready");
        #[cfg(feature = "sim")]
        if rt::sim::has_bug(rt::sim::Bug::OwnSlotsBeforeDecision) {
            let epoch = moves.node.catalog().slot_owners().next_epoch(&paused.slots);
            let own = Request::step("own", &[&self.id, &ready.piece_count, &epoch]);
            moves.leader_calls.call_leader(paused.target, &own).await?;
        }
        Ok(Some(
            run_move_step(
                &moves.node,
                "decide",
                &[ready, &paused.paused_version, &self.bytes],
            )
            .await?,
        ))
    }

    /// Runs steps of the export until their records fill a piece, and sends it. Returns its size.
    async fn send_steps(&mut self, steps: &[&str], is_paused: bool) -> Result<usize, Interruption> {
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
            return Err(Interruption::Abort(
                "a key is too large for one log entry".into(),
            ));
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

    /// Waits until at most `count` pieces are unacknowledged. Returns false if `deadline` passes first.
    async fn await_acknowledgements(
        &mut self,
        count: usize,
        deadline: Option<Instant>,
    ) -> MoveResult<bool> {
        while self.unacknowledged.len() > count {
            self.check_is_current()?;
            if deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return Ok(false);
            }
            let bytes: usize = self
                .unacknowledged
                .iter()
                .map(|piece| piece.request.bytes())
                .sum();
            let timeout =
                Duration::from_millis(MOVE_CALL_TIMEOUT_MS + bytes as u64 / FORWARD_BYTES_PER_MS);
            let oldest = &mut self.unacknowledged[0];
            match net::with_timeout(RETRY_INTERVAL, &mut oldest.response).await {
                None if oldest.sent_at.elapsed() < timeout => continue,
                Some(Ok(reply)) => {
                    let import: Import = parse_reply(&reply)?;
                    if import.piece_count + 1 < oldest.number {
                        return invalid_request_error("the target has lost a part of the copy");
                    }
                    if import.piece_count >= oldest.number {
                        self.unacknowledged.pop_front();
                        self.import = Some(import);
                        continue;
                    }
                }
                Some(Err(error @ MembershipChangeError::Invalid(_))) => return Err(error),
                Some(Err(_)) | None => {}
            }
            rt::sleep(RETRY_INTERVAL).await;
            net::with_timeout(
                5 * RETRY_INTERVAL,
                self.moves.leader_calls.find_leader(self.outgoing.target),
            )
            .await;
            for piece in &mut self.unacknowledged {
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
        return retryable_error("unexpected reply");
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
            return retryable_error("unexpected reply");
        };
        sum.unscanned_keys += *unscanned as u64;
        sum.key_count += *keys as u64;
        sum.pass_keys += *pass as u64;
        sum.changed_bytes += *changed as u64;
        chunks.extend((chunk.len() > 1).then(|| std::mem::take(chunk)));
    }
    Ok((chunks, sum))
}
