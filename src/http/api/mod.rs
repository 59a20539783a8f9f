//! `/v1`: keys, commands, messages and changes. `openapi.json` describes it.

mod changes;
mod command;
mod key;
mod keys;
mod subscribe;
mod versions;

use hyper::body::Incoming;
use hyper::http::request::Parts;

use super::answer::{Outcome, with_type};
use super::auth::Claim;
use super::query::{Manner, Query};
use super::session::HttpSession;
use super::site::Site;

pub use changes::changes;
pub use command::command;
pub use key::{KEY_PATH, key};
pub use keys::keys;
pub use subscribe::subscribe;

/// A request that was let in.
pub struct Asked<'s> {
    pub site: &'s Site,
    pub claim: Claim,
    pub query: Query,
    pub parts: Parts,
    pub body: Incoming,
}

/// The description of all this.
pub const OPENAPI: &str = include_str!("openapi.json");

/// `GET /v1/openapi.json`
pub async fn openapi(asked: Asked<'_>) -> Outcome {
    asked.query.finish()?;
    let session = HttpSession::enter(asked.site, asked.claim, Manner::default()).await?;
    session.is_known().await?;
    Ok(with_type("application/json", OPENAPI))
}

/// `GET /metrics`: for whoever may ask for `INFO`.
pub async fn metrics(asked: Asked<'_>) -> Outcome {
    asked.query.finish()?;
    let session = HttpSession::enter(asked.site, asked.claim, Manner::default()).await?;
    let text = session.ask(&["INFO", "prometheus"]).await?;
    let text = text.as_bytes().unwrap_or_default().to_vec();
    Ok(with_type("text/plain; version=0.0.4; charset=utf-8", text))
}
