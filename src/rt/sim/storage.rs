//! Disk faults in a simulation. A machine's log, vote store and checkpoints fail independently.

use std::io;
use std::time::Duration;

use super::{Sleep, below, current, world};

/// A store that a node writes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Device {
    Log,
    Votes,
    Checkpoints,
}

/// How a device behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Health {
    #[default]
    Healthy,
    /// No write completes.
    Stalled,
    /// The log and the vote store wait for space; checkpoints fail.
    Full,
}

impl Device {
    pub const ALL: [Device; 3] = [Device::Log, Device::Votes, Device::Checkpoints];

    /// Sets the health of this device on `machine`.
    pub fn set(self, machine: u64, health: Health) {
        world().devices.borrow_mut().insert((machine, self), health);
    }

    /// The device's health on the running task's machine.
    pub fn health(self) -> Health {
        let devices = world().devices.borrow();
        let found = devices.get(&(current().machine, self));
        found.copied().unwrap_or_default()
    }

    /// Waits until it is neither stalled nor full.
    pub async fn healthy(self) {
        while self.health() != Health::Healthy {
            recheck().await;
        }
    }

    /// Waits while it is stalled.
    ///
    /// # Errors
    /// If it is full.
    pub async fn writable(self) -> io::Result<()> {
        loop {
            match self.health() {
                Health::Healthy => return Ok(()),
                Health::Stalled => recheck().await,
                Health::Full => return Err(io::ErrorKind::StorageFull.into()),
            }
        }
    }
}

/// Random, so that devices which recover together complete in any order.
fn recheck() -> Sleep {
    Sleep::new(Duration::from_micros(1000 + below(20_000)))
}
