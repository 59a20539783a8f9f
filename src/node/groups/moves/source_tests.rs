//! Runs [`MoveSource`] against the catalogs of two groups, with failed, repeated and late steps.

use crate::base::error::{ErrorCode, Unavailable};
use crate::base::limits::MOVE_CATCH_UP_PASSES_MAX;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Catalog, CatalogChange, Import, MovePhase};
use crate::command::Rng;
use crate::command::move_step::MoveStep;
use crate::node::groups::move_error::MoveError;

use super::calls::LoggedState;
use super::source::{MoveAction, MoveEvent, MoveSource};

const TARGET: u16 = 5000;
const PAUSE_MS_MAX: u64 = 50;

struct Model {
    machine: MoveSource,
    source: Catalog,
    target: Catalog,
    now_ms: u64,
    /// Every step so far, and whether it was for the target.
    steps: Vec<(bool, MoveStep)>,
}

fn slots() -> SlotSet {
    "10-19".parse().unwrap()
}

fn apply(catalog: &mut Catalog, change: Option<CatalogChange>) {
    if let Some(change) = change {
        catalog.apply_change(change).unwrap();
    }
}

fn state_of(catalog: &Catalog) -> MoveEvent {
    MoveEvent::Logged(LoggedState {
        outgoing: catalog.outgoing_move().cloned(),
        import: catalog.import().cloned(),
        owners: catalog.slot_owners().clone(),
    })
}

impl Model {
    fn new() -> Model {
        let mut source = Catalog::default();
        let release = source.change_to_release_slots(TARGET);
        apply(&mut source, release);
        let mut target = source.clone();
        apply(&mut target, Some(source.change_to_acquire_slots(TARGET)));
        for catalog in [&mut source, &mut target] {
            apply(catalog, Some(CatalogChange::mark_unowned_keys_dropped()));
        }
        let mut model = Model {
            machine: MoveSource::default(),
            source,
            target,
            now_ms: 0,
            steps: Vec::new(),
        };
        model.log(
            false,
            MoveStep::Begin {
                id: 1,
                target: TARGET,
                slots: slots(),
            },
        );
        model
    }

    fn log(&mut self, is_for_target: bool, step: MoveStep) -> MoveEvent {
        self.steps.push((is_for_target, step.clone()));
        let catalog = if is_for_target {
            &mut self.target
        } else {
            &mut self.source
        };
        let change = step.change(catalog, self.steps.len() as u64);
        apply(catalog, change);
        let event = state_of(catalog);
        assert!(
            !self
                .source
                .active_slots()
                .overlaps(self.target.active_slots()),
            "two groups serve a slot"
        );
        event
    }

    /// Performs an action without a fault.
    fn perform(&mut self, action: MoveAction) -> MoveEvent {
        match action {
            MoveAction::ReadState => state_of(&self.source),
            MoveAction::Log(step) => self.log(false, step),
            MoveAction::LogInTarget(_, step) => self.log(true, step),
            MoveAction::CopyAllKeys(outgoing) => {
                if let Some(&Import { attempt, .. }) = self.target.import() {
                    self.log(true, MoveStep::Cancel { attempt });
                    apply(
                        &mut self.target,
                        Some(CatalogChange::mark_unowned_keys_dropped()),
                    );
                }
                self.log(
                    true,
                    MoveStep::Import {
                        source: 0,
                        attempt: outgoing.attempt,
                        slots: slots(),
                    },
                );
                MoveEvent::Done
            }
            MoveAction::CopyChangedKeys => MoveEvent::CaughtUp {
                pause_ms_max: PAUSE_MS_MAX,
            },
            MoveAction::CompleteCopy(_) => {
                let mut import = self.target.import().unwrap().clone();
                (import.piece_count, import.is_ready) = (import.piece_count + 1, true);
                apply(
                    &mut self.target,
                    Some(CatalogChange::update_import(&import)),
                );
                MoveEvent::Completed {
                    piece_count: import.piece_count,
                    import: Some(import),
                    bytes: 1,
                }
            }
            MoveAction::DrainLocks | MoveAction::RouteBy(_) => MoveEvent::Done,
            MoveAction::CompareDigests(_) => MoveEvent::Compared { is_equal: true },
            MoveAction::Stop(_) => MoveEvent::Started,
        }
    }

    /// Runs the move to its end. `perform` stands in for [`Model::perform`].
    fn run(
        &mut self,
        mut perform: impl FnMut(&mut Model, MoveAction) -> MoveEvent,
    ) -> (MovePhase, String) {
        let mut event = MoveEvent::Started;
        for _ in 0..10_000 {
            match self.machine.step(event, self.now_ms) {
                MoveAction::Stop(Ok(())) => {
                    let ended = self.source.ended_moves().last().unwrap();
                    let owner = if ended.phase == MovePhase::Done {
                        &self.target
                    } else {
                        &self.source
                    };
                    assert!(slots().is_subset(owner.active_slots()), "{ended}");
                    return (ended.phase, ended.reason.clone());
                }
                action => event = perform(self, action),
            }
        }
        panic!("the move does not end");
    }

    fn step_names(&self) -> String {
        let names = self
            .steps
            .iter()
            .map(|(_, step)| String::from_utf8(step.to_words().remove(0)).unwrap());
        Vec::from_iter(names).join(" ")
    }
}

