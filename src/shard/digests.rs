//! Computes the digests (checksums) that log entries request, for the comparison of replicas.

use std::time::Instant;

use crate::catalog::Feature;
use crate::data::keyspace::{DigestRequest, KeyDigest};
use crate::data::value::SampleRound;

use super::execute::Host;
use super::worker::Shard;

/// The database number of the [`KeyDigest`] that stands for the catalog.
pub const CATALOG_DB: u8 = u8::MAX;

impl Shard {
    /// Reports the digest that the entry at `index` requests. Returns false while keys are lent, since the digest must
    /// include them.
    pub(super) fn report_digest(
        &mut self,
        index: u64,
        request: DigestRequest,
        host: &mut impl Host,
    ) -> bool {
        if self.keyspace.has_lent_slots() {
            return false;
        }
        let started = Instant::now();
        let slots = self.catalog.digest_slots();
        let catalog_digest = (self.id == 0).then(|| self.catalog.digest());
        match request {
            DigestRequest::Sum(slice) => {
                let round = SampleRound {
                    number: index,
                    limits_elements: self.catalog.supports(Feature::BoundedDigests),
                };
                let mut digest = self.keyspace.sampled_digest(slice, &slots, round);
                digest += catalog_digest.unwrap_or_default();
                host.report_digest(index, slice, digest, started.elapsed().as_micros() as u64);
            }
            DigestRequest::EachKey(slice) => {
                let mut keys = self.keyspace.key_digests(slice, &slots);
                keys.extend(catalog_digest.map(|digest| KeyDigest {
                    db: CATALOG_DB,
                    key: Vec::new(),
                    checksum: digest.short_sum(),
                }));
                host.report_key_digests(index, slice, keys);
            }
        }
        true
    }
}
