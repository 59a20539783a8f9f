//! HTTP request and response bodies, which count against a shared memory budget.

use std::future::poll_fn;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::StatusCode;
use hyper::body::{Body, Buf, Bytes, Frame, Incoming, SizeHint};
use hyper::header::{self, HeaderMap};
use tokio::sync::OwnedSemaphorePermit;

use crate::api::http::limits::{HTTP_BODY_BYTES_MAX, HTTP_BODY_CHUNK_BYTES, HTTP_BODY_TIMEOUT_S};
use crate::base::error::Unavailable;
use crate::server::inprocess::{MemoryBudget, PopTicket, Reservation};

use super::connections::RequestGuard;
use super::response::HttpError;

/// A response body.
pub struct ResponseBody {
    content: Content,
    /// Counts against the memory budget until the body is sent.
    _reservation: Option<Arc<Reservation>>,
    permits: Vec<OwnedSemaphorePermit>,
    _request_guard: Option<RequestGuard>,
    /// They go with the last chunk.
    pops: Vec<PopTicket>,
}

/// A part of a response body. It accepts its pops once hyper has written all of it.
pub struct Chunk {
    bytes: Bytes,
    pops: Vec<PopTicket>,
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        if self.bytes.is_empty() {
            self.pops.drain(..).for_each(PopTicket::accept);
        }
    }
}

enum Content {
    /// The part that is being sent, which is empty only at the end, and the later ones in reverse order.
    Buffered(Bytes, Vec<Bytes>),
    Streamed(ChunkSource),
}

/// Polls for the next chunk of a streamed body.
pub type ChunkSource = Box<dyn FnMut(&mut Context<'_>) -> Poll<Option<Bytes>>>;

impl ResponseBody {
    pub fn of_parts(mut parts: Vec<Bytes>) -> ResponseBody {
        parts.retain(|part| !part.is_empty());
        parts.reverse();
        Content::Buffered(parts.pop().unwrap_or_default(), parts).into()
    }

    /// Holds `reservation` until the body is sent, and sets it to the body's size.
    ///
    /// # Errors
    /// The memory budget is exhausted.
    pub fn with_reservation(
        self,
        reservation: Arc<Reservation>,
    ) -> Result<ResponseBody, HttpError> {
        if !reservation.resize(self.size_hint().lower() as usize) {
            return Err(busy_error());
        }
        Ok(ResponseBody {
            _reservation: Some(reservation),
            ..self
        })
    }

    /// Holds the permit until the body is sent.
    pub fn with_permit(mut self, permit: OwnedSemaphorePermit) -> ResponseBody {
        self.permits.push(permit);
        self
    }

    /// For a buffered body that holds popped elements.
    pub fn with_pops(self, pops: Vec<PopTicket>) -> ResponseBody {
        ResponseBody { pops, ..self }
    }

    /// Holds the guard until the body is sent, so that the connection is not evicted as idle meanwhile.
    pub fn with_request_guard(self, request: RequestGuard) -> ResponseBody {
        ResponseBody {
            _request_guard: Some(request),
            ..self
        }
    }
}

/// Reserves `bytes` of the memory budget for bodies.
///
/// # Errors
/// The memory budget is exhausted.
pub fn reserve_body_memory(
    budget: &Arc<MemoryBudget>,
    bytes: usize,
) -> Result<Reservation, HttpError> {
    let reservation = budget.empty_reservation();
    let fits = reservation.grow(bytes);
    fits.then_some(reservation).ok_or_else(busy_error)
}

pub fn busy_error() -> HttpError {
    Unavailable::Busy("the memory limit for HTTP bodies is reached").into()
}

impl From<Content> for ResponseBody {
    fn from(content: Content) -> ResponseBody {
        ResponseBody {
            content,
            _reservation: None,
            permits: Vec::new(),
            _request_guard: None,
            pops: Vec::new(),
        }
    }
}

impl From<Bytes> for ResponseBody {
    fn from(bytes: Bytes) -> ResponseBody {
        Content::Buffered(bytes, Vec::new()).into()
    }
}

impl From<Vec<u8>> for ResponseBody {
    fn from(bytes: Vec<u8>) -> ResponseBody {
        Bytes::from(bytes).into()
    }
}

impl From<&'static str> for ResponseBody {
    fn from(text: &'static str) -> ResponseBody {
        Bytes::from(text).into()
    }
}

