//! Splits a PEM file into its sections, as editors and tools save it.
//!
//! The reader of rustls skips a section whose first line starts with a byte order mark, and knows no headers.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;

const BEGIN: &str = "-----BEGIN ";

pub(super) struct Section {
    /// Such as `CERTIFICATE`.
    pub label: String,
    /// The value of the `DEK-Info` header, which a key with OpenSSL's traditional encryption has.
    pub encryption: Option<String>,
    pub der: Vec<u8>,
}

/// Ignores text between the sections, byte order marks, whitespace and lines that start with `#`.
///
/// # Errors
/// If a section is truncated or not in Base64. The message has none of its content.
pub(super) fn parse(bytes: &[u8]) -> Result<Vec<Section>, String> {
    let text = decode_text(bytes).replace('\u{feff}', "");
    let lines = text.split(['\r', '\n']).map(str::trim);
    let text = Vec::from_iter(lines.filter(|line| !line.starts_with('#'))).join("\n");
    let sections = text.split(BEGIN).skip(1).zip(1..);
    sections
        .map(|(text, number)| {
            parse_section(text).ok_or(format!("PEM section {number} is truncated or damaged"))
        })
        .collect()
}

fn decode_text(bytes: &[u8]) -> String {
    let to_unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8_lossy(bytes).into_owned(),
    };
    let units = bytes.as_chunks().0.iter().copied().map(to_unit);
    String::from_utf16_lossy(&Vec::from_iter(units))
}

/// `text` starts after [`BEGIN`].
fn parse_section(text: &str) -> Option<Section> {
    let (label, rest) = text.split_once("-----")?;
    let (body, _) = rest.split_once(&format!("-----END {label}-----"))?;
    let (headers, data): (Vec<_>, Vec<_>) = body.lines().partition(|line| line.contains(':'));
    let data = String::from_iter(data.iter().flat_map(|line| line.split_whitespace()));
    let encryption = headers
        .iter()
        .find_map(|line| line.strip_prefix("DEK-Info:"));
    Some(Section {
        label: label.into(),
        encryption: encryption.map(|value| value.trim().into()),
        der: STANDARD_PAD_INDIFFERENT.decode(data).ok()?,
    })
}
