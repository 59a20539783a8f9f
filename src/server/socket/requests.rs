//! Decodes a connection's input into RESP requests and dispatches them in order.

use std::ops::Range;

use crate::base::limits::{UNAUTHENTICATED_ARGS_MAX, UNAUTHENTICATED_BULK_BYTES_MAX};
use crate::client::{Client, Flow};
use crate::data::keyspace::PREFETCH_BATCH_LEN;
use crate::net::resp::{Args, Decoded, Decoder, Error, ProtocolError, Reply, Span};
use crate::node::{Engine, ResolvedCommand};

/// Decoding buffers, shared by all connections of an event-loop thread.
#[derive(Default)]
pub struct DecodeScratch {
    /// Decodes requests that arrive complete. A connection has its own decoder only while a request is partly received.
    decoder: Decoder,
    /// Requests that were decoded ahead, so that their keys can be prefetched, and are not dispatched yet.
    pending: Vec<DecodedRequest>,
    /// The argument spans of the requests in `pending`.
    spans: Vec<Span>,
    /// The arguments of the inline (non-multibulk) commands in `pending`.
    inline_buffer: Vec<u8>,
    /// The length of the empty requests (blank lines) that follow the last request in `pending`.
    trailing_bytes: usize,
}

/// A request that was decoded but not dispatched yet.
struct DecodedRequest {
    spans: Range<usize>,
    /// The request's length in the input, including empty requests before it.
    bytes: usize,
    is_inline: bool,
    resolved: ResolvedCommand,
}

impl DecodeScratch {
    /// Records the length of the trailing empty requests.
    fn set_trailing_bytes(&mut self, skipped: usize) {
        self.trailing_bytes = skipped;
    }
}

/// Returns an error if an unauthenticated client's partial request declares too many arguments, or too long an
/// argument.
fn check_unauthenticated_limits(
    decoder: &Decoder,
    client: &Client,
    engine: &Engine,
) -> Option<ProtocolError> {
    let (args, bytes) = decoder.declared_sizes();
    let message = if args > UNAUTHENTICATED_ARGS_MAX {
        "unauthenticated multibulk length"
    } else if bytes > UNAUTHENTICATED_BULK_BYTES_MAX {
        "unauthenticated bulk length"
    } else {
        return None;
    };
    engine
        .is_unauthenticated(client)
        .then(|| ProtocolError::oversized(message))
}

/// Decodes and dispatches the requests of one connection.
#[derive(Default)]
pub struct RequestReader {
    /// The decoder state of a partial request.
    decoder: Option<Box<Decoder>>,
}

impl RequestReader {
    /// The decoder of a partially received request, if any.
    pub fn partial_request(&self) -> Option<&Decoder> {
        self.decoder.as_deref()
    }

    /// Discards a partially received request.
    pub fn clear(&mut self) {
        self.decoder = None;
    }

