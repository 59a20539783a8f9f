//! A *gap* records the channels on which pub/sub messages were dropped. Their subscribers are disconnected, as Redis
//! does at its output buffer limit, so a subscriber that stays connected has missed nothing.
//!
//! Nodes send each other a gap in this format:
//!
//! | bytes | meaning |
//! |---|---|
//! | 8 | milliseconds since the last dropped message was published |
//! | 1 | 1 if all channels are affected, 0 if only the listed ones are |
//! | remainder | for each channel: 1 byte (1 for a shard channel, otherwise 0), the name's length (u32), the name |

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::BufMut;

use crate::base::limits::{DROPPED_CHANNEL_NAMES_BYTES_MAX, DROPPED_CHANNEL_NAMES_RETRY_BYTES_MAX};
use crate::base::payload::Payload;
use crate::command::SPUBLISH_ID;

use super::channel_counts::{put_length_prefixed, take_length_prefixed};
use super::publish_batch::{PublishBatch, for_each_publish_command};

/// The channels on which messages were dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The affected channels: whether each is a shard channel (`SPUBLISH`), and its name. `None` means all channels.
    channels: Option<BTreeSet<(bool, Vec<u8>)>>,
    channel_name_bytes: usize,
    /// When the last dropped message was published. Clients that subscribed later have missed nothing.
    pub(super) last_published_at: Instant,
}

impl Gap {
    /// An empty gap.
    pub fn new(last_published_at: Instant) -> Gap {
        Gap {
            channels: Some(BTreeSet::new()),
            channel_name_bytes: 0,
            last_published_at,
        }
    }

    /// A gap that affects every current subscriber, on all channels.
    pub fn all_channels() -> Gap {
        Gap {
            channels: None,
            ..Gap::new(Instant::now())
        }
    }

    pub(super) fn channels(&self) -> Option<&BTreeSet<(bool, Vec<u8>)>> {
        self.channels.as_ref()
    }

    pub(super) fn add(&mut self, is_shard_channel: bool, channel: &[u8], published_at: Instant) {
        self.last_published_at = self.last_published_at.max(published_at);
        if let Some(channels) = &mut self.channels
            && channels.insert((is_shard_channel, channel.to_vec()))
        {
            self.channel_name_bytes += channel.len() + size_of::<(bool, Vec<u8>)>();
            if self.channel_name_bytes > DROPPED_CHANNEL_NAMES_BYTES_MAX {
                self.channels = None;
            }
        }
    }

    /// Adds the channels of all messages in a batch.
    pub fn add_batch_channels(&mut self, published: &PublishBatch, published_at: Instant) {
        for_each_publish_command(&published.commands, |spec, args| {
            self.add(spec.id == SPUBLISH_ID, args.get(1), published_at);
        });
    }

    pub fn merge(&mut self, other: Gap) {
        self.last_published_at = self.last_published_at.max(other.last_published_at);
        let Some(channels) = other.channels else {
            return self.channels = None;
        };
        for (is_shard_channel, channel) in channels {
            self.add(is_shard_channel, &channel, other.last_published_at);
        }
    }

    /// Extends the gap to all channels, unless its names fit into a small packet.
    pub(super) fn fit_small_packet(&mut self) {
        if self.channel_name_bytes > DROPPED_CHANNEL_NAMES_RETRY_BYTES_MAX {
            self.channels = None;
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.last_published_at.elapsed().as_millis() as u64);
        out.put_u8(self.channels.is_none().into());
        for (is_shard_channel, channel) in self.channels.iter().flatten() {
            out.put_u8((*is_shard_channel).into());
            put_length_prefixed(out, channel);
        }
    }

    /// Returns `None` if the bytes are truncated.
    pub fn decode(mut bytes: &[u8]) -> Option<Gap> {
        let (now, age_ms) = (Instant::now(), bytes.read_u64()?);
        let last = now.checked_sub(Duration::from_millis(age_ms));
        let mut gap = Gap::new(last.unwrap_or(now));
        if bytes.read_bool()? {
            gap.channels = None;
        }
        while let Some(kind) = bytes.read_u8() {
            gap.add(
                kind != 0,
                &take_length_prefixed(&mut bytes)?,
                gap.last_published_at,
            );
        }
        Some(gap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_encoding_round_trips_and_covers_all_channels_above_the_size_limit() {
        let published_at = Instant::now();
        let mut gap = Gap::new(published_at);
        gap.add(false, b"a", published_at);
        gap.add(true, b"", published_at);
        for is_all in [false, true] {
            let mut bytes = Vec::new();
            gap.encode(&mut bytes);
            let read = Gap::decode(&bytes).unwrap();
            assert_eq!(
                (read.channels(), gap.channels.is_none()),
                (gap.channels(), is_all)
            );
            assert!(
                read.last_published_at >= published_at,
                "rounding must not hide an affected subscriber"
            );
            assert_eq!(Gap::decode(&bytes[..bytes.len() - 1]), None);
            gap.add(
                false,
                &vec![0; DROPPED_CHANNEL_NAMES_BYTES_MAX],
                published_at,
            );
        }
    }
}
