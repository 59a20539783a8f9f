//! Takes the snapshots of scheduled backups.

use std::sync::Arc;

use crate::base::clock;
use crate::catalog::{Catalog, Feature};
use crate::node::groups::cuts::{BackupSchedule, CutError, GatedCheckpoints, ScheduledSnapshot};
use crate::psync;
use crate::rt;

use super::RaftCore;

/// How the backup of a partitioned cluster is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupMode {
    /// At the same instant as those of the other groups, which write theirs too.
    WithOtherGroups,
    Alone,
}

impl RaftCore {
    /// Passes a snapshot or an error to `schedule`.
    pub fn back_up(
        &self,
        mode: BackupMode,
        catalog: &Arc<Catalog>,
        schedule: Arc<impl BackupSchedule + 'static>,
    ) {
        if let Err(error) = psync::check_can_snapshot(self, catalog) {
            return schedule.deliver(Err(error));
        }
        let supports_cuts = catalog.is_partitioned() && catalog.supports(Feature::BackupCuts);
        let groups = self
            .groups
            .clone()
            .filter(|_| supports_cuts && mode == BackupMode::WithOtherGroups);
        let (checkpoints, catalog) = (self.checkpoints(), catalog.clone());
        let cluster_id = self.cluster_id.get();
        rt::spawn(async move {
            // An id of its own tells a restore that the file matches no other.
            let mut cut = supports_cuts.then(rand::random);
            if let Some(groups) = groups {
                match groups.cuts.take_scheduled_cut().await {
                    Ok(()) => return,
                    Err(CutError::Unsupported) => cut = None,
                    Err(CutError::NoLeader) => {}
                    Err(error) => return schedule.deliver(Err(error.to_string())),
                }
            }
            let (started_s, slots) = (clock::now_ms() / 1000, catalog.owned_slots().clone());
            let reader = checkpoints.take_and_pin(None).await;
            schedule.deliver(reader.and_then(|reader| {
                Ok(ScheduledSnapshot {
                    origin: psync::origin_of(cluster_id, &reader),
                    rdb: psync::stream_backup(reader, slots.clone(), cut, cluster_id, &catalog)?,
                    started_s,
                    slots,
                    all_slots: Vec::new(),
                })
            }));
        });
    }
}
