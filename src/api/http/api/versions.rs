//! Conditional requests: `If-Match` and `If-None-Match`. A key's `ETag` is its version (`OBJECT VERSION`) in quotes.

use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName};

use crate::api::http::response::HttpError;

/// The preconditions of a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Preconditions {
    /// The key must have one of these versions; `*` requires only that it exists.
    if_match: Option<Versions>,
    /// The key must have none of these versions; `*` requires that it is absent.
    if_none_match: Option<Versions>,
}

#[derive(Debug, PartialEq, Eq)]
enum Versions {
    Any,
    /// `None` stands for a tag that is not a version number, and matches no key.
    List(Vec<Option<i64>>),
}

impl Versions {
    fn from_header(headers: &HeaderMap, name: HeaderName) -> Result<Option<Versions>, HttpError> {
        let mut found = Vec::new();
        for value in headers.get_all(&name) {
            let invalid = || {
                let text =
                    format!("{name} should be *, or versions in quotation marks as ETag has them");
                HttpError::bad_request(text)
            };
            let value = value.to_str().map_err(|_| invalid())?;
            if value.trim() == "*" {
                return Ok(Some(Versions::Any));
            }
            for etag in value.split(',').map(str::trim) {
                // Accept weak tags (`W/`): a proxy that changes the content encoding adds that prefix.
                let tag = etag.strip_prefix("W/").unwrap_or(etag);
                let is_number = !tag.is_empty() && tag.bytes().all(|byte| byte.is_ascii_digit());
                let quoted = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
                let tag = quoted.or(is_number.then_some(tag)).ok_or_else(invalid)?;
                found.push(tag.parse().ok());
            }
        }
        Ok((!found.is_empty()).then_some(Versions::List(found)))
    }

    fn contains(&self, version: Option<i64>) -> bool {
        match (self, version) {
            (_, None) => false,
            (Versions::Any, _) => true,
            (Versions::List(versions), version) => versions.contains(&version),
        }
    }
}

impl Preconditions {
    /// Parses the `If-Match` and `If-None-Match` headers.
    ///
    /// # Errors
    /// A header is malformed.
    pub fn from_headers(headers: &HeaderMap) -> Result<Preconditions, HttpError> {
        Ok(Preconditions {
            if_match: Versions::from_header(headers, header::IF_MATCH)?,
            if_none_match: Versions::from_header(headers, header::IF_NONE_MATCH)?,
        })
    }

    pub fn is_conditional(&self) -> bool {
        *self != Preconditions::default()
    }

    /// Checks both preconditions against the key's version, which is `None` if the key is absent.
    ///
    /// # Errors
    /// Status 412 if a precondition fails.
    pub fn check(&self, version: Option<i64>) -> Result<(), HttpError> {
        let is_expected = self
            .if_match
            .as_ref()
            .is_none_or(|versions| versions.contains(version));
        match is_expected && !self.fails_if_none_match(version) {
            true => Ok(()),
            false => Err(precondition_failed()),
        }
    }

    /// Whether `If-None-Match` matches this version.
    pub fn fails_if_none_match(&self, version: Option<i64>) -> bool {
        self.if_none_match
            .as_ref()
            .is_some_and(|versions| versions.contains(version))
    }

    /// Checks only `If-Match`. Reads use this, because for them a matching `If-None-Match` means status 304, not an
    /// error.
    pub fn check_if_match(&self, version: Option<i64>) -> Result<(), HttpError> {
        let is_expected = self
            .if_match
            .as_ref()
            .is_none_or(|versions| versions.contains(version));
        is_expected.then_some(()).ok_or_else(precondition_failed)
    }
}

/// The error with status 412.
fn precondition_failed() -> HttpError {
    let text = "precondition failed: the key's version does not satisfy If-Match or If-None-Match; nothing was done";
    HttpError::new(StatusCode::PRECONDITION_FAILED, text)
}

/// Formats a version as an `ETag`.
pub fn format_etag(version: i64) -> String {
    ["\"", itoa::Buffer::new().format(version), "\""].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn if_match_and_if_none_match_compare_versions() {
        let read = |name: HeaderName, value: &str| {
            let headers: HeaderMap = [(name, value.parse().unwrap())].into_iter().collect();
            Preconditions::from_headers(&headers)
        };
        let matches = |value: &str, version| {
            read(header::IF_MATCH, value)
                .unwrap()
                .check(version)
                .is_ok()
        };
        let differs = |value: &str, version| {
            let conditions = read(header::IF_NONE_MATCH, value).unwrap();
            conditions.check(version).is_ok()
        };
        assert!(
            matches("\"7\"", Some(7))
                && matches("7", Some(7))
                && matches("\"x\", W/\"7\"", Some(7))
                && matches("*", Some(0))
        );
        assert!(!matches("\"7\"", Some(8)) && !matches("\"x\"", None) && !matches("*", None));
        assert!(differs("*", None) && differs("\"7\"", Some(8)) && differs("\"7\"", None));
        assert!(!differs("*", Some(1)) && !differs("\"7\"", Some(7)));
        assert!(
            Preconditions::default().check(None).is_ok()
                && !Preconditions::default().is_conditional()
        );
        for invalid in ["x", "", "\"", "\"1\",", "*,*"] {
            assert!(read(header::IF_MATCH, invalid).is_err(), "{invalid}");
        }
    }
}
