//! The server's part of one handshake: bytes that came go in, bytes to be sent come out.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, UnbufferedStatus};

use crate::limits::TLS_HANDSHAKE_BYTES_MAX;

use super::session::{Session, append};

/// A handshake that is not done.
pub struct Handshake {
    connection: UnbufferedServerConnection,
    incoming: Vec<u8>,
    /// To be sent, in order. Whoever sends it takes it out.
    pub outgoing: Vec<u8>,
    /// What the client has sent behind its part.
    content: Vec<u8>,
    is_done: bool,
    has_failed: bool,
    /// The client has said that it sends nothing more.
    has_left: bool,
}

impl Handshake {
    /// # Errors
    /// None of the client's making.
    pub fn new(server: Arc<ServerConfig>) -> Result<Handshake, String> {
        let connection = UnbufferedServerConnection::new(server);
        Ok(Handshake {
            connection: connection.map_err(|error| error.to_string())?,
            incoming: Vec::new(),
            outgoing: Vec::new(),
            content: Vec::new(),
            is_done: false,
            has_failed: false,
            has_left: false,
        })
    }

    /// Takes what came. Answers whether the handshake is done, once [`Handshake::outgoing`] is sent.
    ///
    /// # Errors
    /// Why it ends here. The client is told by what is in [`Handshake::outgoing`].
    pub fn take(&mut self, bytes: &[u8]) -> Result<bool, String> {
        if self.has_failed {
            return Err("the handshake has already failed".into());
        }
        self.incoming.extend_from_slice(bytes);
        let taken = self.go_on();
        if taken.is_err() {
            self.has_failed = true;
            // The alert that says why. Asked once more for anything else, the library panics.
            let status = self.connection.process_tls_records(&mut self.incoming);
            if let Ok(ConnectionState::EncodeTlsData(data)) = status.state {
                append(data, &mut self.outgoing);
            }
        } else if self.incoming.len() + self.content.len() > TLS_HANDSHAKE_BYTES_MAX {
            return Err("handshake messages are too long".into());
        }
        taken
    }

    fn go_on(&mut self) -> Result<bool, String> {
        loop {
            let UnbufferedStatus { mut discard, state } =
                self.connection.process_tls_records(&mut self.incoming);
            let mut goes_on = true;
            let mut failed = None;
            match state {
                Ok(ConnectionState::EncodeTlsData(data)) => append(data, &mut self.outgoing),
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        match record {
                            Ok(record) => {
                                discard += record.discard;
                                self.content.extend_from_slice(record.payload);
                            }
                            Err(error) => failed = Some(error.to_string()),
                        }
                    }
                }
                Ok(ConnectionState::WriteTraffic(_)) => (self.is_done, goes_on) = (true, false),
                Ok(ConnectionState::BlockedHandshake) => goes_on = false,
                Ok(ConnectionState::PeerClosed) => self.has_left = true,
                Ok(_) => failed = Some("aborted by the client".into()),
                Err(error) => failed = Some(error.to_string()),
            }
            self.incoming.drain(..discard.min(self.incoming.len()));
            match failed {
                Some(why) => return Err(why),
                None if self.has_left && self.connection.is_handshaking() => {
                    return Err("aborted by the client".into());
                }
                None if goes_on => {}
                None => return Ok(self.is_done),
            }
        }
    }

    /// The connection behind its handshake.
    ///
    /// # Panics
    /// Where it is not done.
    pub fn into_session(self) -> Session {
        assert!(self.is_done, "no core takes part in a handshake");
        Session::new(self.connection, self.incoming, self.content, self.has_left)
    }
}