#[test]
fn move_without_faults_takes_each_step_once() {
    let mut model = Model::new();
    assert_eq!(model.run(Model::perform).0, MovePhase::Done);
    assert_eq!(
        model.step_names(),
        "begin restart import pause decide own finish verified"
    );
}

#[test]
fn expired_pause_is_resumed_and_its_attempt_continues() {
    let (mut model, mut has_expired) = (Model::new(), false);
    model.run(|model, action| match action {
        MoveAction::CompleteCopy(deadline) if !std::mem::replace(&mut has_expired, true) => {
            assert!(
                !deadline.has_passed_at(PAUSE_MS_MAX) && deadline.has_passed_at(PAUSE_MS_MAX + 1)
            );
            MoveEvent::PauseExpired
        }
        action => model.perform(action),
    });
    assert_eq!(
        model.step_names(),
        "begin restart import pause resume pause decide own finish verified"
    );
}

#[test]
fn slots_are_not_paused_while_a_pass_takes_longer_than_a_pause_may() {
    let (mut model, mut pass_count) = (Model::new(), 0);
    let (phase, reason) = model.run(|model, action| {
        if action == MoveAction::CopyChangedKeys {
            pass_count += 1;
            model.now_ms += PAUSE_MS_MAX + 1;
        }
        model.perform(action)
    });
    assert_eq!(
        (phase, pass_count),
        (MovePhase::Aborted, MOVE_CATCH_UP_PASSES_MAX)
    );
    assert!(reason.contains("slot-move-pause-max") && !model.step_names().contains("pause"));
}

#[test]
fn kind_of_an_error_decides_between_abort_and_restart() {
    for (error, phase) in [
        (MoveError::TargetRetired(TARGET), MovePhase::Aborted),
        (MoveError::TargetFull, MovePhase::Aborted),
        (MoveError::KeyTooLarge, MovePhase::Aborted),
        (
            MoveError::Invalid("retired, out of memory".into()),
            MovePhase::Done,
        ),
        (
            MoveError::Unavailable(Unavailable::NoLeader),
            MovePhase::Done,
        ),
    ] {
        let mut error = Some(error);
        let ended = Model::new().run(|model, action| {
            match error.take_if(|_| matches!(action, MoveAction::CompleteCopy(_))) {
                Some(error) => MoveEvent::Failed(error),
                None => model.perform(action),
            }
        });
        assert_eq!(ended.0, phase, "{}", ended.1);
    }
}

#[test]
fn restart_records_the_error_reply_that_ended_the_copy() {
    let busy = MoveError::Unavailable(ErrorCode::Busy.with("a script runs"));
    let (mut model, mut error) = (Model::new(), Some(busy));
    model.run(|model, action| {
        match error.take_if(|_| matches!(action, MoveAction::CompleteCopy(_))) {
            Some(error) => MoveEvent::Failed(error),
            None => model.perform(action),
        }
    });
    let last_reason = model.steps.iter().rev().find_map(|(_, step)| match step {
        MoveStep::Restart { reason, .. } => Some(reason.as_str()),
        _ => None,
    });
    assert_eq!(last_reason, Some("BUSY a script runs"));
}

#[test]
fn move_is_not_decided_on_the_record_of_an_earlier_piece() {
    let (mut model, mut is_first) = (Model::new(), true);
    model.run(|model, action| match model.perform(action) {
        MoveEvent::Completed {
            import,
            piece_count,
            bytes,
        } if std::mem::take(&mut is_first) => MoveEvent::Completed {
            import,
            piece_count: piece_count + 1,
            bytes,
        },
        event => event,
    });
    assert!(
        model
            .step_names()
            .starts_with("begin restart import pause resume restart")
    );
}

#[test]
fn source_reclaims_the_slots_if_the_target_has_lost_its_copy() {
    let mut model = Model::new();
    let before = model.target.clone();
    let ended = model.run(|model, action| {
        if matches!(action, MoveAction::LogInTarget(..)) {
            model.target = before.clone();
        }
        model.perform(action)
    });
    assert_eq!(
        ended,
        (MovePhase::Aborted, "the target has lost the copy".into())
    );
}

#[test]
fn one_group_serves_the_slots_after_lost_replies_new_leaders_and_late_steps() {
    let mut done_count = 0;
    for seed in 1..=300 {
        let mut rng = Rng::new(seed);
        let uncertain = || MoveEvent::Failed(MoveError::Unavailable(Unavailable::Uncertain));
        let (phase, _) = Model::new().run(|model, action| {
            let (is_for_target, step) =
                model.steps[rng.next_u64() as usize % model.steps.len()].clone();
            // The model's target accepts only the import of the current attempt.
            if rng.next_u64().is_multiple_of(8) && !matches!(step, MoveStep::Import { .. }) {
                model.log(is_for_target, step);
            }
            match rng.next_u64() % 40 {
                0 => uncertain(),
                1 => {
                    model.perform(action);
                    uncertain()
                }
                2 => {
                    model.machine = MoveSource::default();
                    MoveEvent::Started
                }
                _ => model.perform(action),
            }
        });
        done_count += usize::from(phase == MovePhase::Done);
    }
    assert!(done_count > 200, "{done_count}");
}
