//! `JSON.SET .. FPHA`: rounds the arrays of floats in a value to a narrower type.

use super::packed::{self, Header};
use super::{Content, Node, Number, Parsed};

/// A binary floating-point format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precision {
    Fp16,
    Bf16,
    Fp32,
    Fp64,
}

impl Precision {
    /// The nearest number in this format, with the digits of a 32-bit float. `None` if it is out of range.
    fn round(self, number: f64) -> Option<f64> {
        let (fraction_bits, exponent_max) = match self {
            Precision::Fp16 => (10, 15),
            Precision::Bf16 => (7, 127),
            Precision::Fp32 => (23, 127),
            Precision::Fp64 => return Some(number),
        };
        let exponent = libm::ilogb(number).max(1 - exponent_max);
        let spacing = libm::scalbn(1.0, exponent - fraction_bits);
        let rounded = (number / spacing).round_ties_even() * spacing;
        (rounded.abs() < libm::scalbn(1.0, exponent_max + 1)).then_some(())?;
        let mut digits = ryu::Buffer::new();
        digits.format_finite(rounded as f32).parse().ok()
    }

    /// Rounds each array that holds only numbers, of which some are floats. `None` if one is out of range.
    pub fn apply(self, mut value: Parsed) -> Option<Parsed> {
        let mut rounded = Vec::with_capacity(value.bytes.len());
        self.write(value.root(), &mut rounded)?;
        value.bytes = rounded;
        Some(value)
    }

    fn write(self, node: Node<'_>, out: &mut Vec<u8>) -> Option<()> {
        let (is_object, count) = match node.content() {
            Content::Array(count) => (false, count),
            Content::Object(count) => (true, count),
            _ => {
                out.append(&mut node.to_packed());
                return Some(());
            }
        };
        let contents = || node.children().map(|(_, child)| child.content());
        let has_floats = !is_object
            && contents().all(|content| matches!(content, Content::Number(_)))
            && contents().any(|content| matches!(content, Content::Number(Number::Float(_))));
        let start = out.len();
        for (name, child) in node.children() {
            if is_object {
                packed::put_name(name, out);
            }
            match child.content() {
                Content::Number(number) if has_floats => {
                    packed::put_number(Number::Float(self.round(number.to_float())?), out);
                }
                _ => self.write(child, out)?,
            }
        }
        let header = Header {
            is_object,
            content_bytes: out.len() - start,
            count,
        };
        header.replace(out, start, 0);
        Some(())
    }
}
