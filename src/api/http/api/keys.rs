//! `GET /v1/keys`: lists key names, one page at a time.

use serde_json::{Value, json};

use crate::api::embed::Reply;
use crate::api::http::body::ResponseBody;
use crate::api::http::json;
use crate::api::http::limits::HTTP_KEYS_PER_PAGE_MAX;
use crate::api::http::query::RequestOptions;
use crate::api::http::response::{HttpError, HttpResult, ok_response};
use crate::api::http::session::HttpSession;
use crate::command::session::CONSOLE_CLIENT_NAME;
use crate::data::value::CustomType;

use super::ApiRequest;

/// The default `COUNT`, as for `SCAN`.
const DEFAULT_COUNT: usize = 10;

/// The header that marks a request as coming from the web console.
const CONSOLE_HEADER: &str = "quorate-console";

const BUILTIN_TYPES: [&str; 8] = [
    "string",
    "list",
    "set",
    "zset",
    "hash",
    "stream",
    "ReJSON-RL",
    "MBbloom--",
];

/// Works like `SCAN`: the cursor `"0"` marks the last page. Lists only keys that the user may access.
pub async fn list_keys(request: ApiRequest<'_>) -> HttpResult {
    let mut query = request.query;
    let options = RequestOptions::take_from(&mut query)?;
    let cursor = query.take_one("cursor")?.unwrap_or_else(|| b"0".to_vec());
    let expected = format!("1 to {HTTP_KEYS_PER_PAGE_MAX}");
    let read = |text: &str| {
        text.parse()
            .ok()
            .filter(|count| (1..=HTTP_KEYS_PER_PAGE_MAX).contains(count))
    };
    let count = query
        .take_parsed("count", &expected, read)?
        .unwrap_or(DEFAULT_COUNT)
        .to_string();
    let pattern = query.take_one("match")?;
    let kind = query.take_parsed("type", &BUILTIN_TYPES.join(", "), |text| {
        let custom = || CustomType::find(text.as_bytes()).map(|custom| custom.name);
        BUILTIN_TYPES
            .iter()
            .find(|kind| **kind == text)
            .copied()
            .or_else(custom)
    })?;
    query.reject_unknown_parameters()?;
    let session = HttpSession::open(request.state, request.identity, options).await?;
    if request.parts.headers.contains_key(CONSOLE_HEADER) {
        session.set_name(CONSOLE_CLIENT_NAME).await?;
    }
    let mut scan: Vec<&[u8]> = vec![b"SCAN", &cursor, b"COUNT", count.as_bytes()];
    if let Some(pattern) = &pattern {
        scan.extend([b"MATCH", &pattern[..]]);
    }
    if let Some(kind) = &kind {
        scan.extend([b"TYPE", kind.as_bytes()]);
    }
    let reply = session.execute(&scan).await?;
    let [next, found] = reply.items() else {
        return Err(HttpError::bad_request("unexpected reply to SCAN"));
    };
    let may_see = session.key_filter();
    let names = found.items().iter().filter_map(Reply::as_bytes);
    let names = names
        .filter(|name| may_see(name))
        .map(|name| json::from_bytes(name.to_vec()));
    let names: Vec<Value> = names.collect();
    let page = json!({ "cursor": next.as_str(), "keys": names }).to_string();
    let reservation = request.state.body_budget.empty_reservation();
    let body = ResponseBody::from(page.into_bytes());
    let body = body.with_reservation(reservation.into())?;
    Ok(ok_response("application/json", body))
}
