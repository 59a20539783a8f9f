//! The CPU architecture that a node announces to its peers.
//!
//! Every replica runs every script, and Lua's floating-point results are identical only on the same architecture. So
//! nodes that run scripts must all have the same one.

use std::fmt;

/// Overrides the announced architecture in debug builds, so that tests need no second machine.
const OVERRIDE_VAR: &str = "QUORATE_ARCHITECTURE";

/// An architecture's name as in `std::env::consts::ARCH`, such as `x86_64`, truncated or zero-padded to eight bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Architecture(pub(super) u64);

impl Architecture {
    /// Compatible with every architecture. Sent by witnesses (voters without data), which run no scripts, and by
    /// earlier releases.
    pub const ANY: Architecture = Architecture(0);

    /// The architecture of this build.
    pub fn local() -> Architecture {
        let overridden = std::env::var(OVERRIDE_VAR).ok();
        let overridden = overridden.filter(|_| cfg!(debug_assertions));
        let name = overridden.as_deref().unwrap_or(std::env::consts::ARCH);
        let mut bytes = [0; 8];
        for (to, from) in bytes.iter_mut().zip(name.bytes()) {
            *to = from;
        }
        Architecture(u64::from_le_bytes(bytes))
    }

    pub(super) fn is_compatible(self, other: Architecture) -> bool {
        self == other || self == Architecture::ANY || other == Architecture::ANY
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.0.to_le_bytes();
        let length = bytes.iter().take_while(|byte| **byte != 0).count();
        write!(f, "{}", bytes[..length].escape_ascii())
    }
}
