//! What is sent and received behind the headers.

use std::convert::Infallible;
use std::future::poll_fn;
use std::ops::Deref;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::StatusCode;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};

use crate::http::limits::{HTTP_BODY_BYTES_MAX, HTTP_BODY_S, HTTP_FRAME_BYTES};

use super::answer::Refusal;
use super::connections::Asking;
use super::site::{Room, Share};

/// What a response carries.
pub struct Payload {
    content: Content,
    /// Its part of the room until it is sent.
    _share: Option<Share>,
    _asking: Option<Asking>,
}

enum Content {
    Whole(Bytes),
    /// One piece after the other, until there is no more.
    Pieces(Pieces),
}

/// Gives the next piece, or has the task woken when there is one.
pub type Pieces = Box<dyn FnMut(&mut Context<'_>) -> Poll<Option<Bytes>>>;

impl Payload {
    /// What takes this part of the room, which grows if it has to.
    ///
    /// # Errors
    /// Other clients have too much to read.
    pub fn within(bytes: Vec<u8>, mut share: Share) -> Result<Payload, Refusal> {
        if !share.grow(bytes.len().saturating_sub(share.bytes())) {
            return Err(busy());
        }
        Ok(Payload {
            _share: Some(share),
            ..bytes.into()
        })
    }

    /// The request is under way until all of this is sent.
    pub fn answering(self, asking: Asking) -> Payload {
        Payload {
            _asking: Some(asking),
            ..self
        }
    }
}

/// Takes so many bytes of the room for bodies.
///
/// # Errors
/// Other clients have them.
pub fn reserve(room: &Room, bytes: usize) -> Result<Share, Refusal> {
    room.take(bytes).ok_or_else(busy)
}

fn busy() -> Refusal {
    Refusal::of_text("BUSY the memory limit for request bodies is reached".into())
}

impl From<Content> for Payload {
    fn from(content: Content) -> Payload {
        Payload {
            content,
            _share: None,
            _asking: None,
        }
    }
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Payload {
        Content::Whole(bytes.into()).into()
    }
}

impl From<&'static str> for Payload {
    fn from(text: &'static str) -> Payload {
        Content::Whole(text.into()).into()
    }
}

impl From<Pieces> for Payload {
    fn from(pieces: Pieces) -> Payload {
        Content::Pieces(pieces).into()
    }
}

impl Body for Payload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let next = match &mut self.content {
            // In pieces, so that a client that does not read keeps its part of the room.
            Content::Whole(bytes) => {
                let piece = bytes.split_to(bytes.len().min(HTTP_FRAME_BYTES));
                Poll::Ready((!piece.is_empty()).then_some(piece))
            }
            Content::Pieces(next) => next(context),
        };
        next.map(|piece| piece.map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.content, Content::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Content::Pieces(_) => SizeHint::default(),
        }
    }
}

/// The body of a request. It takes its part of the room as long as it is there.
pub struct Received {
    bytes: Vec<u8>,
    _share: Share,
}

impl Deref for Received {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Reads a request's body to its end.
///
/// # Errors
/// It is too large, comes too slowly, or breaks off.
pub async fn receive(mut body: Incoming, room: &Room) -> Result<Received, Refusal> {
    let too_large = || {
        let text = format!("request body too large: the limit is {HTTP_BODY_BYTES_MAX} bytes");
        Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    };
    if body.size_hint().lower() > HTTP_BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let read = async {
        let mut bytes = Vec::new();
        let mut share = reserve(room, 0)?;
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            let frame = frame.map_err(|_| Refusal::bad_request("incomplete request body"))?;
            let Ok(piece) = frame.into_data() else {
                continue;
            };
            if bytes.len() + piece.len() > HTTP_BODY_BYTES_MAX {
                return Err(too_large());
            }
            if !share.grow(piece.len()) {
                return Err(busy());
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(Received {
            bytes,
            _share: share,
        })
    };
    let slow = |_| {
        Refusal::new(
            StatusCode::REQUEST_TIMEOUT,
            "timed out reading the request body",
        )
    };
    let read = tokio::time::timeout(Duration::from_secs(HTTP_BODY_S), read);
    read.await.map_err(slow)?
}
