//! Parses the shebang, the first line of a script or library: `#!lua flags=no-writes`, `#!lua name=mylib`.

use crate::base::config::words;
use crate::net::resp::Error;

use super::errors::lossy_string;
use super::interface::ScriptFlags;

pub const INVALID_NAME_ERROR: &str = "ERR Library names can only contain letters, numbers, or underscores(_) and \
                            must be at least one character long";

impl ScriptFlags {
    /// Sets a flag by name. Returns false if the name is unknown.
    pub fn set(&mut self, name: &[u8]) -> bool {
        let flag = match name {
            b"no-writes" => &mut self.no_writes,
            b"allow-oom" => &mut self.allow_oom,
            b"allow-stale" => &mut self.allow_stale,
            b"no-cluster" => &mut self.no_cluster,
            b"allow-cross-slot-keys" => &mut self.allow_cross_slot_keys,
            _ => return false,
        };
        *flag = true;
        true
    }
}

/// Splits `source` into the words of the shebang line and the body. The body keeps the newline, so that line numbers
/// stay correct.
fn split_shebang(source: &[u8]) -> Option<(Option<Vec<String>>, &[u8])> {
    if !source.starts_with(b"#!") {
        return None;
    }
    let end = memchr::memchr(b'\n', source)?;
    Some((words::split(&lossy_string(&source[..end])), &source[end..]))
}

/// Parses a script into its flags and its body.
///
/// # Errors
/// The shebang is invalid. The error messages match Redis.
pub fn parse_script(source: &[u8]) -> Result<(ScriptFlags, &[u8]), Error> {
    let mut flags = ScriptFlags::default();
    if !source.starts_with(b"#!") {
        return Ok((flags, source));
    }
    flags.has_shebang = true;
    let (words, body) =
        split_shebang(source).ok_or(Error::from_static("ERR Invalid script shebang"))?;
    let words = words.ok_or(Error::from_static("ERR Invalid engine in script shebang"))?;
    let (engine, options) = match words.split_first() {
        Some((engine, options)) => (engine.as_str(), options),
        None => ("", &[][..]),
    };
    if engine != "#!lua" {
        return Err(Error::new(format!(
            "ERR Unexpected engine in script shebang: {engine}"
        )));
    }
    for option in options {
        let Some(names) = option.strip_prefix("flags=") else {
            return Err(Error::new(format!(
                "ERR Unknown lua shebang option: {option}"
            )));
        };
        for name in names.split(',').filter(|_| !names.is_empty()) {
            if !flags.set(name.as_bytes()) {
                return Err(Error::new(format!(
                    "ERR Unexpected flag in script shebang: {name}"
                )));
            }
        }
    }
    Ok((flags, body))
}

/// Parses a library into its name and its body.
///
/// # Errors
/// The shebang is missing or invalid. The error messages match Redis.
pub fn parse_library(source: &[u8]) -> Result<(String, &[u8]), Error> {
    const INVALID_METADATA: Error = Error::from_static("ERR Invalid library metadata");
    if !source.starts_with(b"#!") {
        return Err(Error::from_static("ERR Missing library metadata"));
    }
    let (words, body) = split_shebang(source).ok_or(INVALID_METADATA)?;
    let words = words.ok_or(INVALID_METADATA)?;
    let (engine, options) = words.split_first().ok_or(INVALID_METADATA)?;
    let mut name = None;
    for option in options {
        let value = match option.split_at_checked(5) {
            Some((key, value)) if key.eq_ignore_ascii_case("name=") => value,
            _ => {
                return Err(Error::new(format!(
                    "ERR Invalid metadata value given: {option}"
                )));
            }
        };
        if name.replace(value.to_string()).is_some() {
            return Err(Error::from_static(
                "ERR Invalid metadata value, name argument was given multiple times",
            ));
        }
    }
    let name = name.ok_or(Error::from_static("ERR Library name was not given"))?;
    if !is_valid_name(name.as_bytes()) {
        return Err(Error::from_static(INVALID_NAME_ERROR));
    }
    let engine = engine.trim_start_matches("#!");
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(Error::new(format!("ERR Engine '{engine}' not found")));
    }
    Ok((name, body))
}

/// Whether a library or a function may have this name.
pub fn is_valid_name(name: &[u8]) -> bool {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    !name.is_empty() && name.iter().all(is_plain)
}
