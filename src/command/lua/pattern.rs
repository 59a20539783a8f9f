//! Lua pattern matching. It matches like Lua 5.1, but charges each step and limits recursion, because the stock matcher
//! can run indefinitely and overflow the stack.

use super::budget;

/// The maximum number of captures in a pattern, as in Lua.
const CAPTURES_MAX: usize = 32;

/// The maximum recursion depth, as in Lua 5.2 and later.
const DEPTH_MAX: usize = 200;

/// Steps between two budget checks, and the work charged per step.
const STEPS: u64 = 256;
const STEP_WORK: u64 = 4;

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

/// A capture, as positions in the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capture {
    Open(usize),
    Closed(usize, usize),
    /// `()`: a position capture.
    Position(usize),
}

/// One search in a text.
pub struct Matcher<'t> {
    text: &'t [u8],
    /// Truncated at the first NUL, as in Lua 5.1.
    pattern: &'t [u8],
    captures: [Capture; CAPTURES_MAX],
    count: usize,
    depth: usize,
    steps: u64,
}

impl<'t> Matcher<'t> {
    pub fn new(text: &'t [u8], pattern: &'t [u8]) -> Matcher<'t> {
        Matcher {
            text,
            pattern: until_zero(pattern),
            captures: [Capture::Open(0); CAPTURES_MAX],
            count: 0,
            depth: 0,
            steps: 0,
        }
    }

    /// Returns the end of the match that starts at `from`.
    pub fn match_at(&mut self, from: usize) -> MatchResult {
        (self.count, self.depth) = (0, 0);
        let found = self.match_items(from, 0);
        budget::spend(STEP_WORK * std::mem::take(&mut self.steps));
        found
    }

    pub fn captures(&self) -> &[Capture] {
        &self.captures[..self.count]
    }

    /// A byte of the pattern, or 0 past its end.
    fn item(&self, at: usize) -> u8 {
        self.pattern.get(at).copied().unwrap_or(0)
    }

    /// A byte of the text, or 0 past its end.
    fn byte(&self, at: usize) -> u8 {
        self.text.get(at).copied().unwrap_or(0)
    }

    fn step(&mut self) -> Result<(), MatchError> {
        self.steps += 1;
        if self.steps < STEPS {
            return Ok(());
        }
        budget::spend(STEP_WORK * std::mem::take(&mut self.steps));
        match budget::is_spent() {
            true => Err(MatchError::OutOfBudget),
            false => Ok(()),
        }
    }

    /// Calls [`Matcher::match_items`] one level deeper, for a caller that may backtrack.
    fn match_rest(&mut self, at: usize, item: usize) -> MatchResult {
        if self.depth == DEPTH_MAX {
            return Err(Malformed("pattern too complex"));
        }
        self.depth += 1;
        let found = self.match_items(at, item);
        self.depth -= 1;
        found
    }

    /// Matches the pattern from `item` against the text from `at`, and returns the end of the match.
    fn match_items(&mut self, mut at: usize, mut item: usize) -> MatchResult {
        loop {
            self.step()?;
            match (self.item(item), self.item(item + 1)) {
                (0, _) => return Ok(Some(at)),
                (b'(', b')') => return self.open(at, item + 2, Capture::Position(at)),
                (b'(', _) => return self.open(at, item + 1, Capture::Open(at)),
                (b')', _) => return self.close(at, item + 1),
                (b'$', 0) => return Ok((at == self.text.len()).then_some(at)),
                (b'%', b'b') => {
                    let Some(end) = self.balanced(at, item + 2)? else {
                        return Ok(None);
                    };
                    (at, item) = (end, item + 4);
                }
                (b'%', b'f') => {
                    let set = item + 2;
                    if self.item(set) != b'[' {
                        return Err(Malformed("missing '[' after '%f' in pattern"));
                    }
                    let end = self.item_end(set)?;
                    let before = at.checked_sub(1).map_or(0, |before| self.byte(before));
                    if self.is_in_set(before, set, end - 1)
                        || !self.is_in_set(self.byte(at), set, end - 1)
                    {
                        return Ok(None);
                    }
                    item = end;
                }
                (b'%', digit @ b'0'..=b'9') => {
                    let Some(end) = self.backreference(at, digit)? else {
                        return Ok(None);
                    };
                    (at, item) = (end, item + 2);
                }
                _ => {
                    let end = self.item_end(item)?;
                    let is_match = self.is_match(at, item, end);
                    match self.item(end) {
                        b'?' => {
                            if is_match && let Some(found) = self.match_rest(at + 1, end + 1)? {
                                return Ok(Some(found));
                            }
                            item = end + 1;
                        }
                        b'*' => return self.match_greedy(at, item, end),
                        b'+' if is_match => return self.match_greedy(at + 1, item, end),
                        b'-' => return self.match_lazy(at, item, end),
                        b'+' => return Ok(None),
                        _ if !is_match => return Ok(None),
                        _ => (at, item) = (at + 1, end),
                    }
                }
            }
        }
    }

    /// The end of the single-character class that starts at `item`.
    fn item_end(&mut self, item: usize) -> Result<usize, MatchError> {
        let mut at = item + 1;
        match self.item(item) {
            b'%' if self.item(at) == 0 => Err(Malformed("malformed pattern (ends with '%')")),
            b'%' => Ok(at + 1),
            b'[' => {
                if self.item(at) == b'^' {
                    at += 1;
                }
                loop {
                    self.step()?;
                    let byte = self.item(at);
                    if byte == 0 {
                        return Err(Malformed("malformed pattern (missing ']')"));
                    }
                    at += 1;
                    if byte == b'%' && self.item(at) != 0 {
                        at += 1;
                    }
                    if self.item(at) == b']' {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(at),
        }
    }

    /// Whether the byte at `at` matches the item.
    fn is_match(&mut self, at: usize, item: usize, end: usize) -> bool {
        let Some(&byte) = self.text.get(at) else {
            return false;
        };
        match self.item(item) {
            b'.' => true,
            b'%' => is_in_class(byte, self.item(item + 1)),
            b'[' => {
                self.steps += (end - item) as u64 / 4;
                self.is_in_set(byte, item, end - 1)
            }
            literal => literal == byte,
        }
    }

    /// Whether a byte is in the set that begins with `[` at `set` and ends with `]` at `end`.
    fn is_in_set(&self, byte: u8, set: usize, end: usize) -> bool {
        let is_inverted = self.item(set + 1) == b'^';
        let mut at = set + usize::from(is_inverted) + 1;
        while at < end {
            let item = self.item(at);
            if item == b'%' {
                if is_in_class(byte, self.item(at + 1)) {
                    return !is_inverted;
                }
                at += 2;
            } else if self.item(at + 1) == b'-' && at + 2 < end {
                if (item..=self.item(at + 2)).contains(&byte) {
                    return !is_inverted;
                }
                at += 3;
            } else {
                if item == byte {
                    return !is_inverted;
                }
                at += 1;
            }
        }
        is_inverted
    }

    /// `%bxy`: from an `x` to the `y` that closes it.
    fn balanced(&mut self, from: usize, pair: usize) -> MatchResult {
        let (open, close) = (self.item(pair), self.item(pair + 1));
        if open == 0 || close == 0 {
            return Err(Malformed("unbalanced pattern"));
        }
        if self.byte(from) != open {
            return Ok(None);
        }
        let mut depth = 1;
        for at in from + 1..self.text.len() {
            self.step()?;
            let byte = self.text[at];
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(at + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Takes the longest repetition, and backtracks until the rest matches.
    fn match_greedy(&mut self, from: usize, item: usize, end: usize) -> MatchResult {
        let mut at = from;
        while self.is_match(at, item, end) {
            self.step()?;
            at += 1;
        }
        loop {
            if let Some(found) = self.match_rest(at, end + 1)? {
                return Ok(Some(found));
            }
            if at == from {
                return Ok(None);
            }
            at -= 1;
        }
    }

    /// Takes the shortest repetition after which the rest matches.
    fn match_lazy(&mut self, from: usize, item: usize, end: usize) -> MatchResult {
        let mut at = from;
        loop {
            if let Some(found) = self.match_rest(at, end + 1)? {
                return Ok(Some(found));
            }
            if !self.is_match(at, item, end) {
                return Ok(None);
            }
            at += 1;
        }
    }

    fn open(&mut self, at: usize, item: usize, capture: Capture) -> MatchResult {
        if self.count == CAPTURES_MAX {
            return Err(Malformed("too many captures"));
        }
        self.captures[self.count] = capture;
        self.count += 1;
        let found = self.match_rest(at, item)?;
        if found.is_none() {
            self.count -= 1;
        }
        Ok(found)
    }

    fn close(&mut self, at: usize, item: usize) -> MatchResult {
        let is_open = |capture: &Capture| matches!(capture, Capture::Open(_));
        let Some(number) = self.captures().iter().rposition(is_open) else {
            return Err(Malformed("invalid pattern capture"));
        };
        let open = self.captures[number];
        if let Capture::Open(from) = open {
            self.captures[number] = Capture::Closed(from, at);
        }
        let found = self.match_rest(at, item)?;
        if found.is_none() {
            self.captures[number] = open;
        }
        Ok(found)
    }

    /// `%1`: matches the text of an earlier capture.
    fn backreference(&mut self, at: usize, digit: u8) -> MatchResult {
        let number = usize::from(digit).checked_sub(usize::from(b'1'));
        match number.and_then(|number| self.captures().get(number).copied()) {
            None | Some(Capture::Open(_)) => Err(Malformed("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Closed(from, to)) => {
                self.steps += (to - from) as u64 / 16;
                let is_same = self.text[at..].starts_with(&self.text[from..to]);
                Ok(is_same.then_some(at + to - from))
            }
        }
    }
}

/// The bytes before the first NUL.
pub fn until_zero(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// Tests a class such as `%a`. Upper case negates it, and any other character matches itself.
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
