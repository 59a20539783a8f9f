//! The grammar of paths.

use std::borrow::Cow;

use crate::base::limits::{JSON_PATH_BYTES_MAX, JSON_PATH_NESTING_MAX};
use crate::data::value::json::packed;
use crate::data::value::json::parse::Scanner;

use super::filter::{Comparison, Condition, Operand, Query};
use super::pattern::PatternSyntax;
use super::{Path, PathError, Segment, Selector};

/// An error is what was expected, or what is wrong.
type Parse<T> = Result<T, &'static str>;

const COMPARISONS: [(&[u8], Comparison); 6] = [
    (b"==", Comparison::Equal),
    (b"!=", Comparison::NotEqual),
    (b"<=", Comparison::LessOrEqual),
    (b">=", Comparison::GreaterOrEqual),
    (b"<", Comparison::Less),
    (b">", Comparison::Greater),
];

#[inline]
pub(super) fn parse(text: &[u8]) -> Result<Path<'_>, PathError> {
    let mut parser = Parser {
        scanner: Scanner { text, offset: 0 },
        nesting: 0,
    };
    parser.path().map_err(|reason| PathError::Syntax {
        position: parser.scanner.offset + 1,
        reason,
    })
}

/// Whether a byte can be part of a name without quotes.
#[inline]
fn is_name_byte(byte: u8) -> bool {
    !matches!(
        byte,
        0..=b' '
            | b'.'
            | b'['
            | b']'
            | b'('
            | b')'
            | b'*'
            | b','
            | b'\''
            | b'"'
            | b'\\'
            | b'='
            | b'!'
            | b'<'
            | b'>'
            | b'&'
            | b'|'
            | b'?'
    )
}

struct Parser<'p> {
    scanner: Scanner<'p>,
    nesting: usize,
}

