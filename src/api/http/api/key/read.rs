//! `GET` and `HEAD` of a key. The value is read only if the response will hold it.
//!
//! The value and its metadata are read between two reads of the key's version. That is much cheaper than a transaction,
//! which is needed only if the two differ.

use std::sync::Arc;

use futures::future::join;
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};

use crate::api::embed::{Error, Reply};
use crate::api::http::api::versions::Preconditions;
use crate::api::http::body::{ResponseBody, busy_error, reserve_body_memory};
use crate::api::http::replies::{command_error, transaction_results};
use crate::api::http::response::{HttpError, HttpResponse, HttpResult};
use crate::api::http::session::HttpSession;
use crate::net::resp::{Failure, Token, parse_int};
use crate::server::inprocess::{Answer, Answers, CommandList, MemoryBudget, Reservation};

use super::{not_found, versioned_response};

/// The header with the key's remaining TTL in seconds.
const TTL_HEADER: HeaderName = HeaderName::from_static("quorate-ttl");

/// The default content type of a value.
const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

/// A request for a key's value, or only for its headers.
pub struct KeyRead<'r> {
    pub session: &'r HttpSession<'r>,
    pub key: &'r [u8],
    pub is_head: bool,
    pub headers: &'r HeaderMap,
    pub budget: &'r Arc<MemoryBudget>,
}

/// A string's metadata, and its bytes if they were read.
struct StoredValue {
    bytes: Bytes,
    length: usize,
    /// `None` in an eventual database.
    version: Option<i64>,
    /// Negative if the key does not expire.
    ttl_ms: i64,
}

/// How much of a value a round trip reads.
#[derive(Clone, Copy)]
enum Extent {
    Length,
    /// All of it. The core adds it to the reservation, unless that `is_reserved` already.
    Whole {
        is_reserved: bool,
    },
}

/// The reply to one of the reads.
enum Field {
    Nil,
    Number(i64),
    String(Bytes),
}

impl Field {
    fn of(token: Option<Token<'_>>) -> Field {
        match token {
            Some(Token::Int(text)) => parse_int(text).map_or(Field::Nil, Field::Number),
            Some(Token::Bulk(bytes)) => Field::String(Bytes::copy_from_slice(bytes)),
            _ => Field::Nil,
        }
    }

    /// Takes the reply to a command outside a transaction, or to one that is queued.
    fn take(answers: &mut Answers) -> Result<Field, HttpError> {
        match take_answer(answers)? {
            Answer::Shared(value) => Ok(Field::String(value)),
            Answer::Encoded(mut reply) => match Token::take(&mut reply) {
                Some(Token::Error(text)) => Err(command_error(text).into()),
                token => Ok(Field::of(token)),
            },
        }
    }

    fn number(&self) -> Option<i64> {
        match self {
            Field::Number(number) => Some(*number),
            _ => None,
        }
    }
}

/// A read whose reply has not fitted into the budget may be repeated.
fn take_answer(answers: &mut Answers) -> Result<Answer<'_>, HttpError> {
    match answers.take() {
        Ok((answer, _)) => Ok(answer),
        Err(error) if error == Error::reply_discarded() => Err(busy_error()),
        Err(error) => Err(error.into()),
    }
}

