//! Lua pattern matching. It matches like Lua 5.1, but charges each matching step to the script's work budget and limits
//! recursion, because the stock matcher can run indefinitely and overflow the stack.

use super::budget;

/// The maximum number of captures in a pattern, as in Lua.
const CAPTURES_MAX: usize = 32;

/// The maximum recursion depth, as in Lua 5.2 and later.
const DEPTH_MAX: usize = 200;

/// The number of matching steps between two budget checks.
const STEPS_PER_BUDGET_CHECK: u64 = 256;
const WORK_PER_STEP: u64 = 4;

/// Why matching was aborted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MatchError {
    /// An error in the pattern.
    Malformed(&'static str),
    /// The script's work budget is exhausted.
    OutOfBudget,
}

use MatchError::Malformed;

type MatchResult = Result<Option<usize>, MatchError>;

/// A pattern capture, as byte offsets in the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capture {
    /// The start of a capture whose `)` has not been reached yet.
    Open(usize),
    Closed(usize, usize),
    /// `()`: a position capture.
    Position(usize),
}

/// The state of matching one pattern against one text.
pub struct Matcher<'t> {
    text: &'t [u8],
    /// The pattern, truncated at its first NUL, as in Lua 5.1.
    pattern: &'t [u8],
    captures: [Capture; CAPTURES_MAX],
    capture_count: usize,
    depth: usize,
    uncharged_steps: u64,
}

