//! The progress of an incoming checkpoint, for operators.
//!
//! A checkpoint is encoded while it is sent, so its size is an estimate, which the sender repeats as it improves. That
//! request is the byte 63 (`PeerCall::CheckpointSize`) and the size in bytes (u64). Earlier releases ignore it.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use crate::base::limits::CHECKPOINT_PROGRESS_IDLE_MS;
use crate::base::metrics::format_human_bytes;

use super::connection_class::ConnectionClass;
use super::{PeerCall, Transport, response};

/// How much of a checkpoint a node has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointProgress {
    pub bytes: u64,
    /// `None`, like the remaining time, until the sender has given an estimate.
    pub total_bytes: Option<u64>,
    pub remaining_ms: Option<u64>,
    /// All bytes have arrived, and are being stored and loaded.
    pub is_installing: bool,
}

impl CheckpointProgress {
    pub(super) fn new(
        bytes: u64,
        estimate: Option<u64>,
        elapsed: Duration,
        is_installing: bool,
    ) -> Self {
        let total_bytes = match is_installing {
            true => Some(bytes),
            false => estimate.map(|total| total.max(bytes + 1)),
        };
        let remaining_ms = total_bytes
            .filter(|_| bytes > 0 && !is_installing)
            .map(|total| {
                (elapsed.as_millis() * u128::from(total - bytes) / u128::from(bytes)) as u64
            });
        CheckpointProgress {
            bytes,
            total_bytes,
            remaining_ms,
            is_installing,
        }
    }

    pub fn percent(&self) -> Option<u64> {
        self.bytes
            .saturating_mul(100)
            .checked_div(self.total_bytes?)
    }

    pub fn phase(&self) -> &'static str {
        if self.is_installing {
            "installing"
        } else {
            "receiving"
        }
    }
}

impl fmt::Display for CheckpointProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} a checkpoint: {}",
            self.phase(),
            format_human_bytes(self.bytes)
        )?;
        if let (Some(total), Some(percent), Some(ms)) =
            (self.total_bytes, self.percent(), self.remaining_ms)
        {
            write!(
                f,
                " of about {}, {percent} %, {} s left",
                format_human_bytes(total),
                ms.div_ceil(1000)
            )?;
        }
        Ok(())
    }
}

impl Transport {
    pub fn incoming_checkpoint(&self) -> Option<CheckpointProgress> {
        self.0.checkpoint_receiver.progress()
    }

    /// Sends an estimate of the size to the nodes that are receiving a checkpoint from this one.
    pub fn announce_checkpoint_size(&self, bytes: u64) {
        let (links, window) = (
            self.0.links.borrow(),
            Duration::from_millis(CHECKPOINT_PROGRESS_IDLE_MS),
        );
        let transfers = links.iter().filter(|(target, link)| {
            target.class == ConnectionClass::CheckpointTransfer
                && link.is_up()
                && link.was_used_within(window)
        });
        let receivers = Vec::from_iter(transfers.map(|(target, _)| target.address.clone()));
        drop(links);
        for receiver in receivers {
            let request = [&[PeerCall::CheckpointSize as u8][..], &bytes.to_le_bytes()].concat();
            drop(self.call(&receiver, request.into()));
        }
    }

    /// Handles the payload of a `CheckpointSize` request.
    pub fn on_checkpoint_size(&self, payload: &[u8]) -> Bytes {
        if let Some(bytes) = payload.first_chunk() {
            self.0
                .checkpoint_receiver
                .set_size_estimate(u64::from_le_bytes(*bytes));
        }
        response::ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_stays_below_100_percent_until_all_bytes_have_arrived() {
        let text = |estimate, is_installing| {
            CheckpointProgress::new(100, estimate, Duration::from_secs(2), is_installing)
                .to_string()
        };
        assert_eq!(text(None, false), "receiving a checkpoint: 100B");
        assert_eq!(
            text(Some(400), false),
            "receiving a checkpoint: 100B of about 400B, 25 %, 6 s left"
        );
        assert_eq!(
            text(Some(50), false),
            "receiving a checkpoint: 100B of about 101B, 99 %, 1 s left"
        );
        assert_eq!(text(Some(400), true), "installing a checkpoint: 100B");
    }
}
