//! What the bytes of a connection mean: RESP requests, one after the other.

use std::ops::Range;

use crate::client::{Client, Flow};
use crate::keyspace::AHEAD;
use crate::limits::{STRANGERS_ARGS_MAX, STRANGERS_BULK_BYTES_MAX};
use crate::node::{Engine, Resolved};
use crate::resp::{Args, Decoded, Decoder, Error, ProtocolError, Reply, Span};

/// What a core decodes requests with; one for all its connections.
#[derive(Default)]
pub struct Wire {
    /// For requests that come whole; a connection has its own for one that does not.
    decoder: Decoder,
    /// Requests decoded and not dispatched.
    ahead: Vec<Ahead>,
    /// Their arguments.
    spans: Vec<Span>,
    /// Words of the inline commands among `ahead`.
    inline: Vec<u8>,
    /// Bytes of empty requests behind the last one decoded.
    trailing: usize,
}

/// A request decoded and not dispatched.
struct Ahead {
    spans: Range<usize>,
    /// Bytes it took, those of empty requests before it included.
    bytes: usize,
    inline: bool,
    resolved: Resolved,
}

impl Wire {
    /// Notes bytes of empty requests that no other request stands behind.
    fn finish(&mut self, skipped: usize) {
        self.trailing = skipped;
    }
}

/// What is wrong with a request that is not complete: nobody keeps much for somebody who has not given a
/// password.
fn too_much(decoder: &Decoder, client: &Client, engine: &Engine) -> Option<ProtocolError> {
    let (args, bytes) = decoder.announced();
    let what = if args > STRANGERS_ARGS_MAX {
        "unauthenticated multibulk length"
    } else if bytes > STRANGERS_BULK_BYTES_MAX {
        "unauthenticated bulk length"
    } else {
        return None;
    };
    engine
        .is_stranger(client)
        .then(|| ProtocolError(what.into()))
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
    pub fn take(
        &mut self,
        bytes: &[u8],
        client: &mut Client,
        id: u64,
        engine: &mut Engine,
        wire: &mut Wire,
        output_max: usize,
    ) -> (usize, Flow) {
        let mut at = 0;
        while at < bytes.len() {
            let decoded = self.decode_ahead(&bytes[at..], client, engine, wire);
            for request in &wire.ahead {
                engine.prefetch(client, &request.resolved);
            }
            let mut taken = 0;
            for request in &wire.ahead {
                let spans = &wire.spans[request.spans.clone()];
                let buffer = if request.inline {
                    &wire.inline[..]
                } else {
                    &bytes[at + taken..]
                };
                let args = Args::new(buffer, spans);
                let flow = if client.out.len() + client.splices.bytes() > output_max
                    || engine.is_turn_over()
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
                        return (at + taken, Flow::Wait);
                    }
                    Flow::Close => return (bytes.len(), Flow::Close),
                }
                taken += request.bytes;
            }
            at += taken + wire.trailing;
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
        (at, Flow::Continue)
    }

    /// Decodes the next few requests and has their commands found and their memory asked for.
    /// Answers whether there may be more; an error stands behind what was decoded.
    #[inline]
    fn decode_ahead(
        &mut self,
        bytes: &[u8],
        client: &Client,
        engine: &Engine,
        wire: &mut Wire,
    ) -> Result<bool, ProtocolError> {
        wire.ahead.clear();
        Span::recycle(&mut wire.spans);
        wire.inline.clear();
        let mut own = self.decoder.take();
        let mut at = 0;
        // Bytes of empty requests (`\r\n`), which count for the one behind them.
        let mut skipped = 0;
        while wire.ahead.len() < AHEAD && at < bytes.len() {
            let decoder = own.as_deref_mut().unwrap_or(&mut wire.decoder);
            let rest = &bytes[at..];
            let decoded = decoder.decode(rest).inspect_err(|_| {
                // It may be the core's own: the next connection begins anew.
                *decoder = Decoder::default();
            })?;
            let (used, inline) = match decoded {
                Decoded::Request(used) => (used, false),
                Decoded::Inline(used) => (used, true),
                Decoded::Incomplete => {
                    if let Some(error) = too_much(decoder, client, engine) {
                        *decoder = Decoder::default();
                        return Err(error);
                    }
                    let state = own.take();
                    self.decoder =
                        Some(state.unwrap_or_else(|| Box::new(std::mem::take(&mut wire.decoder))));
                    wire.finish(skipped);
                    return Ok(false);
                }
            };
            at += used;
            if decoder.spans().is_empty() {
                if let Some(replica) = &client.replica {
                    replica.lives(engine.now_ms());
                }
                skipped += used;
                own = None;
                continue;
            }
            let start = wire.spans.len();
            // Spans count from the start of the request, and an empty one before it belongs to it; those
            // of inline words from the first of the turn's.
            let shift = if inline { wire.inline.len() } else { skipped };
            let shift = shift as u32;
            wire.spans
                .extend(decoder.spans().iter().map(|span| span.shifted(shift)));
            let spans = start..wire.spans.len();
            let buffer = if inline { decoder.inline() } else { rest };
            let resolved = engine.resolve(client, Args::new(buffer, decoder.spans()));
            wire.ahead.push(Ahead {
                spans,
                bytes: used + skipped,
                inline,
                resolved,
            });
            if inline {
                wire.inline.extend_from_slice(decoder.inline());
            }
            skipped = 0;
            own = None;
        }
        wire.finish(skipped);
        Ok(true)
    }
}
