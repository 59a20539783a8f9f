//! The console's command line: a session that lasts over many requests. These routes serve only the page, and are no part
//! of the API.
//!
//! Every request is authenticated like any other, and names its session in `Quorate-Session`. A line never opens a
//! session: if its own has ended, it gets status 410 and does not run.

use std::time::Instant;

use hyper::header::{HeaderMap, HeaderName};
use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::embed::{Error, Session};
use crate::api::http::api::ApiRequest;
use crate::api::http::auth::ClaimedIdentity;
use crate::api::http::body::{check_json_content_type, read_body};
use crate::api::http::connection_commands::{Effect, may_block, unsupported_error};
use crate::api::http::json;
use crate::api::http::limits::HTTP_SESSION_BYTES_MAX;
use crate::api::http::query::RequestOptions;
use crate::api::http::replies::{Replies, write_outcome};
use crate::api::http::response::{HttpError, HttpResult, json_response};
use crate::api::http::session::{HttpSession, NO_PASSWORD};
use crate::api::http::session_table::{Owner, SessionId};
use crate::api::http::state::HttpState;
use crate::base::error::Unavailable;
use crate::net::resp::{OwnedArgs, split_inline};
use crate::server::inprocess::SessionState;

const SESSION_HEADER: HeaderName = HeaderName::from_static("quorate-session");

#[derive(Deserialize)]
struct Line {
    /// How many lines the session has had before this one.
    index: u64,
    text: String,
}

/// `POST /console/session` opens a session, and `DELETE` ends it.
pub async fn open_or_close_session(request: ApiRequest<'_>) -> HttpResult {
    request.query.reject_unknown_parameters()?;
    let (state, headers) = (request.state, &request.parts.headers);
    check_json_content_type(headers)?;
    let (owner, session) = authenticate(state, request.identity).await?;
    if request.parts.method == Method::DELETE {
        let id = session_id(headers)?;
        state.console_sessions.borrow_mut().remove(id, &owner);
        return Ok(json_response(&json!({})));
    }
    let current = session.state().await?;
    let mut sessions = state.console_sessions.borrow_mut();
    let id = sessions.insert(owner, session, Instant::now());
    let id = id.ok_or(Unavailable::Busy("too many console sessions"))?;
    let body = json!({ "id": format!("{id:032x}"), "state": state_json(current) });
    Ok(json_response(&body))
}

/// `POST /console/line`: returns the command's result or error, and the session's `state` unless it has ended.
pub async fn run_line(request: ApiRequest<'_>) -> HttpResult {
    request.query.reject_unknown_parameters()?;
    let (state, headers) = (request.state, &request.parts.headers);
    check_json_content_type(headers)?;
    let id = session_id(headers)?;
    let (owner, fresh) = authenticate(state, request.identity).await?;
    let line: Line = serde_json::from_slice(&read_body(request.body, &state.body_budget).await?)
        .map_err(|error| HttpError::bad_request(format!("invalid JSON in the body: {error}")))?;
    let sessions = &state.console_sessions;
    let now = Instant::now();
    let taken = sessions.borrow_mut().take(id, &owner, line.index, now);
    let mut session = taken.ok_or_else(ended_error)?;
    if usable_state(&session, &owner).await.is_none() {
        sessions.borrow_mut().remove(id, &owner);
        return Err(ended_error());
    }
    let (mut is_quit, mut replies) = (false, Replies::new(state));
    match parse_line(state, &owner, &line.text) {
        Err(error) => replies.text.push_value(&error.json()),
        // The session began as the page's user, so that is where it returns to, and not to the default user.
        Ok((_, Effect::Reset)) => {
            session = fresh;
            replies.text.push_value(&json!({ "result": "RESET" }));
        }
        Ok((_, Effect::Quit)) => {
            is_quit = true;
            replies.text.push_value(&json!({ "result": "OK" }));
        }
        Ok((command, _)) => {
            let permit = may_block(command.args()).then(|| state.admit_long_request());
            let reply = match &permit {
                Some(Err(reason)) => Err(Error::from_unavailable(reason)),
                _ => (replies.append_result(session.execute(command.args().iter_from(0)))).await,
            };
            if let Err(error) = reply {
                write_outcome(&mut replies.text, Err(error));
            }
        }
    }
    let current = usable_state(&session, &owner).await.filter(|_| !is_quit);
    let mut sessions = sessions.borrow_mut();
    match current {
        Some(current) if sessions.put_back(id, session, Instant::now()) => {
            // The state becomes the object's last member.
            replies.text.bytes.pop();
            replies.text.bytes.extend_from_slice(b",\"state\":");
            replies.text.push_value(&state_json(current));
            replies.text.bytes.push(b'}');
        }
        _ => sessions.remove(id, &owner),
    }
    replies.into_response()
}

/// Returns who has sent the request, and a new session of that user.
async fn authenticate(
    state: &HttpState,
    identity: ClaimedIdentity,
) -> Result<(Owner, Session), HttpError> {
    let is_local = identity.is_local;
    let session = HttpSession::open(state, identity, RequestOptions::default()).await?;
    session.check_authenticated().await?;
    let user = session.user_name().to_vec();
    Ok((Owner { user, is_local }, session.into_session()))
}

/// Splits a line as the server splits an inline command.
///
/// # Errors
/// The line is malformed, or its command cannot run in this session.
fn parse_line(
    state: &HttpState,
    owner: &Owner,
    text: &str,
) -> Result<(OwnedArgs, Effect), HttpError> {
    let command = split_inline(text.as_bytes())
        .map(OwnedArgs::new)
        .ok_or_else(|| HttpError::bad_request("unbalanced quotes in request"))?;
    let has_no_password = |name: &[u8]| {
        let users = state.node.users();
        users.get(name).is_some_and(|user| user.is_open())
    };
    match Effect::of(command.args()) {
        (name, Effect::Unsupported(instead)) => Err(unsupported_error(name, instead)),
        (_, Effect::Login(user)) if !owner.is_local && has_no_password(&user) => {
            Err(HttpError::from_result(format!("NOAUTH {NO_PASSWORD}")))
        }
        (_, effect) => Ok((command, effect)),
    }
}

/// The session's state, or `None` if it must end. A user may lose its password at any time, so this check, and not that
/// of [`parse_line`], is what keeps a remote session from running commands without one.
async fn usable_state(session: &Session, owner: &Owner) -> Option<SessionState> {
    let state = session.state().await.ok()?;
    let is_allowed = owner.is_local || state.has_password;
    (is_allowed && state.transaction_bytes <= HTTP_SESSION_BYTES_MAX).then_some(state)
}

fn state_json(state: SessionState) -> Value {
    json!({
        "user": json::from_bytes(state.user),
        "db": state.db,
        "queued": state.queued_count,
        "watched": state.watched_count,
    })
}

fn session_id(headers: &HeaderMap) -> Result<SessionId, HttpError> {
    let text = headers.get(SESSION_HEADER).and_then(|id| id.to_str().ok());
    text.and_then(|text| SessionId::from_str_radix(text, 16).ok())
        .ok_or_else(|| HttpError::bad_request("the header Quorate-Session is needed"))
}

fn ended_error() -> HttpError {
    let text = "the session has ended, or belongs to another node or user; the line was not run";
    HttpError::new(StatusCode::GONE, text)
}
