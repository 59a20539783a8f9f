//! The server side of one handshake, without I/O: consumes received bytes and produces bytes to send.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, UnbufferedStatus};

use crate::base::limits::TLS_HANDSHAKE_BYTES_MAX;

use super::session::{Session, append_tls_data};

/// A handshake in progress.
pub struct Handshake {
    connection: UnbufferedServerConnection,
    incoming: Vec<u8>,
    /// Bytes to send, in order. The caller removes those that it has sent.
    pub outgoing: Vec<u8>,
    /// Application data that the client sent after its handshake messages.
    plaintext: Vec<u8>,
    is_done: bool,
    has_failed: bool,
    /// The client has sent `close_notify`.
    peer_closed: bool,
}

impl Handshake {
    /// # Errors
    /// If rustls rejects the configuration; never because of the client.
    pub fn new(tls_config: Arc<ServerConfig>) -> Result<Handshake, String> {
        let connection = UnbufferedServerConnection::new(tls_config);
        Ok(Handshake {
            connection: connection.map_err(|error| error.to_string())?,
            incoming: Vec::new(),
            outgoing: Vec::new(),
            plaintext: Vec::new(),
            is_done: false,
            has_failed: false,
            peer_closed: false,
        })
    }

    /// Processes received bytes. Returns true once the handshake is complete, except that the caller must still send
    /// [`Handshake::outgoing`].
    ///
    /// # Errors
    /// If the handshake fails. [`Handshake::outgoing`] then holds any alert for the client.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<bool, String> {
        if self.has_failed {
            return Err("the handshake has already failed".into());
        }
        self.incoming.extend_from_slice(bytes);
        let result = self.advance();
        if result.is_err() {
            self.has_failed = true;
            // Fetch only the alert: rustls panics if it is polled further after an error.
            let status = self.connection.process_tls_records(&mut self.incoming);
            if let Ok(ConnectionState::EncodeTlsData(data)) = status.state {
                append_tls_data(data, &mut self.outgoing);
            }
        } else if self.incoming.len() + self.plaintext.len() > TLS_HANDSHAKE_BYTES_MAX {
            return Err("handshake messages are too long".into());
        }
        result
    }

    fn advance(&mut self) -> Result<bool, String> {
        loop {
            let UnbufferedStatus { mut discard, state } =
                self.connection.process_tls_records(&mut self.incoming);
            let mut has_more = true;
            let mut failed = None;
            match state {
                Ok(ConnectionState::EncodeTlsData(data)) => {
                    append_tls_data(data, &mut self.outgoing)
                }
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        match record {
                            Ok(record) => {
                                discard += record.discard;
                                self.plaintext.extend_from_slice(record.payload);
                            }
                            Err(error) => failed = Some(error.to_string()),
                        }
                    }
                }
                Ok(ConnectionState::WriteTraffic(_)) => (self.is_done, has_more) = (true, false),
                Ok(ConnectionState::BlockedHandshake) => has_more = false,
                Ok(ConnectionState::PeerClosed) => self.peer_closed = true,
                Ok(_) => failed = Some("aborted by the client".into()),
                Err(error) => failed = Some(error.to_string()),
            }
            self.incoming.drain(..discard.min(self.incoming.len()));
            match failed {
                Some(reason) => return Err(reason),
                None if self.peer_closed && self.connection.is_handshaking() => {
                    return Err("aborted by the client".into());
                }
                None if has_more => {}
                None => return Ok(self.is_done),
            }
        }
    }

    /// Converts the completed handshake into a session.
    ///
    /// # Panics
    /// If the handshake is not complete.
    pub fn into_session(self) -> Session {
        assert!(self.is_done, "the handshake must be complete");
        Session::new(
            self.connection,
            self.incoming,
            self.plaintext,
            self.peer_closed,
        )
    }
}
