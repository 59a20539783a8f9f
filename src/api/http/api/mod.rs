//! The `/v1` endpoints: keys, commands, pub/sub and the change feed. `openapi.json` describes them.

mod changes;
mod command;
mod command_body;
mod key;
mod keys;
mod subscribe;
mod versions;

use hyper::body::Incoming;
use hyper::http::request::Parts;

use super::auth::ClaimedIdentity;
use super::query::{Query, RequestOptions};
use super::response::{HttpResult, ok_response};
use super::session::HttpSession;
use super::state::HttpState;

pub use changes::stream_changes;
pub use command::execute_commands;
pub use key::{KEY_PATH_PREFIX, handle_key};
pub use keys::list_keys;
pub use subscribe::subscribe;

/// A request that has passed the cross-origin checks. Its credentials are not verified yet.
pub struct ApiRequest<'s> {
    pub state: &'s HttpState,
    pub identity: ClaimedIdentity,
    pub query: Query,
    pub parts: Parts,
    pub body: Incoming,
}

/// The OpenAPI description of the endpoints.
pub const OPENAPI_JSON: &str = include_str!("openapi.json");

/// `GET /v1/openapi.json`
pub async fn serve_openapi(request: ApiRequest<'_>) -> HttpResult {
    request.query.reject_unknown_parameters()?;
    let session =
        HttpSession::open(request.state, request.identity, RequestOptions::default()).await?;
    session.check_authenticated().await?;
    Ok(ok_response("application/json", OPENAPI_JSON))
}

/// `GET /metrics`. Requires permission for `INFO`.
pub async fn serve_metrics(request: ApiRequest<'_>) -> HttpResult {
    request.query.reject_unknown_parameters()?;
    let session =
        HttpSession::open(request.state, request.identity, RequestOptions::default()).await?;
    let text = session.execute(&["INFO", "prometheus"]).await?;
    let text = text.as_bytes().unwrap_or_default().to_vec();
    Ok(ok_response(
        "text/plain; version=0.0.4; charset=utf-8",
        text,
    ))
}
