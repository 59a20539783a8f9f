//! Parses the floats in commands and values, which may be hexadecimal from cluster version 3 on.

use crate::catalog::Feature;
use crate::data::value::LongDouble;
use crate::net::resp::{Error, HexFloat, parse_double};

use super::context::Context;

/// The float syntax of a cluster version.
#[derive(Debug, Clone, Copy)]
pub struct FloatSyntax {
    allows_hex: bool,
}

impl FloatSyntax {
    /// For code that acts only on arguments that a handler has accepted.
    pub const NEWEST: FloatSyntax = FloatSyntax { allows_hex: true };

    #[inline]
    pub fn double(self, text: &[u8]) -> Option<f64> {
        parse_double(text).or_else(|| self.hex(text)?.to_double())
    }

    /// # Errors
    /// `ERR value is not a valid float`
    #[inline]
    pub fn score(self, text: &[u8]) -> Result<f64, Error> {
        self.double(text).ok_or(Error::NOT_FLOAT)
    }

    pub fn long_double(self, text: &[u8]) -> Option<LongDouble> {
        LongDouble::parse(text).or_else(|| LongDouble::from_hex(self.hex(text)?))
    }

    #[cold]
    fn hex(self, text: &[u8]) -> Option<HexFloat> {
        HexFloat::parse(text).filter(|_| self.allows_hex)
    }
}

impl Context<'_> {
    #[inline]
    pub fn floats(&self) -> FloatSyntax {
        FloatSyntax {
            allows_hex: self.supports(Feature::CorrectedCommands),
        }
    }
}
