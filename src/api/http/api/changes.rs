//! `GET /v1/changes`: the change feed (key changes in Raft log order) as server-sent events.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::HeaderName;
use serde_json::{Value, json};
use tokio::time::{Interval, interval};

use crate::api::embed::Changes;
use crate::api::http::body::{ChunkSource, ResponseBody};
use crate::api::http::json;
use crate::api::http::limits::HTTP_KEEPALIVE_INTERVAL_S;
use crate::api::http::query::RequestOptions;
use crate::api::http::response::{HttpError, HttpResult, ok_response};
use crate::api::http::session::{HttpSession, may_access};
use crate::base::error::ErrorCode;
use crate::command::built_in_command;
use crate::command::session::TOOL_CLIENT_NAME;
use crate::data::acl::User;
use crate::features::changes::{Change, ChangeSet, Gone, group_of_position};

use super::ApiRequest;

/// A reconnecting browser sends the last `id` that it received in this header.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The response header with the oldest log index that the feed still retains. Sent with status 410 (Gone).
const FIRST_INDEX_HEADER: HeaderName = HeaderName::from_static("quorate-first");

/// The feed's permission is the ACL rule `+scan|changes`, which `+scan` includes. It allows `SCAN` only with this cursor,
/// which is invalid, so it lists no keys.
const PERMISSION_ARGUMENT: &[u8] = b"changes";

/// Streams changes from the log index `from`, or from now on. Keys are filtered by the user's permissions at the time
/// of sending.
pub async fn stream_changes(request: ApiRequest<'_>) -> HttpResult {
    let mut query = request.query;
    let from = query.take_parsed("from", "a log index", |text| text.parse::<u64>().ok())?;
    let scope = query.take_parsed("scope", "group", |text| (text == "group").then_some(()))?;
    query.reject_unknown_parameters()?;
    let last_id = request.parts.headers.get(LAST_EVENT_ID);
    let last_id = last_id.filter(|id| !id.is_empty()).map(|id| {
        let index = id.to_str().ok().and_then(|id| id.parse::<u64>().ok());
        index.ok_or_else(|| HttpError::bad_request("Last-Event-ID should be a log index"))
    });
    let last_id = last_id.transpose()?;
    let from = last_id.map(|index| index.saturating_add(1)).or(from);
    let session =
        HttpSession::open(request.state, request.identity, RequestOptions::default()).await?;
    session.set_name(TOOL_CLIENT_NAME).await?;
    // This read checks that the node serves data, and lets it catch up. Its reply is ignored.
    let read = session.execute_without_acl(&["SCAN", "0", "COUNT", "1"]);
    read.authorized_by(&[b"SCAN", PERMISSION_ARGUMENT]).await?;
    let permit = request.state.admit_long_request()?;
    if scope.is_none() && session.answers_for_other_groups().await? {
        return Err(HttpError::bad_request(
            "the feed covers only one group, but keyspace-scope is cluster: add scope=group, and read one feed per group",
        ));
    }
    let mut changes = request.state.node.changes(from.unwrap_or(0))?;
    // The first batch arrives at once, so a start index that is no longer retained can still be reported with status
    // 410.
    let first = match poll_fn(|context| changes.poll_batch(context)).await {
        Some(Ok(sets)) => sets,
        Some(Err(gap)) => {
            let error = HttpError::new(StatusCode::GONE, gap.to_string());
            return Err(error.with_header(FIRST_INDEX_HEADER, &gap.first.to_string()));
        }
        None => {
            return Err(ErrorCode::Shutdown.with("the node is shutting down").into());
        }
    };
    let current_user = session.user_lookup();
    let mut stream = ChangeStream {
        changes,
        keepalive_timer: interval(Duration::from_secs(HTTP_KEEPALIVE_INTERVAL_S)),
    };
    let mut first = Some(first);
    let chunks: ChunkSource = Box::new(move |context| {
        let batch = match first.take() {
            Some(sets) => Some(Ok(sets)),
            None => ready!(stream.poll(context)),
        };
        // End the stream once the user is deleted or disabled, or loses the permission.
        let shown = batch
            .zip(current_user().filter(may_read_feed))
            .map(|(batch, user)| format_events(batch, stream.changes.last_batch_index(), &user));
        Poll::Ready(shown.map(Bytes::from))
    });
    let body = ResponseBody::from(chunks).with_permit(permit);
    Ok(ok_response("text/event-stream", body))
}

fn may_read_feed(user: &Arc<User>) -> bool {
    let scan = built_in_command("scan").id;
    let mut selectors = user.selectors().iter();
    selectors.any(|selector| selector.may_run(scan, Some(PERMISSION_ARGUMENT)))
}

struct ChangeStream {
    changes: Changes,
    keepalive_timer: Interval,
}

impl ChangeStream {
    /// Returns the next batch, or an empty one as a keepalive, so that both sides detect a dead connection.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Vec<ChangeSet>, Gone>>> {
        if let Poll::Ready(batch) = self.changes.poll_batch(context) {
            return Poll::Ready(batch);
        }
        ready!(self.keepalive_timer.poll_tick(context));
        Poll::Ready(Some(Ok(Vec::new())))
    }
}

/// Converts a feed position (a log index combined with the id of its Raft group) to JSON. Outside group 0, positions
/// are so large that JavaScript would round them, so they become strings.
fn position_json(position: u64) -> Value {
    match group_of_position(position) {
        0 => position.into(),
        _ => position.to_string().into(),
    }
}

/// Formats the changes that `user` may see as server-sent events. An empty batch becomes the id `last_index`, so that a
/// client can resume even before its first change.
fn format_events(
    batch: Result<Vec<ChangeSet>, Gone>,
    last_index: Option<u64>,
    user: &User,
) -> String {
    let sets = match batch {
        Ok(sets) => sets,
        Err(gap) => {
            let data = json!({ "first": position_json(gap.first) });
            let id = gap.first - 1;
            return format!("id: {id}\nevent: gone\ndata: {data}\n\n");
        }
    };
    let mut text = String::new();
    for ChangeSet { index, changes } in sets {
        let is_visible = |change: &Change| {
            change
                .key
                .as_deref()
                .is_none_or(|key| may_access(user, key))
        };
        let changes = changes.into_iter().filter(is_visible).map(|change| {
            let key = change.key.map_or(Value::Null, json::from_bytes);
            json!({ "db": change.database, "key": key, "event": change.event })
        });
        let changes: Vec<Value> = changes.collect();
        text.push_str(&format!("id: {index}\n"));
        // An `id` without data fires no event, but still advances the client's resume position.
        if !changes.is_empty() {
            let data = json!({ "index": position_json(index), "changes": changes });
            text.push_str(&format!("event: changes\ndata: {data}\n"));
        }
        text.push('\n');
    }
    match last_index {
        _ if !text.is_empty() => text,
        Some(index) => format!("id: {index}\n\n"),
        None => ":\n\n".into(),
    }
}
