//! `GET /v1/subscribe`: messages as they are published, as server-sent events.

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

use crate::embed::Reply;
use crate::http::answer::{Outcome, Refusal, with_type};
use crate::http::body::Pieces;
use crate::http::json;
use crate::http::limits::HTTP_BEAT_S;
use crate::http::query::Manner;
use crate::http::session::HttpSession;
use crate::inprocess::parse;
use crate::resp::reply_bytes;

use super::Asked;

/// Read at a time.
const READ_BYTES: usize = 16 * 1024;

/// Listens to each `channel` and each `pattern`. The first answer comes when it does.
pub async fn subscribe(asked: Asked<'_>) -> Outcome {
    let mut query = asked.query;
    let (channels, patterns) = (query.all("channel"), query.all("pattern"));
    query.finish()?;
    if channels.is_empty() && patterns.is_empty() {
        return Err(Refusal::bad_request(
            "at least one 'channel' or 'pattern' is required",
        ));
    }
    let session = HttpSession::enter(asked.site, asked.claim, Manner::default()).await?;
    let commands = [(&b"SUBSCRIBE"[..], &channels), (b"PSUBSCRIBE", &patterns)];
    let commands = commands.into_iter().filter(|(_, names)| !names.is_empty());
    let commands = commands.map(|(name, names)| {
        let names = names.iter().map(|name| &name[..]);
        std::iter::once(name).chain(names).collect()
    });
    let failed =
        |error: io::Error| Refusal::of_text(format!("BUSY cannot open a connection: {error}"));
    let socket = session
        .connect(&commands.collect::<Vec<_>>())
        .map_err(failed)?;
    socket.set_nonblocking(true).map_err(failed)?;
    let mut line = Line {
        socket: UnixStream::from_std(socket).map_err(failed)?,
        received: Vec::new(),
        beat: interval(Duration::from_secs(HTTP_BEAT_S)),
    };
    for _ in 0..session.greetings() + channels.len() + patterns.len() {
        match poll_fn(|context| line.poll_message(context)).await {
            Some(Reply::Error(text)) => return Err(Refusal::of_text(text)),
            Some(_) => {}
            None => {
                return Err(Refusal::of_text(
                    "SHUTDOWN the node closed the connection".into(),
                ));
            }
        }
    }
    let pieces: Pieces = Box::new(move |context| line.poll_events(context));
    Ok(with_type("text/event-stream", pieces))
}

/// A connection that listens.
struct Line {
    socket: UnixStream,
    received: Vec<u8>,
    beat: Interval,
}

impl Line {
    /// The next message; `None` when the node has ended the connection.
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Reply>> {
        loop {
            if let Some(length) = reply_bytes(&self.received) {
                let message = parse(&self.received[..length]);
                self.received.drain(..length);
                return Poll::Ready(message);
            }
            let mut bytes = [0; READ_BYTES];
            let mut buffer = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(&mut self.socket).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                return Poll::Ready(None);
            }
            self.received.extend_from_slice(buffer.filled());
        }
    }

    /// Messages as events. Where there is none for long, a line that says nothing: so both sides see when the
    /// other one is gone.
    fn poll_events(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        match self.poll_message(context) {
            Poll::Ready(message) => Poll::Ready(message.map(|message| event(message).into())),
            Poll::Pending => {
                ready!(self.beat.poll_tick(context));
                Poll::Ready(Some(Bytes::from_static(b":\n\n")))
            }
        }
    }
}

/// What was published, with where.
fn event(message: Reply) -> String {
    let Reply::Array(parts) = message else {
        return ":\n\n".into();
    };
    let parts: Vec<Value> = parts.into_iter().map(json::shown).collect();
    let data = match &parts[..] {
        [_, channel, message] => json!({ "channel": channel, "message": message }),
        [_, pattern, channel, message] => {
            json!({ "pattern": pattern, "channel": channel, "message": message })
        }
        _ => return ":\n\n".into(),
    };
    format!("event: message\ndata: {data}\n\n")
}
