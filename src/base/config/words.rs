//! Splitting and quoting of configuration lines, by Redis' rules.

use std::fmt::Write;

use crate::base::escape::is_control;

/// Whether the byte is whitespace according to C's `isspace`.
fn is_c_whitespace(byte: u8) -> bool {
    matches!(byte, 9..=13 | b' ')
}

/// Splits a line at whitespace. Double quotes support `\n \r \t \b \a \" \\ \xHH`; single quotes support `\'`. `None`
/// when a quote is not closed or the closing quote is followed by something other than whitespace.
pub fn split_bytes(mut line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    loop {
        let Some(start) = line.iter().position(|byte| !is_c_whitespace(*byte)) else {
            return Some(words);
        };
        line = &line[start..];
        let mut word = Vec::new();
        while let Some((&byte, rest)) = line
            .split_first()
            .filter(|(byte, _)| !is_c_whitespace(**byte))
        {
            line = rest;
            // A quote may open in the middle of a word (`a"b c"`), as in Redis.
            if matches!(byte, b'"' | b'\'') {
                line = read_quoted(line, byte, &mut word)?;
                if line.first().is_some_and(|next| !is_c_whitespace(*next)) {
                    return None;
                }
            } else {
                word.push(byte);
            }
        }
        words.push(word);
    }
}

/// Like [`split_bytes`], but decodes each word with `to_text`.
pub fn split(line: &str) -> Option<Vec<String>> {
    let words = split_bytes(line.as_bytes())?;
    Some(words.iter().map(|word| to_text(word)).collect())
}

/// Decodes UTF-8. Invalid bytes are read as Latin-1, because earlier releases treated a `\xHH` escape in a
/// configuration file as a Latin-1 character.
pub(super) fn to_text(word: &[u8]) -> String {
    let mut text = String::new();
    for chunk in word.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(char::from));
    }
    text
}

/// Appends the unescaped bytes up to the closing `quote` to `word`, and returns the rest of the line. `None` if the
/// quote is not closed.
fn read_quoted<'l>(mut line: &'l [u8], quote: u8, word: &mut Vec<u8>) -> Option<&'l [u8]> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    loop {
        let (byte, used) = match *line {
            [] => return None,
            [byte, ..] if byte == quote => return Some(&line[1..]),
            [b'\\', b'x', high, low, ..] if quote == b'"' => match digit(high).zip(digit(low)) {
                Some((high, low)) => ((high * 16 + low) as u8, 4),
                None => (b'x', 2),
            },
            [b'\\', escaped, ..] if quote == b'"' => match escaped {
                b'n' => (b'\n', 2),
                b'r' => (b'\r', 2),
                b't' => (b'\t', 2),
                b'b' => (8, 2),
                b'a' => (7, 2),
                other => (other, 2),
            },
            [b'\\', b'\'', ..] => (b'\'', 2),
            [byte, ..] => (byte, 1),
        };
        word.push(byte);
        line = &line[used..];
    }
}

/// Quotes a word if necessary, so that [`split_bytes`] returns it unchanged.
pub fn quote(word: impl AsRef<[u8]>) -> String {
    let word = word.as_ref();
    let plain = |c: char| !c.is_whitespace() && !is_control(c) && !matches!(c, '"' | '\'' | '\\');
    if let Ok(text) = std::str::from_utf8(word)
        && !text.is_empty()
        && !text.starts_with('#')
        && text.chars().all(plain)
    {
        return text.to_string();
    }
    let mut out = String::from('"');
    for chunk in word.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => out.extend(['\\', c]),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                c if is_control(c) => push_hex(c.encode_utf8(&mut [0; 4]).as_bytes(), &mut out),
                c => out.push(c),
            }
        }
        push_hex(chunk.invalid(), &mut out);
    }
    out.push('"');
    out
}

fn push_hex(bytes: &[u8], out: &mut String) {
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(out, "\\x{byte:02x}");
    }
}

/// The lines of a file, which may end in LF, CRLF or CR.
pub fn split_lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n')
        .flat_map(|line| {
            let line = line.strip_suffix(b"\n").unwrap_or(line);
            line.strip_suffix(b"\r")
                .unwrap_or(line)
                .split(|byte| *byte == b'\r')
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_end_in_lf_crlf_or_cr() {
        let lines: Vec<&[u8]> = split_lines(b"# a\rb\r\rc\r\n\nd\ne\r").collect();
        assert_eq!(lines.join(&b'|'), b"# a|b||c||d|e");
    }

    #[test]
    fn lines_split_as_in_redis() {
        for (line, expected) in [
            ("port 7000", Some(vec!["port", "7000"])),
            (
                "  bind  127.0.0.1\t::1 ",
                Some(vec!["bind", "127.0.0.1", "::1"]),
            ),
            ("save \"\"", Some(vec!["save", ""])),
            (
                "dir \"/a b/\\\"c\\\"\\n\"",
                Some(vec!["dir", "/a b/\"c\"\n"]),
            ),
            ("dir '/a \\'b'", Some(vec!["dir", "/a 'b"])),
            ("x \"\\x41\\xzz\"", Some(vec!["x", "Axzz"])),
            (r#"dir "/gr\xc3\xbcn""#, Some(vec!["dir", "/grün"])),
            (r#"dir "/gr\xfcn""#, Some(vec!["dir", "/grün"])),
            ("user a\u{a0}b", Some(vec!["user", "a\u{a0}b"])),
            ("dir \"open", None),
            ("dir \"a\"b", None),
            ("dir 'open", None),
            ("", Some(vec![])),
        ] {
            let words = split(line);
            let expected = expected.map(|words| words.into_iter().map(String::from).collect());
            assert_eq!(words, expected, "{line}");
        }
    }

    #[test]
    fn quoted_words_round_trip() {
        for word in [
            "plain",
            "",
            "two words",
            "q\"uo'te\\",
            "#hash",
            "tab\tnl\n\u{1}",
            "é ü",
        ] {
            assert_eq!(split(&quote(word)), Some(vec![word.to_string()]), "{word}");
        }
        assert_eq!(quote("/var/lib"), "/var/lib");
    }
}
