//! Disk faults in a simulation. A machine's log, vote store and checkpoints fail independently.

use std::io;
use std::time::Duration;

use super::{Sleep, below, current, world};

/// One of a node's persistent stores, simulated as a separate disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Device {
    Log,
    Votes,
    Checkpoints,
}

/// The fault, if any, that is injected into a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Health {
    #[default]
    Healthy,
    /// No write completes.
    Stalled,
    /// The disk is full: writes to the log and the vote store wait for space, and checkpoint writes fail.
    Full,
}

impl Device {
    pub const ALL: [Device; 3] = [Device::Log, Device::Votes, Device::Checkpoints];

    /// Sets the health of this device on `machine`.
    pub fn set_health(self, machine: u64, health: Health) {
        world()
            .device_health
            .borrow_mut()
            .insert((machine, self), health);
    }

    /// The device's health on the running task's machine.
    pub fn health(self) -> Health {
        let devices = world().device_health.borrow();
        let found = devices.get(&(current().machine, self));
        found.copied().unwrap_or_default()
    }

    /// Waits until the device is neither stalled nor full.
    pub async fn wait_until_healthy(self) {
        while self.health() != Health::Healthy {
            poll_delay().await;
        }
    }

    /// Waits while the device is stalled.
    ///
    /// # Errors
    /// Fails if the device is full.
    pub async fn wait_until_writable(self) -> io::Result<()> {
        loop {
            match self.health() {
                Health::Healthy => return Ok(()),
                Health::Stalled => poll_delay().await,
                Health::Full => return Err(io::ErrorKind::StorageFull.into()),
            }
        }
    }
}

/// Sleeps for a random time, so that writes to devices that recover at the same time complete in any order.
fn poll_delay() -> Sleep {
    Sleep::new(Duration::from_micros(1000 + below(20_000)))
}
