//! `GET /v1/subscribe`: pub/sub messages as server-sent events.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::body::Bytes;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::UnixStream;
use tokio::time::{Interval, interval};

use crate::api::embed::Reply;
use crate::api::http::body::{ChunkSource, ResponseBody};
use crate::api::http::json;
use crate::api::http::limits::HTTP_KEEPALIVE_INTERVAL_S;
use crate::api::http::query::RequestOptions;
use crate::api::http::response::{HttpError, HttpResult, ok_response};
use crate::api::http::session::HttpSession;
use crate::base::error::ErrorCode;
use crate::net::resp::{Failure, reply_len};
use crate::server::inprocess::parse;

use super::ApiRequest;

/// The size of one socket read.
const SOCKET_READ_BYTES: usize = 16 * 1024;

/// Subscribes to the channels and patterns in the query parameters `channel` and `pattern`. The response starts once
/// all subscriptions are active.
pub async fn subscribe(request: ApiRequest<'_>) -> HttpResult {
    let mut query = request.query;
    let (channels, patterns) = (query.take_all("channel"), query.take_all("pattern"));
    query.reject_unknown_parameters()?;
    if channels.is_empty() && patterns.is_empty() {
        return Err(HttpError::bad_request(
            "at least one 'channel' or 'pattern' is required",
        ));
    }
    let session =
        HttpSession::open(request.state, request.identity, RequestOptions::default()).await?;
    let permit = request.state.admit_long_request()?;
    let commands = [(&b"SUBSCRIBE"[..], &channels), (b"PSUBSCRIBE", &patterns)];
    let commands = commands.into_iter().filter(|(_, names)| !names.is_empty());
    let commands = commands.map(|(name, names)| {
        let names = names.iter().map(|name| &name[..]);
        std::iter::once(name).chain(names).collect()
    });
    let failed = |error: io::Error| {
        HttpError::from(ErrorCode::Busy.with(format!("cannot open a connection: {error}")))
    };
    let socket = session
        .connect(&commands.collect::<Vec<_>>())
        .map_err(failed)?;
    socket.set_nonblocking(true).map_err(failed)?;
    let mut subscriber = Subscriber {
        socket: UnixStream::from_std(socket).map_err(failed)?,
        read_buffer: Vec::new(),
        keepalive_timer: interval(Duration::from_secs(HTTP_KEEPALIVE_INTERVAL_S)),
    };
    for _ in 0..session.auth_reply_count() + channels.len() + patterns.len() {
        match poll_fn(|context| subscriber.poll_message(context)).await {
            Some(Reply::Error(text)) => return Err(Failure::from_text(&text).into()),
            Some(_) => {}
            None => {
                return Err(ErrorCode::Shutdown
                    .with("the node closed the connection")
                    .into());
            }
        }
    }
    let chunks: ChunkSource = Box::new(move |context| subscriber.poll_events(context));
    let body = ResponseBody::from(chunks).with_permit(permit);
    Ok(ok_response("text/event-stream", body))
}

/// A subscribed RESP connection to the node.
struct Subscriber {
    socket: UnixStream,
    read_buffer: Vec<u8>,
    keepalive_timer: Interval,
}

impl Subscriber {
    /// Returns the next RESP message, or `None` once the node has closed the connection.
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Reply>> {
        loop {
            if let Some(length) = reply_len(&self.read_buffer) {
                let message = parse(&self.read_buffer[..length]);
                self.read_buffer.drain(..length);
                return Poll::Ready(message);
            }
            let mut bytes = [0; SOCKET_READ_BYTES];
            let mut buffer = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(&mut self.socket).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                return Poll::Ready(None);
            }
            self.read_buffer.extend_from_slice(buffer.filled());
        }
    }

    /// Returns the next message as a server-sent event. When idle, returns an SSE comment line as a keepalive, so that
    /// both sides detect a dead connection.
    fn poll_events(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        match self.poll_message(context) {
            Poll::Ready(message) => {
                Poll::Ready(message.map(|message| format_event(message).into()))
            }
            Poll::Pending => {
                ready!(self.keepalive_timer.poll_tick(context));
                Poll::Ready(Some(Bytes::from_static(b":\n\n")))
            }
        }
    }
}

/// Formats a pub/sub message and its channel as a server-sent event.
fn format_event(message: Reply) -> String {
    let Reply::Array(parts) = message else {
        return ":\n\n".into();
    };
    let parts = Vec::from_iter(parts.into_iter().map(|part| match part {
        Reply::Bytes(bytes) => json::from_bytes(bytes),
        _ => Value::Null,
    }));
    let data = match &parts[..] {
        [_, channel, message] => json!({ "channel": channel, "message": message }),
        [_, pattern, channel, message] => {
            json!({ "pattern": pattern, "channel": channel, "message": message })
        }
        _ => return ":\n\n".into(),
    };
    format!("event: message\ndata: {data}\n\n")
}
