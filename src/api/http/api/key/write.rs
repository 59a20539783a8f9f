//! `PUT` and `DELETE` of a key.

use futures::future::join;
use hyper::StatusCode;

use crate::api::embed::Reply;
use crate::api::http::api::versions::Preconditions;
use crate::api::http::limits::HTTP_CONDITION_ATTEMPTS_MAX;
use crate::api::http::response::{HttpError, HttpResponse, HttpResult};
use crate::api::http::session::{HttpSession, TransactionCommand};
use crate::base::config::Consistency;
use crate::base::error::ErrorCode;
use crate::net::resp::Failure;

use super::{not_found, versioned_response};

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
pub async fn write_if_preconditions_hold(
    session: &HttpSession<'_>,
    key: &[u8],
    command: &[&[u8]],
    conditions: &Preconditions,
    receipt: Option<&str>,
) -> HttpResult {
    // An aborted transaction does not show that a precondition is false, so they are checked again.
    for _ in 0..HTTP_CONDITION_ATTEMPTS_MAX {
        let attempt = try_write(session, key, command, conditions, receipt);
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
    let Reply::Array(replies) = session.exec(receipt).await? else {
        return Ok(None);
    };
    if let Some(Reply::Error(text)) = replies.get(1) {
        return Err(HttpError::from_result(text.clone()));
    }
    let existed = replies.first().and_then(Reply::as_int) == Some(1);
    let version = replies.get(2).and_then(Reply::as_int);
    written_response(command, existed, version).map(Some)
}

/// Executes a `SET` or `DEL` in an eventual database.
pub async fn write_eventual(
    session: &HttpSession<'_>,
    key: &[u8],
    command: &[&[u8]],
) -> HttpResult {
    if is_delete(command) {
        let deleted = session.execute(command).await?;
        return written_response(command, deleted.as_int() == Some(1), None);
    }
    let exists = session.execute_without_acl(&[b"EXISTS", key]);
    let (existed, written) = join(exists.at(Consistency::Stale), session.execute(command)).await;
    written?;
    written_response(command, existed == Ok(Reply::Int(1)), None)
}

fn is_delete(command: &[&[u8]]) -> bool {
    command[0] == b"DEL"
}

fn written_response(command: &[&[u8]], existed: bool, version: Option<i64>) -> HttpResult {
    let status = match (is_delete(command), existed) {
        (true, false) => return Err(not_found()),
        (false, false) => StatusCode::CREATED,
        (_, true) => StatusCode::NO_CONTENT,
    };
    Ok(versioned_response(status, version, "".into()))
}
