//! Redis' glob patterns (`KEYS`, `SCAN MATCH`, `CONFIG GET`): `*`, `?`, `[abc]`, `[^a-z]`, `\x`.
//!
//! A pattern is compiled once and then matched against many texts. Its length and the amount of backtracking are both
//! limited. Redis 7.2 reports no match when it reaches its own recursion limit for `*`. Here the command fails instead,
//! because a key that is missing from a reply looks as if it did not exist.

/// Maximum pattern length. The compiled form takes 8 to 40 times as much memory.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// The backtracking limit: the maximum number of bytes that a match may rescan, per byte of text. It can be reached
/// only with a repetitive text and a pattern that has more than this many elements between two `*`.
const BACKTRACK_FACTOR_MAX: usize = 64;

/// A pattern exceeds a limit. Holds the error reply, including its code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PatternError(pub &'static str);

/// A compiled glob pattern.
#[derive(Debug, Clone)]
pub struct Pattern {
    elements: Vec<Element>,
    /// One 256-bit byte set per character class.
    classes: Vec<[u64; 4]>,
    /// Whether matching ignores ASCII case. Elements and character classes are then stored in lower case.
    fold_case: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Element {
    /// `*`
    Star,
    /// `?`
    AnyByte,
    Byte(u8),
    /// A character class such as `[a-z]`, as an index into the pattern's `classes`.
    Class(u32),
}

impl Pattern {
    /// Compiles a pattern; `fold_case` ignores ASCII case. Takes linear time.
    ///
    /// # Errors
    /// [`PatternError`] if the pattern is longer than 1 MiB.
    pub fn new(pattern: &[u8], fold_case: bool) -> Result<Pattern, PatternError> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(PatternError("ERR the pattern is longer than 1 MiB"));
        }
        let mut compiled = Pattern {
            elements: Vec::new(),
            classes: Vec::new(),
            fold_case,
        };
        let mut rest = pattern;
        while let [first, after @ ..] = rest {
            let (element, after) = match (first, after) {
                (b'*', _) => (Element::Star, after),
                (b'?', _) => (Element::AnyByte, after),
                (b'[', _) => {
                    let (set, after) = compiled.parse_class(after);
                    compiled.classes.push(set);
                    (Element::Class(compiled.classes.len() as u32 - 1), after)
                }
                (b'\\', [escaped, after @ ..]) => {
                    (Element::Byte(compiled.fold_byte_case(*escaped)), after)
                }
                (literal, _) => (Element::Byte(compiled.fold_byte_case(*literal)), after),
            };
            // Collapse consecutive stars.
            if element != Element::Star || compiled.elements.last() != Some(&Element::Star) {
                compiled.elements.push(element);
            }
            rest = after;
        }
        Ok(compiled)
    }

    /// The literal prefix of every matching text.
    pub fn prefix(&self) -> Vec<u8> {
        let literal = self.elements.iter().map_while(|element| match element {
            Element::Byte(byte) => Some(*byte),
            _ => None,
        });
        literal.collect()
    }

    #[inline]
    fn fold_byte_case(&self, byte: u8) -> u8 {
        if self.fold_case {
            byte.to_ascii_lowercase()
        } else {
            byte
        }
    }

    /// Parses a class from the bytes after its `[`. Returns the byte set and the bytes after its `]`. As in Redis, an
    /// unclosed class extends to the end of the pattern.
    fn parse_class<'p>(&self, mut rest: &'p [u8]) -> ([u64; 4], &'p [u8]) {
        let mut set = [0; 4];
        let mut add = |low: u8, high: u8| {
            (low..=high).for_each(|byte| set[byte as usize / 64] |= 1 << (byte % 64));
        };
        let is_negated = rest.first() == Some(&b'^');
        rest = &rest[is_negated as usize..];
        let after = loop {
            rest = match rest {
                [] => break rest,
                [b']', after @ ..] => break after,
                [b'\\', escaped, after @ ..] => {
                    add(self.fold_byte_case(*escaped), self.fold_byte_case(*escaped));
                    after
                }
                [low, b'-', high, after @ ..] => {
                    add(
                        self.fold_byte_case(*low.min(high)),
                        self.fold_byte_case(*low.max(high)),
                    );
                    after
                }
                [literal, after @ ..] => {
                    add(self.fold_byte_case(*literal), self.fold_byte_case(*literal));
                    after
                }
            };
        };
        if is_negated {
            set = set.map(|bits| !bits);
        }
        (set, after)
    }

    #[inline]
    fn matches_byte(&self, element: Element, byte: u8) -> bool {
        let byte = self.fold_byte_case(byte);
        match element {
            Element::Star => false,
            Element::AnyByte => true,
            Element::Byte(literal) => literal == byte,
            Element::Class(index) => {
                let set = &self.classes[index as usize];
                set[byte as usize / 64] >> (byte % 64) & 1 == 1
            }
        }
    }

    /// Whether `text` matches, byte by byte.
    ///
    /// Takes time linear in the text's length, with a factor of at most 64 for backtracking, and does not recurse. A
    /// mismatch backtracks only to the last `*`, because an earlier one could only repeat the same attempts.
    ///
    /// # Errors
    /// [`PatternError`] if the backtracking limit is exceeded. That cannot happen with a text of up to 128 bytes, or
    /// with at most 64 elements between two `*`.
    pub fn matches(&self, text: &[u8]) -> Result<bool, PatternError> {
        let (mut element_index, mut text_index) = (0, 0);
        // The backtracking point: the element after the last star, and the text offset that the star would consume
        // next.
        let mut retry: Option<(usize, usize)> = None;
        let mut rescanned = 0;
        loop {
            match (self.elements.get(element_index), text.get(text_index)) {
                (Some(Element::Star), _) => {
                    element_index += 1;
                    if element_index == self.elements.len() {
                        return Ok(true);
                    }
                    retry = Some((element_index, text_index));
                    continue;
                }
                (None, None) => return Ok(true),
                (Some(element), Some(byte)) if self.matches_byte(*element, *byte) => {
                    element_index += 1;
                    text_index += 1;
                    continue;
                }
                // The text is too short, and letting a star consume more cannot help.
                (_, None) => return Ok(false),
                _ => {}
            }
            let Some((after, star_end)) = retry else {
                return Ok(false);
            };
            rescanned += text_index - star_end;
            if rescanned > BACKTRACK_FACTOR_MAX * text.len() {
                return Err(PatternError(
                    "ERR the pattern takes too long to compare: use fewer characters between two *",
                ));
            }
            (element_index, text_index) = (after, star_end + 1);
            retry = Some((after, text_index));
        }
    }

    /// Like [`Pattern::matches`], for the names of commands and settings, which are too short to reach the backtracking
    /// limit.
    pub fn matches_name(&self, name: &str) -> bool {
        self.matches(name.as_bytes()) == Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &[u8], text: &[u8], fold_case: bool) -> bool {
        let pattern = Pattern::new(pattern, fold_case).unwrap();
        pattern.matches(text).unwrap()
    }

    #[test]
    fn wildcards_classes_and_escapes_match() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("*", "anything", true),
            ("", "", true),
            ("", "a", false),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("a\\*b", "a*b", true),
            ("a\\*b", "axb", false),
            ("[\\]]", "]", true),
            ("a*b*c", "axxbyyc", true),
            ("a*b*c", "axxbyy", false),
            ("*a*a*a*a*b", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", false),
            ("[ab", "a", true),
            ("[", "a", false),
            ("a**", "a", true),
            ("GET", "get", false),
        ] {
            assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes(), false),
                expected,
                "{pattern} {text}"
            );
        }
        assert!(matches(b"CLIENT-[O]*", b"client-output", true));
        assert!(!matches(b"[^A-Z]*", b"client-output", true));
    }

    #[test]
    fn prefix_ends_at_the_first_wildcard() {
        for (pattern, prefix) in [
            ("news.*", "news."),
            ("*", ""),
            ("", ""),
            ("a\\*b?", "a*b"),
            ("[a]b", ""),
            ("plain", "plain"),
        ] {
            let pattern = Pattern::new(pattern.as_bytes(), false).unwrap();
            assert_eq!(pattern.prefix(), prefix.as_bytes());
        }
    }

    #[test]
    fn excessive_backtracking_or_length_is_an_error() {
        // A long character class costs no more to match than a short one.
        let class: Vec<u8> = (0..20_000).map(|n| b'b' + n as u8 % 20).collect();
        let pattern = [b"*[", &class[..], b"]"].concat();
        let text = vec![b'a'; 200_000];
        assert!(!matches(&pattern, &text, false));
        let repeated = |elements| [b"*", &vec![b'a'; elements][..], b"b*"].concat();
        assert!(!matches(&repeated(63), &text, false));
        let long = Pattern::new(&repeated(1000), false).unwrap();
        assert!(long.matches(&text).is_err());
        // A short or non-repetitive text stays within the limit.
        assert_eq!(long.matches(&text[..128]), Ok(false));
        assert_eq!(long.matches(&b"abc".repeat(10_000)), Ok(false));
        assert!(Pattern::new(&vec![b'a'; PATTERN_BYTES_MAX + 1], false).is_err());
    }
}
