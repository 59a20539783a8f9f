//! `/v1/keys/{key}`: reads and writes a string value as raw bytes.

use futures::future::join;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Response, StatusCode};

use crate::api::embed::Reply;
use crate::api::http::body::{ResponseBody, read_body, reserve_body_memory};
use crate::api::http::idempotency::IdempotencyKey;
use crate::api::http::limits::HTTP_CONDITION_ATTEMPTS_MAX;
use crate::api::http::query::{Query, RequestOptions, percent_decode};
use crate::api::http::response::{HttpError, HttpResponse, HttpResult};
use crate::api::http::session::{HttpSession, TransactionCommand};
use crate::api::http::state::{BodyBudget, BodyReservation};
use crate::base::config::Consistency;
use crate::base::error::ErrorCode;
use crate::net::resp::Failure;

use super::ApiRequest;
use super::versions::{Preconditions, format_etag};

/// The path prefix before the key. The key may contain slashes.
pub const KEY_PATH_PREFIX: &str = "/v1/keys/";

/// The header with the key's remaining TTL in seconds.
const TTL_HEADER: HeaderName = HeaderName::from_static("quorate-ttl");

/// The default content type of a value.
const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

/// The maximum TTL: a billion seconds.
const TTL_MS_MAX: f64 = 1e12;

/// Handles `GET`, `HEAD`, `PUT` and `DELETE` of a key.
pub async fn handle_key(request: ApiRequest<'_>) -> HttpResult {
    let ApiRequest {
        state,
        identity,
        mut query,
        parts,
        body,
    } = request;
    let key = percent_decode(
        parts
            .uri
            .path()
            .strip_prefix(KEY_PATH_PREFIX)
            .unwrap_or_default(),
    )?;
    let options = RequestOptions::take_from(&mut query)?;
    let conditions = Preconditions::from_headers(&parts.headers)?;
    let expiry = match parts.method {
        Method::PUT => expiry_arguments(&mut query)?,
        _ => None,
    };
    let idempotency_key = match parts.method {
        Method::PUT | Method::DELETE => IdempotencyKey::from_headers(&parts.headers)?,
        _ => None,
    };
    query.reject_unknown_parameters()?;
    let session = HttpSession::open(state, identity, options).await?;
    let receipt = idempotency_key.map(|header| session.receipt_key(&header, Some(&key)));
    match parts.method {
        Method::PUT => {
            let value = read_body(body, &state.body_budget).await?;
            let mut set = vec![&b"SET"[..], &key, &value];
            set.extend(expiry.iter().flatten().map(String::as_bytes));
            write_if_preconditions_hold(&session, &key, set, conditions, receipt).await
        }
        Method::DELETE => {
            write_if_preconditions_hold(&session, &key, vec![b"DEL", &key], conditions, receipt)
                .await
        }
        _ => {
            let (value, reservation) =
                read_value(&session, &key, &conditions, &state.body_budget).await?;
            let headers = value.response_headers(&parts.headers);
            if conditions.fails_if_none_match(Some(value.version)) {
                return Ok(empty_response(StatusCode::NOT_MODIFIED, headers));
            }
            let mut response =
                Response::new(ResponseBody::with_reservation(value.bytes, reservation)?);
            response.headers_mut().extend(headers);
            Ok(response)
        }
    }
}

/// Converts `?ttl=` to arguments of `SET`.
fn expiry_arguments(query: &mut Query) -> Result<Option<Vec<String>>, HttpError> {
    let expected = "seconds above 0, or 'keep' for the time that is left";
    query.take_parsed("ttl", expected, |text| match text {
        "keep" => Some(vec!["KEEPTTL".to_string()]),
        _ => {
            let seconds: f64 = text.parse().ok()?;
            // Round up to whole milliseconds. A plain `ceil` would be wrong: in floating point, 2.007 * 1000 is
            // slightly above 2007.
            let nearest = (seconds * 1000.0).round();
            let ms = nearest + f64::from(nearest / 1000.0 < seconds);
            let is_possible = (1.0..=TTL_MS_MAX).contains(&ms);
            is_possible.then(|| vec!["PX".to_string(), format!("{ms:.0}")])
        }
    })
}

fn empty_response(status: StatusCode, headers: HeaderMap) -> HttpResponse {
    let mut response = Response::new(ResponseBody::from(""));
    *response.status_mut() = status;
    response.headers_mut().extend(headers);
    response
}

/// A string value with its key's version and TTL.
struct VersionedValue {
    bytes: Vec<u8>,
    version: i64,
    ttl_ms: Option<i64>,
}

impl VersionedValue {
    fn response_headers(&self, request: &HeaderMap) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, content_type(request));
        if let Ok(tag) = format_etag(self.version).parse() {
            headers.insert(header::ETAG, tag);
        }
        if let Some(ttl) = self.ttl_ms
            && let Ok(ttl) = format!("{}.{:03}", ttl / 1000, ttl % 1000).parse()
        {
            headers.insert(TTL_HEADER, ttl);
        }
        headers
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
        .unwrap_or(HeaderValue::from_static(DEFAULT_CONTENT_TYPE))
}

