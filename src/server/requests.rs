//! What the bytes of a connection mean: RESP requests, one after the other.

use std::ops::Range;

use crate::client::{Client, Flow};
use crate::keyspace::PREFETCH_BATCH;
use crate::limits::{UNAUTHENTICATED_ARGS_MAX, UNAUTHENTICATED_BULK_BYTES_MAX};
use crate::node::{Engine, Resolved};
use crate::resp::{Args, Decoded, Decoder, Error, ProtocolError, Reply, Span};

/// What a core decodes requests with; one for all its connections.
#[derive(Default)]
pub struct DecodeScratch {
    /// For requests that come whole; a connection has its own for one that does not.
    decoder: Decoder,
    /// Requests decoded and not dispatched.
    pending: Vec<DecodedRequest>,
    /// Their arguments.
    spans: Vec<Span>,
    /// Words of the inline commands among `pending`.
    inline: Vec<u8>,
    /// Bytes of empty requests behind the last one decoded.
    trailing: usize,
}

/// A request decoded and not dispatched.
struct DecodedRequest {
    spans: Range<usize>,
    /// Bytes it took, those of empty requests before it included.
    bytes: usize,
    inline: bool,
    resolved: Resolved,
}

impl DecodeScratch {
    /// Notes bytes of empty requests that no other request stands behind.
    fn finish(&mut self, skipped: usize) {
        self.trailing = skipped;
    }
}

/// What is wrong with a request that is not complete: nobody keeps much for somebody who has not given a
/// password.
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
        .then(|| ProtocolError(message.into()))
}

/// The requests of one connection.
#[derive(Default)]
pub struct Requests {
    /// State of an incomplete one.
    decoder: Option<Box<Decoder>>,
}

impl Requests {
    /// The state of a request that has not come whole.
    pub fn incomplete(&self) -> Option<&Decoder> {
        self.decoder.as_deref()
    }

    /// Forgets a request that has not come whole.
    pub fn clear(&mut self) {
        self.decoder = None;
    }

    /// Decodes and dispatches the requests in `bytes`, while no more than `output_max` bytes of
    /// replies wait. Answers how many bytes are done with, and whether the next request has to come
    /// again, or the connection is to be closed.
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
                let buffer = if request.inline {
                    &scratch.inline[..]
                } else {
                    &bytes[offset + consumed..]
                };
                let args = Args::new(buffer, spans);
                let flow = if client.out.len() + client.splices.bytes() > output_max
                    || engine.is_iteration_over()
                {
                    Flow::Wait
                } else {
                    engine.dispatch(client, id, &request.resolved, args)
                };
                match flow {
                    Flow::Continue => {}
                    Flow::Wait => {
                        // Decoding begins again with this request.
                        self.decoder = None;
                        return (offset + consumed, Flow::Wait);
                    }
                    Flow::Close => return (bytes.len(), Flow::Close),
                }
                consumed += request.bytes;
            }
            offset += consumed + scratch.trailing;
            match decoded {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    let text = format!("ERR Protocol error: {}", error.0);
                    client.reply(&Reply::Error(Error::new(text)));
                    return (bytes.len(), Flow::Close);
                }
            }
        }
        (offset, Flow::Continue)
    }

    /// Decodes the next few requests and has their commands found and their memory asked for.
    /// Answers whether there may be more; an error stands behind what was decoded.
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
        scratch.inline.clear();
        let mut partial = self.decoder.take();
        let mut offset = 0;
        // Bytes of empty requests (`\r\n`), which count for the one behind them.
        let mut skipped = 0;
        while scratch.pending.len() < PREFETCH_BATCH && offset < bytes.len() {
            let decoder = partial.as_deref_mut().unwrap_or(&mut scratch.decoder);
            let rest = &bytes[offset..];
            let decoded = decoder.decode(rest).inspect_err(|_| {
                // It may be the core's own: the next connection begins anew.
                *decoder = Decoder::default();
            })?;
            let (used, inline) = match decoded {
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
                    scratch.finish(skipped);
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
            // Spans count from the start of the request, and an empty one before it belongs to it; those
            // of inline words from the first of the turn's.
            let shift = if inline {
                scratch.inline.len()
            } else {
                skipped
            };
            let shift = shift as u32;
            scratch
                .spans
                .extend(decoder.spans().iter().map(|span| span.shifted(shift)));
            let spans = start..scratch.spans.len();
            let buffer = if inline { decoder.inline() } else { rest };
            let resolved = engine.resolve(client, Args::new(buffer, decoder.spans()));
            scratch.pending.push(DecodedRequest {
                spans,
                bytes: used + skipped,
                inline,
                resolved,
            });
            if inline {
                scratch.inline.extend_from_slice(decoder.inline());
            }
            skipped = 0;
            partial = None;
        }
        scratch.finish(skipped);
        Ok(true)
    }
}
