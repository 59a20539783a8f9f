//! The size up to which a filter may be created or grow.
//!
//! A few bytes in the log can ask every replica for hundreds of megabytes. The memory in use differs between replicas,
//! so only the limits that the nodes have published in the catalog can decide.

use crate::base::limits::BLOOM_BYTES_MAX;
use crate::catalog::Catalog;
use crate::command::context::Context;
use crate::data::value::GrowthError;
use crate::net::resp::Error;

/// The catalog is `None` for a command of the `REPLICAOF` source, which `maxmemory` does not refuse.
#[derive(Clone, Copy)]
pub struct SizeLimit<'c>(Option<&'c Catalog>);

impl<'c> SizeLimit<'c> {
    #[inline]
    pub fn of(context: &Context<'c>) -> SizeLimit<'c> {
        SizeLimit((!context.is_from_source()).then_some(context.catalog))
    }

    /// The most bytes in all bitmaps of a filter. O(nodes).
    pub fn bytes(self) -> usize {
        let limits = self.0.into_iter().flat_map(Catalog::memory_limits);
        limits
            .map(|(_, bytes)| bytes as usize)
            .fold(BLOOM_BYTES_MAX, usize::min)
    }

    /// # Errors
    /// A filter may not have `bitmap_bytes`.
    pub fn check(self, bitmap_bytes: usize) -> Result<(), Error> {
        match bitmap_bytes <= self.bytes() {
            true => Ok(()),
            false => Err(self.error(GrowthError::TooLarge)),
        }
    }

    #[cold]
    pub fn error(self, cause: GrowthError) -> Error {
        Error::from_static(match cause {
            GrowthError::NonScaling => "ERR non scaling filter is full",
            GrowthError::ErrorRateUnderflow => {
                "ERR the error rate of the filter's next layer is too small"
            }
            GrowthError::TooLarge if self.bytes() < BLOOM_BYTES_MAX => {
                "OOM the filter would be larger than 'maxmemory'"
            }
            GrowthError::TooLarge => "ERR the filter would be larger than 512 MB",
        })
    }
}