    /// Decodes and dispatches the requests in `bytes`, while at most `output_max` bytes of replies are buffered.
    /// Returns the bytes consumed, and whether to continue, retry the next request later, or close the connection.
    #[inline]
    pub fn dispatch(
        &mut self,
        bytes: &[u8],
        client: &mut Client,
        id: u64,
        engine: &mut Engine,
        scratch: &mut DecodeScratch,
        output_max: usize,
    ) -> (usize, Flow) {
        let mut offset = 0;
        while offset < bytes.len() {
            let decoded = self.decode_ahead(&bytes[offset..], client, engine, scratch);
            for request in &scratch.pending {
                engine.prefetch(client, &request.resolved);
            }
            let mut consumed = 0;
            for request in &scratch.pending {
                let spans = &scratch.spans[request.spans.clone()];
                let buffer = if request.is_inline {
                    &scratch.inline_buffer[..]
                } else {
                    &bytes[offset + consumed..]
                };
                let args = Args::new(buffer, spans);
                let flow = if client.out.len() + client.zero_copy_values.bytes() > output_max
                    || engine.is_iteration_budget_spent()
                {
                    Flow::Retry
                } else {
                    engine.dispatch(client, id, &request.resolved, args)
                };
                match flow {
                    Flow::Continue => {}
                    Flow::Retry => {
                        // Decoding restarts at this request.
                        self.decoder = None;
                        client.backlog.on_postponed(bytes.len() - offset - consumed);
                        return (offset + consumed, Flow::Retry);
                    }
                    Flow::Close => return (bytes.len(), Flow::Close),
                }
                client.backlog.on_dispatched(request.bytes);
                consumed += request.bytes;
            }
            client.backlog.on_dispatched(scratch.trailing_bytes);
            offset += consumed + scratch.trailing_bytes;
            match decoded {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    let text = format!("ERR Protocol error: {}", error.message);
                    client.has_sent_malformed_input = !error.is_oversized;
                    client.reply(&Reply::Error(Error::new(text)));
                    return (bytes.len(), Flow::Close);
                }
            }
        }
        (offset, Flow::Continue)
    }

    /// Decodes the next few requests and resolves their commands, so that their keys can be prefetched. Returns whether
    /// `bytes` may hold more complete requests. On an error, the caller must still dispatch the requests that were
    /// decoded before it.
    #[inline]
    fn decode_ahead(
        &mut self,
        bytes: &[u8],
        client: &Client,
        engine: &Engine,
        scratch: &mut DecodeScratch,
    ) -> Result<bool, ProtocolError> {
        scratch.pending.clear();
        Span::recycle(&mut scratch.spans);
        scratch.inline_buffer.clear();
        let mut partial = self.decoder.take();
        let mut offset = 0;
        // Bytes of empty requests (`\r\n`), which are added to the length of the next request.
        let mut skipped = 0;
        while scratch.pending.len() < PREFETCH_BATCH_LEN && offset < bytes.len() {
            let decoder = partial.as_deref_mut().unwrap_or(&mut scratch.decoder);
            let rest = &bytes[offset..];
            let decoded = decoder.decode(rest).inspect_err(|_| {
                // This may be the decoder that all connections of this thread share: reset it for the next connection.
                *decoder = Decoder::default();
            })?;
            let (used, is_inline) = match decoded {
                Decoded::Request(used) => (used, false),
                Decoded::Inline(used) => (used, true),
                Decoded::Incomplete => {
                    if let Some(error) = check_unauthenticated_limits(decoder, client, engine) {
                        *decoder = Decoder::default();
                        return Err(error);
                    }
                    let state = partial.take();
                    self.decoder = Some(
                        state.unwrap_or_else(|| Box::new(std::mem::take(&mut scratch.decoder))),
                    );
                    scratch.set_trailing_bytes(skipped);
                    return Ok(false);
                }
            };
            offset += used;
            if decoder.spans().is_empty() {
                if let Some(replica) = &client.replica {
                    replica.mark_active(engine.now_ms());
                }
                skipped += used;
                partial = None;
                continue;
            }
            let start = scratch.spans.len();
            // Spans are relative to the start of the request, including empty requests before it. Those of inline
            // commands are relative to `scratch.inline_buffer`.
            let shift = if is_inline {
                scratch.inline_buffer.len()
            } else {
                skipped
            };
            let shift = shift as u32;
            scratch
                .spans
                .extend(decoder.spans().iter().map(|span| span.shifted(shift)));
            let spans = start..scratch.spans.len();
            let buffer = if is_inline {
                decoder.inline_buffer()
            } else {
                rest
            };
            let resolved = engine.resolve(client, Args::new(buffer, decoder.spans()));
            scratch.pending.push(DecodedRequest {
                spans,
                bytes: used + skipped,
                is_inline,
                resolved,
            });
            if is_inline {
                scratch
                    .inline_buffer
                    .extend_from_slice(decoder.inline_buffer());
            }
            skipped = 0;
            partial = None;
        }
        scratch.set_trailing_bytes(skipped);
        Ok(true)
    }
}