impl KeyRead<'_> {
    pub async fn read_replicated(&self, conditions: &Preconditions) -> HttpResult {
        let reservation = Arc::new(self.budget.empty_reservation());
        let mut extent = match self.is_head || conditions.is_conditional() {
            true => Extent::Length,
            false => Extent::Whole { is_reserved: false },
        };
        loop {
            let [version, read, ttl_ms] = self.read_with_metadata(extent, &reservation).await?;
            conditions.check_if_match(version.number())?;
            let (length, bytes) = match read {
                Field::String(bytes) => (bytes.len(), bytes),
                length => (length.number().unwrap_or(0) as usize, Bytes::new()),
            };
            let value = StoredValue {
                bytes,
                length,
                version: Some(version.number().ok_or_else(not_found)?),
                ttl_ms: ttl_ms.number().unwrap_or(-1),
            };
            if conditions.fails_if_none_match(value.version) {
                return Ok(self.response(StatusCode::NOT_MODIFIED, &value, "".into()));
            }
            extent = match extent {
                Extent::Length if !self.is_head => match reservation.resize(length) {
                    true => Extent::Whole { is_reserved: true },
                    false => return Err(busy_error()),
                },
                _ => return self.value_response(value, reservation),
            };
        }
    }

    /// The key's version, that `extent` of its value, and its time to live, all at one instant.
    async fn read_with_metadata(
        &self,
        extent: Extent,
        reservation: &Arc<Reservation>,
    ) -> Result<[Field; 3], HttpError> {
        let key = self.key;
        let version: &[&[u8]] = &[b"OBJECT", b"VERSION", key];
        let read: &[&[u8]] = match extent {
            Extent::Length => &[b"STRLEN", key],
            Extent::Whole { .. } => &[b"GET", key],
        };
        let run = |first: Option<&[u8]>, last: &[&[u8]]| {
            let mut commands = CommandList::with_capacity(128 + 4 * key.len());
            first.iter().for_each(|name| commands.push([name]));
            for words in [version, read, &[b"PTTL", key], last] {
                commands.push(words);
            }
            let call = self.session.read_instead_of(&[b"GET", key], commands);
            match extent {
                Extent::Whole { is_reserved: false } => {
                    reservation.resize(0);
                    call.counted_in(reservation).answers()
                }
                _ => call.answers(),
            }
        };
        let mut answers = run(None, version).await;
        let mut next = || Field::take(&mut answers);
        let fields = [next()?, next()?, next()?];
        if next()?.number() == fields[0].number() {
            return Ok(fields);
        }
        drop((fields, answers));
        let mut answers = run(Some(b"MULTI"), &[b"EXEC"]).await;
        for _ in 0..4 {
            Field::take(&mut answers)?;
        }
        let (_, mut rest) = transaction_results(take_answer(&mut answers)?)?;
        let mut next = || match Token::take(&mut rest) {
            // Inside the reply of `EXEC`, a refusal has only its text. That of these commands is no script's.
            Some(Token::Error(text)) => Err(Failure::from_text(&String::from_utf8_lossy(text))),
            token => Ok(Field::of(token)),
        };
        Ok([next()?, next()?, next()?])
    }

    /// Reads from an eventual database, which has neither versions nor atomic transactions.
    pub async fn read_eventual(&self) -> HttpResult {
        let (session, key) = (self.session, self.key);
        let get: [&[u8]; _] = [b"GET", key];
        let read_ttl = || session.execute_without_acl(&[b"PTTL", key]);
        let length = session.execute_without_acl(&[b"STRLEN", key]);
        let (length, ttl) = join(length.authorized_by(&get), read_ttl()).await;
        let mut value = StoredValue {
            bytes: Bytes::new(),
            length: length?.as_int().unwrap_or(0) as usize,
            version: None,
            ttl_ms: ttl?.as_int().unwrap_or(-1),
        };
        // Only `GET` tells an empty string from an absent key.
        if self.is_head && value.length > 0 {
            return self.value_response(value, self.budget.empty_reservation().into());
        }
        let reservation = reserve_body_memory(self.budget, value.length)?;
        let (read, ttl) = join(session.execute(&get), read_ttl()).await;
        let Reply::Bytes(bytes) = read? else {
            return Err(not_found());
        };
        (value.length, value.bytes) = (bytes.len(), bytes.into());
        value.ttl_ms = ttl?.as_int().unwrap_or(-1);
        self.value_response(value, reservation.into())
    }

    fn value_response(&self, value: StoredValue, reservation: Arc<Reservation>) -> HttpResult {
        if self.is_head {
            let mut response = self.response(StatusCode::OK, &value, "".into());
            (response.headers_mut()).insert(header::CONTENT_LENGTH, value.length.into());
            return Ok(response);
        }
        let body = ResponseBody::from(value.bytes.clone());
        let body = body.with_reservation(reservation)?;
        Ok(self.response(StatusCode::OK, &value, body))
    }

    fn response(
        &self,
        status: StatusCode,
        value: &StoredValue,
        body: ResponseBody,
    ) -> HttpResponse {
        let mut response = versioned_response(status, value.version, body);
        let (headers, ttl_ms) = (response.headers_mut(), value.ttl_ms);
        headers.insert(header::CONTENT_TYPE, content_type(self.headers));
        if ttl_ms >= 0
            && let Ok(ttl) = format!("{}.{:03}", ttl_ms / 1000, ttl_ms % 1000).try_into()
        {
            headers.insert(TTL_HEADER, ttl);
        }
        response
    }
}

/// The response's content type: the media type in the `Accept` header if it names exactly one, or else the default.
fn content_type(request: &HeaderMap) -> HeaderValue {
    let accepted = request.get(header::ACCEPT).filter(|value| {
        let text = value.to_str().unwrap_or_default();
        let is_type_char = |c: char| c.is_ascii_alphanumeric() || "/+-.".contains(c);
        text.split('/').count() == 2 && text.chars().all(is_type_char)
    });
    accepted
        .cloned()
        .unwrap_or(const { HeaderValue::from_static(DEFAULT_CONTENT_TYPE) })
}