impl<'t> Matcher<'t> {
    pub fn new(text: &'t [u8], pattern: &'t [u8]) -> Matcher<'t> {
        Matcher {
            text,
            pattern: until_nul(pattern),
            captures: [Capture::Open(0); CAPTURES_MAX],
            capture_count: 0,
            depth: 0,
            uncharged_steps: 0,
        }
    }

    /// Returns the end of the match that starts at `from`.
    pub fn match_at(&mut self, from: usize) -> MatchResult {
        (self.capture_count, self.depth) = (0, 0);
        let found = self.match_items(from, 0);
        budget::spend(WORK_PER_STEP * std::mem::take(&mut self.uncharged_steps));
        found
    }

    pub fn captures(&self) -> &[Capture] {
        &self.captures[..self.capture_count]
    }

    /// A byte of the pattern, or 0 past its end.
    fn pattern_byte(&self, position: usize) -> u8 {
        self.pattern.get(position).copied().unwrap_or(0)
    }

    /// A byte of the text, or 0 past its end.
    fn text_byte(&self, position: usize) -> u8 {
        self.text.get(position).copied().unwrap_or(0)
    }

    fn charge_step(&mut self) -> Result<(), MatchError> {
        self.uncharged_steps += 1;
        if self.uncharged_steps < STEPS_PER_BUDGET_CHECK {
            return Ok(());
        }
        budget::spend(WORK_PER_STEP * std::mem::take(&mut self.uncharged_steps));
        match budget::is_exhausted() {
            true => Err(MatchError::OutOfBudget),
            false => Ok(()),
        }
    }

    /// Calls [`Matcher::match_items`] one level deeper, for a caller that may backtrack.
    fn match_rest(&mut self, position: usize, item: usize) -> MatchResult {
        if self.depth == DEPTH_MAX {
            return Err(Malformed("pattern too complex"));
        }
        self.depth += 1;
        let found = self.match_items(position, item);
        self.depth -= 1;
        found
    }

    /// Matches the pattern from offset `item` against the text from offset `position`, and returns the end of the
    /// match.
    fn match_items(&mut self, mut position: usize, mut item: usize) -> MatchResult {
        loop {
            self.charge_step()?;
            match (self.pattern_byte(item), self.pattern_byte(item + 1)) {
                (0, _) => return Ok(Some(position)),
                (b'(', b')') => {
                    return self.open_capture(position, item + 2, Capture::Position(position));
                }
                (b'(', _) => return self.open_capture(position, item + 1, Capture::Open(position)),
                (b')', _) => return self.close_capture(position, item + 1),
                (b'$', 0) => return Ok((position == self.text.len()).then_some(position)),
                (b'%', b'b') => {
                    let Some(end) = self.match_balanced(position, item + 2)? else {
                        return Ok(None);
                    };
                    (position, item) = (end, item + 4);
                }
                (b'%', b'f') => {
                    let set = item + 2;
                    if self.pattern_byte(set) != b'[' {
                        return Err(Malformed("missing '[' after '%f' in pattern"));
                    }
                    let end = self.item_end(set)?;
                    let before = position
                        .checked_sub(1)
                        .map_or(0, |before| self.text_byte(before));
                    if self.is_in_set(before, set, end - 1)
                        || !self.is_in_set(self.text_byte(position), set, end - 1)
                    {
                        return Ok(None);
                    }
                    item = end;
                }
                (b'%', digit @ b'0'..=b'9') => {
                    let Some(end) = self.match_backreference(position, digit)? else {
                        return Ok(None);
                    };
                    (position, item) = (end, item + 2);
                }
                _ => {
                    let end = self.item_end(item)?;
                    let is_match = self.matches_one_byte(position, item, end);
                    match self.pattern_byte(end) {
                        b'?' => {
                            if is_match
                                && let Some(found) = self.match_rest(position + 1, end + 1)?
                            {
                                return Ok(Some(found));
                            }
                            item = end + 1;
                        }
                        b'*' => return self.match_greedy(position, item, end),
                        b'+' if is_match => return self.match_greedy(position + 1, item, end),
                        b'-' => return self.match_lazy(position, item, end),
                        b'+' => return Ok(None),
                        _ if !is_match => return Ok(None),
                        _ => (position, item) = (position + 1, end),
                    }
                }
            }
        }
    }

    /// The pattern offset just past the single-character class (`x`, `.`, `%a` or `[set]`) that starts at `item`.
    fn item_end(&mut self, item: usize) -> Result<usize, MatchError> {
        let mut position = item + 1;
        match self.pattern_byte(item) {
            b'%' if self.pattern_byte(position) == 0 => {
                Err(Malformed("malformed pattern (ends with '%')"))
            }
            b'%' => Ok(position + 1),
            b'[' => {
                if self.pattern_byte(position) == b'^' {
                    position += 1;
                }
                loop {
                    self.charge_step()?;
                    let byte = self.pattern_byte(position);
                    if byte == 0 {
                        return Err(Malformed("malformed pattern (missing ']')"));
                    }
                    position += 1;
                    if byte == b'%' && self.pattern_byte(position) != 0 {
                        position += 1;
                    }
                    if self.pattern_byte(position) == b']' {
                        return Ok(position + 1);
                    }
                }
            }
            _ => Ok(position),
        }
    }

    /// Whether the text's byte at `position` matches the character class at `item..end` in the pattern.
    fn matches_one_byte(&mut self, position: usize, item: usize, end: usize) -> bool {
        let Some(&byte) = self.text.get(position) else {
            return false;
        };
        match self.pattern_byte(item) {
            b'.' => true,
            b'%' => is_in_class(byte, self.pattern_byte(item + 1)),
            b'[' => {
                self.uncharged_steps += (end - item) as u64 / 4;
                self.is_in_set(byte, item, end - 1)
            }
            literal => literal == byte,
        }
    }

    /// Whether a byte is in the set that begins with `[` at `set` and ends with `]` at `end`.
    fn is_in_set(&self, byte: u8, set: usize, end: usize) -> bool {
        let is_inverted = self.pattern_byte(set + 1) == b'^';
        let mut position = set + usize::from(is_inverted) + 1;
        while position < end {
            let item = self.pattern_byte(position);
            if item == b'%' {
                if is_in_class(byte, self.pattern_byte(position + 1)) {
                    return !is_inverted;
                }
                position += 2;
            } else if self.pattern_byte(position + 1) == b'-' && position + 2 < end {
                if (item..=self.pattern_byte(position + 2)).contains(&byte) {
                    return !is_inverted;
                }
                position += 3;
            } else {
                if item == byte {
                    return !is_inverted;
                }
                position += 1;
            }
        }
        is_inverted
    }

    /// `%bxy`: matches from an `x` to the `y` that balances it, like a pair of parentheses.
    fn match_balanced(&mut self, from: usize, pair: usize) -> MatchResult {
        let (open, close) = (self.pattern_byte(pair), self.pattern_byte(pair + 1));
        if open == 0 || close == 0 {
            return Err(Malformed("unbalanced pattern"));
        }
        if self.text_byte(from) != open {
            return Ok(None);
        }
        let mut depth = 1;
        for position in from + 1..self.text.len() {
            self.charge_step()?;
            let byte = self.text[position];
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(position + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// `*` and `+`: matches as many repetitions as possible, then backtracks until the rest of the pattern matches.
    fn match_greedy(&mut self, from: usize, item: usize, end: usize) -> MatchResult {
        let mut position = from;
        while self.matches_one_byte(position, item, end) {
            self.charge_step()?;
            position += 1;
        }
        loop {
            if let Some(found) = self.match_rest(position, end + 1)? {
                return Ok(Some(found));
            }
            if position == from {
                return Ok(None);
            }
            position -= 1;
        }
    }

    /// `-`: matches the fewest repetitions after which the rest of the pattern matches.
    fn match_lazy(&mut self, from: usize, item: usize, end: usize) -> MatchResult {
        let mut position = from;
        loop {
            if let Some(found) = self.match_rest(position, end + 1)? {
                return Ok(Some(found));
            }
            if !self.matches_one_byte(position, item, end) {
                return Ok(None);
            }
            position += 1;
        }
    }

    fn open_capture(&mut self, position: usize, item: usize, capture: Capture) -> MatchResult {
        if self.capture_count == CAPTURES_MAX {
            return Err(Malformed("too many captures"));
        }
        self.captures[self.capture_count] = capture;
        self.capture_count += 1;
        let found = self.match_rest(position, item)?;
        if found.is_none() {
            self.capture_count -= 1;
        }
        Ok(found)
    }

    fn close_capture(&mut self, position: usize, item: usize) -> MatchResult {
        let is_open = |capture: &Capture| matches!(capture, Capture::Open(_));
        let Some(index) = self.captures().iter().rposition(is_open) else {
            return Err(Malformed("invalid pattern capture"));
        };
        let open = self.captures[index];
        if let Capture::Open(from) = open {
            self.captures[index] = Capture::Closed(from, position);
        }
        let found = self.match_rest(position, item)?;
        if found.is_none() {
            self.captures[index] = open;
        }
        Ok(found)
    }

    /// `%1`: matches the text of an earlier capture.
    fn match_backreference(&mut self, position: usize, digit: u8) -> MatchResult {
        let index = usize::from(digit).checked_sub(usize::from(b'1'));
        match index.and_then(|index| self.captures().get(index).copied()) {
            None | Some(Capture::Open(_)) => Err(Malformed("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Closed(from, to)) => {
                self.uncharged_steps += (to - from) as u64 / 16;
                let is_same = self.text[position..].starts_with(&self.text[from..to]);
                Ok(is_same.then_some(position + to - from))
            }
        }
    }
}

/// The bytes before the first NUL.
pub fn until_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// Whether `byte` is in a character class such as `%a`; `class` is the character after the `%`. An upper-case letter
/// negates the class. A character that names no class matches only itself.
fn is_in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | 9..=13),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in == class.is_ascii_lowercase()
}