impl From<ChunkSource> for ResponseBody {
    fn from(chunks: ChunkSource) -> ResponseBody {
        Content::Streamed(chunks).into()
    }
}

impl Body for ResponseBody {
    type Data = Chunk;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, !>>> {
        let is_last = matches!(&self.content, Content::Buffered(bytes, later)
            if bytes.len() <= HTTP_BODY_CHUNK_BYTES && later.is_empty());
        if is_last {
            // All are polled, so that the core clears them together.
            let clearances = self.pops.iter_mut().map(|pop| pop.poll_clearance(context));
            if clearances.filter(Poll::is_pending).count() > 0 {
                return Poll::Pending;
            }
        }
        let next = match &mut self.content {
            // Hand the body to hyper in chunks. It then keeps this value, and with it the memory reservation, while a
            // client does not read.
            Content::Buffered(bytes, later) => {
                let chunk = bytes.split_to(bytes.len().min(HTTP_BODY_CHUNK_BYTES));
                if bytes.is_empty() {
                    *bytes = later.pop().unwrap_or_default();
                }
                Poll::Ready((!chunk.is_empty()).then_some(chunk))
            }
            Content::Streamed(next) => next(context),
        };
        let pops = match is_last {
            true => std::mem::take(&mut self.pops),
            false => Vec::new(),
        };
        next.map(|bytes| bytes.map(|bytes| Ok(Frame::data(Chunk { bytes, pops }))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.content, Content::Buffered(bytes, _) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Buffered(bytes, later) => SizeHint::with_exact(
                later.iter().chain([bytes]).map(Bytes::len).sum::<usize>() as u64,
            ),
            Content::Streamed(_) => SizeHint::default(),
        }
    }
}

/// A request body. It counts against the memory budget until dropped.
pub struct RequestBody {
    bytes: Vec<u8>,
    reservation: Reservation,
}

impl RequestBody {
    /// Frees the bytes, and keeps their reservation for what was parsed from them.
    pub fn into_reservation(self) -> Reservation {
        self.reservation
    }
}

impl Deref for RequestBody {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Checks that the request body is declared as JSON.
///
/// # Errors
/// The content type is not JSON. Requiring JSON prevents CSRF, because an HTML form cannot send that type.
pub fn check_json_content_type(headers: &HeaderMap) -> Result<(), HttpError> {
    let kind = headers
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok());
    let kind = kind
        .and_then(|kind| kind.split(';').next())
        .unwrap_or_default();
    if kind.trim().eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    let text = "the header 'Content-Type: application/json' is needed";
    Err(HttpError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text))
}

/// Reads a request's body to its end.
///
/// # Errors
/// The body is too large or incomplete, or it times out.
pub async fn read_body(
    mut body: Incoming,
    budget: &Arc<MemoryBudget>,
) -> Result<RequestBody, HttpError> {
    let too_large = || {
        let text = format!("request body too large: the limit is {HTTP_BODY_BYTES_MAX} bytes");
        HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    };
    if body.size_hint().lower() > HTTP_BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let read = async {
        let mut bytes = Vec::new();
        let reservation = budget.empty_reservation();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            let frame = frame.map_err(|_| HttpError::bad_request("incomplete request body"))?;
            let Ok(chunk) = frame.into_data() else {
                continue;
            };
            if bytes.len() + chunk.len() > HTTP_BODY_BYTES_MAX {
                return Err(too_large());
            }
            if !reservation.grow(chunk.len()) {
                return Err(busy_error());
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(RequestBody { bytes, reservation })
    };
    let timed_out = |_| {
        HttpError::new(
            StatusCode::REQUEST_TIMEOUT,
            "timed out reading the request body",
        )
    };
    let read = tokio::time::timeout(Duration::from_secs(HTTP_BODY_TIMEOUT_S), read);
    read.await.map_err(timed_out)?
}
