//! Query strings and percent-decoding.

use crate::base::config::{Consistency, Durability};
use crate::base::limits::DATABASES;

use super::response::HttpError;

/// A request's query parameters. Reading one removes it, so any that remain at the end are unknown.
pub struct Query(Vec<(Vec<u8>, Vec<u8>)>);

impl Query {
    /// Parses and percent-decodes a query string.
    ///
    /// # Errors
    /// A `%` is not followed by two hex digits.
    pub fn parse(text: Option<&str>) -> Result<Query, HttpError> {
        let pairs = text.unwrap_or_default().split('&');
        let pairs = pairs.filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let decode = |text: &str| percent_decode(&text.replace('+', " "));
            Ok((decode(name)?, decode(value)?))
        });
        pairs.collect::<Result<_, HttpError>>().map(Query)
    }

    /// Removes and returns all values of a repeatable parameter.
    pub fn take_all(&mut self, name: &str) -> Vec<Vec<u8>> {
        let taken = self.0.extract_if(.., |(other, _)| other == name.as_bytes());
        taken.map(|(_, value)| value).collect()
    }

    /// Removes and returns the value of a parameter that may occur only once.
    ///
    /// # Errors
    /// The parameter is repeated.
    pub fn take_one(&mut self, name: &str) -> Result<Option<Vec<u8>>, HttpError> {
        let mut values = self.take_all(name);
        match values.len() {
            0..=1 => Ok(values.pop()),
            _ => Err(HttpError::bad_request(format!(
                "duplicate parameter '{name}'"
            ))),
        }
    }

    /// Removes a parameter and parses it with `parse`.
    ///
    /// # Errors
    /// The value is invalid. The error message uses `expected` to describe the valid values.
    pub fn take_parsed<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, HttpError> {
        let Some(value) = self.take_one(name)? else {
            return Ok(None);
        };
        let found = std::str::from_utf8(&value).ok().and_then(parse);
        let invalid = || HttpError::bad_request(format!("'{name}' should be {expected}"));
        found.map(Some).ok_or_else(invalid)
    }

    /// Removes a boolean parameter and parses it. A name without a value means `true`, and an absent parameter means
    /// `false`.
    pub fn take_flag(&mut self, name: &str) -> Result<bool, HttpError> {
        let parse = |text: &str| match text {
            "" | "true" => Some(true),
            "false" => Some(false),
            _ => None,
        };
        Ok(self
            .take_parsed(name, "true or false", parse)?
            .unwrap_or(false))
    }

    /// Checks that the handler has taken all parameters.
    ///
    /// # Errors
    /// An unknown parameter remains.
    pub fn reject_unknown_parameters(self) -> Result<(), HttpError> {
        match self.0.first() {
            None => Ok(()),
            Some((name, _)) => {
                let name = String::from_utf8_lossy(name);
                Err(HttpError::bad_request(format!(
                    "unknown parameter '{name}'"
                )))
            }
        }
    }
}

/// The database, consistency level and durability level of a request's commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequestOptions {
    pub db: usize,
    pub consistency: Option<Consistency>,
    pub durability: Option<Durability>,
}

impl RequestOptions {
    /// Removes the parameters `db`, `consistency` and `durability` from `query`, and parses them.
    ///
    /// # Errors
    /// `db`, `consistency` or `durability` is invalid.
    pub fn take_from(query: &mut Query) -> Result<RequestOptions, HttpError> {
        const { assert!(DATABASES == 16) };
        let number = |text: &str| text.parse().ok().filter(|db| *db < DATABASES);
        let db = query.take_parsed("db", "0 to 15", number)?;
        let levels = "stale, bounded:<ms>, leader or linearizable";
        let consistency = query.take_parsed("consistency", levels, |text| {
            Consistency::parse(&text.split([':', ' ']).collect::<Vec<_>>())
        })?;
        let levels = "low, medium, high or all";
        Ok(RequestOptions {
            db: db.unwrap_or(0),
            consistency,
            durability: query.take_parsed("durability", levels, Durability::parse)?,
        })
    }
}

/// Decodes the `%XX` escapes in `text`.
///
/// # Errors
/// A `%` is not followed by two hex digits.
pub fn percent_decode(text: &str) -> Result<Vec<u8>, HttpError> {
    // Validate first: the `percent_encoding` crate leaves a malformed escape unchanged instead of failing.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    match text.split('%').skip(1).all(is_escape) {
        true => Ok(percent_encoding::percent_decode_str(text).collect()),
        false => Err(HttpError::bad_request(
            "invalid percent-encoding in the URL: % needs two hex digits",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_parameters_are_parsed_and_invalid_ones_rejected() {
        let mut query =
            Query::parse(Some("a=1&b=%41+%2B&b=&c&db=3&consistency=bounded:7")).unwrap();
        assert_eq!(query.take_one("a").unwrap(), Some(b"1".to_vec()));
        assert_eq!(query.take_all("b"), [b"A +".to_vec(), b"".to_vec()]);
        assert!(query.take_flag("c").unwrap() && !query.take_flag("d").unwrap());
        let options = RequestOptions::take_from(&mut query).unwrap();
        let consistency = Some(Consistency::Bounded(7));
        assert_eq!((options.db, options.consistency), (3, consistency));
        assert!(query.reject_unknown_parameters().is_ok());
        for invalid in ["db=16", "db=x", "db=1&db=1", "durability=hi", "x=1"] {
            let mut query = Query::parse(Some(invalid)).unwrap();
            let taken = RequestOptions::take_from(&mut query)
                .and_then(|_| query.reject_unknown_parameters());
            assert!(taken.is_err(), "{invalid}");
        }
        for invalid in ["%", "%4", "%+1", "%zz", "a%C3%A"] {
            assert!(percent_decode(invalid).is_err(), "{invalid}");
        }
    }
}