impl<'p> Parser<'p> {
    #[inline]
    fn path(&mut self) -> Parse<Path<'p>> {
        let (text, mut segments) = (self.scanner.text, Vec::new());
        if text.len() > JSON_PATH_BYTES_MAX {
            return Err("the path is longer than 64 kB");
        }
        // A legacy path may start with a name such as `$id`.
        let is_legacy = !matches!(text, [b'$'] | [b'$', b'.' | b'[' | 0..=b' ', ..]);
        match text {
            b"." => self.scanner.offset = 1,
            _ if !is_legacy => self.scanner.offset = 1,
            [b'.' | b'[', ..] => {}
            _ => segments.push(self.segment_after_dots(false)?),
        }
        self.segments(&mut segments)?;
        self.scanner.skip_whitespace();
        match self.scanner.peek() {
            None => Ok(Path {
                segments,
                is_legacy,
            }),
            Some(_) => Err("expected '.', '[' or the end of the path"),
        }
    }

    /// Consumes `token` if it follows any whitespace.
    #[inline]
    fn take(&mut self, token: &[u8]) -> bool {
        self.scanner.skip_whitespace();
        self.scanner.take(token)
    }

    fn expect(&mut self, token: &[u8], error: &'static str) -> Parse<()> {
        self.take(token).then_some(()).ok_or(error)
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Parse<T>) -> Parse<T> {
        if self.nesting == JSON_PATH_NESTING_MAX {
            return Err("the path is nested more than 32 levels deep");
        }
        self.nesting += 1;
        parse(self).inspect(|_| self.nesting -= 1)
    }

    #[inline]
    fn segments(&mut self, segments: &mut Vec<Segment<'p>>) -> Parse<()> {
        loop {
            self.scanner.skip_whitespace();
            match self.scanner.peek() {
                Some(b'.') => self.scanner.offset += 1,
                Some(b'[') => {}
                _ => return Ok(()),
            }
            let is_recursive = self.scanner.take(b".");
            segments.push(self.segment_after_dots(is_recursive)?);
        }
    }

    #[inline]
    fn segment_after_dots(&mut self, is_recursive: bool) -> Parse<Segment<'p>> {
        let selector = match self.scanner.take_while(is_name_byte) {
            [] if self.scanner.take(b"[") => self.bracketed()?,
            [] if self.scanner.take(b"*") => Selector::Wildcard,
            [] => return Err("expected a name, '*' or '['"),
            name if name.is_ascii() || str::from_utf8(name).is_ok() => {
                Selector::Name(Cow::Borrowed(name))
            }
            _ => return Err("a name is not valid UTF-8"),
        };
        Ok(Segment {
            is_recursive,
            selector,
        })
    }

    fn bracketed(&mut self) -> Parse<Selector<'p>> {
        let first = self.selector()?;
        if self.take(b"]") {
            return Ok(first);
        }
        let mut selectors = vec![first];
        while !self.take(b"]") {
            self.expect(b",", "expected ',' or ']'")?;
            selectors.push(self.selector()?);
        }
        Ok(Selector::Union(selectors))
    }

    fn selector(&mut self) -> Parse<Selector<'p>> {
        self.scanner.skip_whitespace();
        match self.scanner.peek() {
            Some(quote @ (b'"' | b'\'')) => {
                self.scanner.offset += 1;
                Ok(Selector::Name(self.scanner.string(quote)?))
            }
            _ if self.scanner.take(b"*") => Ok(Selector::Wildcard),
            _ if self.scanner.take(b"?") => Ok(Selector::Filter(self.nested(Self::any)?.into())),
            _ => {
                let start = self.integer()?;
                if !self.take(b":") {
                    let expected = "expected a quoted name, an index, a slice, '*' or '?'";
                    return start.map(Selector::Index).ok_or(expected);
                }
                let end = self.integer()?;
                let step = if self.take(b":") {
                    self.integer()?
                } else {
                    None
                };
                let step = step.unwrap_or(1);
                Ok(Selector::Slice { start, end, step })
            }
        }
    }

    /// An integer, if one follows. Beyond 64 bits it saturates, which selects the same elements.
    fn integer(&mut self) -> Parse<Option<i64>> {
        let is_negative = self.take(b"-");
        let digits = self.scanner.take_while(|byte| byte.is_ascii_digit());
        let magnitude = digits.iter().fold(0i64, |number, digit| {
            number
                .saturating_mul(10)
                .saturating_add((digit - b'0').into())
        });
        match (is_negative, digits.is_empty()) {
            (true, true) => Err("expected a digit"),
            (true, false) => Ok(Some(-magnitude)),
            (false, is_empty) => Ok((!is_empty).then_some(magnitude)),
        }
    }

    fn any(&mut self) -> Parse<Condition<'p>> {
        self.joined(b"||", Condition::Any, |parser| {
            parser.joined(b"&&", Condition::All, Self::condition)
        })
    }

    fn joined(
        &mut self,
        operator: &[u8],
        join: fn(Vec<Condition<'p>>) -> Condition<'p>,
        parse: fn(&mut Self) -> Parse<Condition<'p>>,
    ) -> Parse<Condition<'p>> {
        let mut conditions = vec![parse(self)?];
        while self.take(operator) {
            conditions.push(parse(self)?);
        }
        Ok(match conditions.len() {
            1 => conditions.remove(0),
            _ => join(conditions),
        })
    }

    fn condition(&mut self) -> Parse<Condition<'p>> {
        if self.take(b"!") {
            return Ok(Condition::Not(self.nested(Self::condition)?.into()));
        }
        if self.take(b"(") {
            let condition = self.nested(Self::any)?;
            return self.expect(b")", "expected ')'").map(|()| condition);
        }
        for (name, syntax) in [
            (&b"match("[..], PatternSyntax::Match),
            (b"search(", PatternSyntax::Search),
        ] {
            if self.take(name) {
                let subject = self.operand()?;
                self.expect(b",", "expected ','")?;
                let condition = Condition::Matches(subject, syntax, self.operand()?);
                return self.expect(b")", "expected ')'").map(|()| condition);
            }
        }
        let left = self.operand()?;
        if self.take(b"=~") {
            return Ok(Condition::Matches(
                left,
                PatternSyntax::Redis,
                self.operand()?,
            ));
        }
        match (COMPARISONS.iter().find(|(token, _)| self.take(token)), left) {
            (Some((_, comparison)), left) => {
                Ok(Condition::Compare(left, *comparison, self.operand()?))
            }
            (None, Operand::Query(query)) => Ok(Condition::Exists(query)),
            (None, _) => Err("expected a comparison"),
        }
    }

    fn operand(&mut self) -> Parse<Operand<'p>> {
        let function = if self.take(b"length(") {
            Operand::Length(self.nested(Self::operand)?.into())
        } else if self.take(b"count(") {
            Operand::Count(self.query()?)
        } else if self.take(b"value(") {
            Operand::Value(self.query()?)
        } else if let Some(b'@' | b'$') = self.scanner.peek() {
            return self.query().map(Operand::Query);
        } else if self.take(b"'") {
            let mut string = Vec::new();
            packed::put_text([&self.scanner.string(b'\'')?], &mut string);
            return Ok(Operand::Literal(string));
        } else {
            let mut value = self.scanner.value()?.bytes;
            value.shrink_to_fit();
            return Ok(Operand::Literal(value));
        };
        self.expect(b")", "expected ')'").map(|()| function)
    }

    fn query(&mut self) -> Parse<Query<'p>> {
        let (is_absolute, mut segments) = (self.take(b"$"), Vec::new());
        if !is_absolute {
            self.expect(b"@", "expected '@' or '$'")?;
        }
        self.segments(&mut segments)?;
        Ok(Query {
            is_absolute,
            segments,
        })
    }
}
