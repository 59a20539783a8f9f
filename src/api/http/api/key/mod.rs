//! `/v1/keys/{key}`: reads and writes a string value as raw bytes.
//!
//! A request assumes a replicated database, unless the last one found it eventual. An eventual database refuses the
//! commands for a replicated one before anything runs, so a wrong guess costs only a round trip.

mod read;
mod write;

use futures::future::join;
use hyper::{Method, StatusCode, header};

use crate::api::http::body::{ResponseBody, read_body};
use crate::api::http::idempotency::{EVENTUAL_UNSUPPORTED, IdempotencyKey};
use crate::api::http::query::{Query, RequestOptions, percent_decode};
use crate::api::http::response::{HttpError, HttpResponse, HttpResult, new_response};
use crate::api::http::session::HttpSession;

use super::ApiRequest;
use super::versions::{Preconditions, format_etag};

use read::KeyRead;
use write::{write_eventual, write_if_preconditions_hold};

/// The path prefix before the key. The key may contain slashes.
pub const KEY_PATH_PREFIX: &str = "/v1/keys/";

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
    let session = HttpSession::unconfirmed(state, identity, options, Some(&key)).await?;
    let is_read = matches!(parts.method, Method::GET | Method::HEAD);
    let is_confirmed = !is_read || !session.expects_login();
    if is_confirmed {
        session.confirm().await?;
    }
    let receipt = idempotency_key.map(|header| session.receipt_key(&header, Some(&key)));
    let value = match parts.method {
        Method::PUT => Some(read_body(body, &state.body_budget).await?),
        _ => None,
    };
    let write = match &value {
        Some(value) => {
            let mut set = vec![&b"SET"[..], &key, value];
            set.extend(expiry.iter().flatten().map(String::as_bytes));
            Some(set)
        }
        None => (parts.method == Method::DELETE).then(|| vec![&b"DEL"[..], &key]),
    };
    let read = KeyRead {
        session: &session,
        key: &key,
        is_head: parts.method == Method::HEAD,
        headers: &parts.headers,
        budget: &state.body_budget,
    };
    let response = respond(&read, write.as_deref(), &conditions, receipt.as_deref());
    if is_confirmed {
        return response.await;
    }
    let (confirmed, response) = join(session.confirm(), response).await;
    confirmed.and(response)
}

/// Runs `write`, or else `read`, as the kind of the database requires.
async fn respond(
    read: &KeyRead<'_>,
    write: Option<&[&[u8]]>,
    conditions: &Preconditions,
    receipt: Option<&str>,
) -> HttpResult {
    let (session, key) = (read.session, read.key);
    if !session.is_known_to_be_eventual().await? {
        let result = match write {
            Some(command) => {
                Box::pin(write_if_preconditions_hold(
                    session, key, command, conditions, receipt,
                ))
                .await
            }
            None => read.read_replicated(conditions).await,
        };
        let is_refused =
            (result.as_ref()).is_err_and(|error| error.status == StatusCode::BAD_REQUEST);
        if !is_refused || !session.is_eventual().await? {
            return result;
        }
    }
    if let Some(reason) = eventual_refusal(conditions, receipt.is_some()) {
        session.check_authenticated().await?;
        return Err(HttpError::bad_request(reason));
    }
    match write {
        Some(command) => Box::pin(write_eventual(session, key, command)).await,
        None => Box::pin(read.read_eventual()).await,
    }
}

/// Why an eventual database cannot serve a request, if it cannot.
fn eventual_refusal(conditions: &Preconditions, has_receipt: bool) -> Option<&'static str> {
    if conditions.is_conditional() {
        return Some(
            "If-Match and If-None-Match are refused in an eventual database: its keys have no ETag, and other \
             nodes may write at the same moment. Use a database with a log",
        );
    }
    has_receipt.then_some(EVENTUAL_UNSUPPORTED)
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

/// A response with the key's `ETag`, if it has a version.
fn versioned_response(
    status: StatusCode,
    version: Option<i64>,
    body: ResponseBody,
) -> HttpResponse {
    let mut response = new_response(body);
    *response.status_mut() = status;
    if let Some(Ok(tag)) = version.map(|version| format_etag(version).try_into()) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

fn not_found() -> HttpError {
    HttpError::new(StatusCode::NOT_FOUND, "no such key")
}