/// Reserves memory for the response body, then reads the key's value, version and TTL in one transaction.
async fn read_value(
    session: &HttpSession<'_>,
    key: &[u8],
    conditions: &Preconditions,
    budget: &BodyBudget,
) -> Result<(VersionedValue, BodyReservation), HttpError> {
    // The length only sizes the initial memory reservation, so a stale read is enough.
    let length = session
        .execute_without_acl(&[&b"STRLEN"[..], key])
        .at(Consistency::Stale);
    let commands = [
        TransactionCommand::User(vec![b"GET", key]),
        TransactionCommand::Internal(vec![b"OBJECT", b"VERSION", key]),
        TransactionCommand::Internal(vec![b"PTTL", key]),
    ];
    // Report a permission error before reserving memory, because a failed reservation would reveal something about the
    // value's length.
    let (length, queued) = join(length, session.queue_transaction(&commands)).await;
    queued?;
    let length = length.ok().and_then(|length| length.as_int());
    let reservation = reserve_body_memory(budget, length.unwrap_or(0) as usize)?;
    let replies = session
        .exec_queued_transaction(None)
        .await?
        .unwrap_or_default();
    let [value, version, ttl] =
        <[Reply; 3]>::try_from(replies).unwrap_or([Reply::Nil, Reply::Nil, Reply::Nil]);
    if let Reply::Error(text) = value {
        // Inside the reply of `EXEC`, a refusal has only its text. That of `GET` is no script's.
        return Err(Failure::from_text(&text).into());
    }
    conditions.check_if_match(version.as_int())?;
    let (Reply::Bytes(bytes), Some(version)) = (value, version.as_int()) else {
        return Err(not_found());
    };
    let value = VersionedValue {
        bytes,
        version,
        ttl_ms: ttl.as_int().filter(|ms| *ms >= 0),
    };
    Ok((value, reservation))
}

fn not_found() -> HttpError {
    HttpError::new(StatusCode::NOT_FOUND, "no such key")
}

/// Returns whether a receipt exists. It is also watched, so that the write does not run if it expires before `EXEC`.
async fn watch_receipt(session: &HttpSession<'_>, receipt: &str) -> Result<bool, HttpError> {
    let run = |command: &str| {
        let call = session.execute_without_acl(&[command, receipt]);
        call.at(Consistency::Linearizable)
    };
    run("WATCH").await?;
    Ok(run("EXISTS").await?.as_int() == Some(1))
}

/// Executes a `SET` or `DEL` if the preconditions hold. A retry with a `receipt` gets the first response instead.
async fn write_if_preconditions_hold(
    session: &HttpSession<'_>,
    key: &[u8],
    command: Vec<&[u8]>,
    conditions: Preconditions,
    receipt: Option<String>,
) -> HttpResult {
    // An aborted transaction does not show that a precondition is false, so they are checked again.
    for _ in 0..HTTP_CONDITION_ATTEMPTS_MAX {
        let attempt = try_write(session, key, &command, &conditions, receipt.as_deref());
        if let Some(response) = attempt.await? {
            return Ok(response);
        }
    }
    let reason = ErrorCode::TryAgain.with("the key changed each time its condition was checked");
    Err(Failure::from(reason).into())
}

/// Returns `None` if `WATCH` has aborted the write.
async fn try_write(
    session: &HttpSession<'_>,
    key: &[u8],
    command: &[&[u8]],
    conditions: &Preconditions,
    receipt: Option<&str>,
) -> Result<Option<HttpResponse>, HttpError> {
    let is_delete = command.len() == 2;
    let version = match conditions.is_conditional() {
        true => {
            session.execute_without_acl(&[b"WATCH", key]).await?;
            let version = session.execute_without_acl(&[&b"OBJECT"[..], b"VERSION", key]);
            version.await?.as_int()
        }
        false => None,
    };
    // The first attempt has changed the version, so a retry fails its own precondition.
    let is_retry = match receipt {
        Some(receipt) if conditions.check(version).is_err() => {
            watch_receipt(session, receipt).await?
        }
        _ => false,
    };
    // Queue the commands first, so that a permission error takes precedence over a failed precondition.
    session
        .queue_transaction(&[
            TransactionCommand::Internal(vec![b"EXISTS", key]),
            TransactionCommand::User(command.to_vec()),
            TransactionCommand::Internal(vec![b"OBJECT", b"VERSION", key]),
        ])
        .await?;
    if conditions.is_conditional() && !is_retry {
        conditions.check(version)?;
    }
    let Some(replies) = session.exec_queued_transaction(receipt).await? else {
        return Ok(None);
    };
    if let Some(Reply::Error(text)) = replies.get(1) {
        return Err(HttpError::from_result(text.clone()));
    }
    let existed = replies.first().and_then(Reply::as_int) == Some(1);
    let mut headers = HeaderMap::new();
    if let Some(version) = replies.get(2).and_then(Reply::as_int)
        && let Ok(tag) = format_etag(version).parse()
    {
        headers.insert(header::ETAG, tag);
    }
    match (is_delete, existed) {
        (true, false) => Err(not_found()),
        (false, false) => Ok(Some(empty_response(StatusCode::CREATED, headers))),
        _ => Ok(Some(empty_response(StatusCode::NO_CONTENT, headers))),
    }
}
