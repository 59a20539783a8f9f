//! A connection behind its handshake: records are opened where they lie, and what is sent is sealed.

use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};

/// Bytes of content in a record at most, and what stands around them at most.
const RECORD_BYTES: usize = 16 * 1024;
const RECORD_OVERHEAD_BYTES: usize = 64;

/// A connection's keys, and what is left of the records that came.
pub struct Session {
    connection: UnbufferedServerConnection,
    /// The begin of a record that has not come whole.
    incomplete: Vec<u8>,
    /// What came with the end of the handshake.
    initial_data: Vec<u8>,
    /// What TLS itself has to say, sealed: it goes out with what is sent next.
    outgoing: Vec<u8>,
    peer_closed: bool,
    has_failed: bool,
}

impl Session {
    pub(super) fn new(
        connection: UnbufferedServerConnection,
        incomplete: Vec<u8>,
        initial_data: Vec<u8>,
        peer_closed: bool,
    ) -> Session {
        Session {
            connection,
            incomplete,
            initial_data,
            outgoing: Vec::new(),
            peer_closed,
            has_failed: false,
        }
    }

    /// What the client sent with the end of its handshake, opened. Once.
    pub fn take_initial_data(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.initial_data)
    }

    /// Whether the client has said that it sends nothing more.
    pub fn peer_closed(&self) -> bool {
        self.peer_closed
    }

    /// Bytes of memory besides its fixed size.
    pub fn capacity(&self) -> usize {
        self.incomplete.capacity() + self.outgoing.capacity()
    }

    /// Opens what came, in place, and has `on_plaintext` look at the content of each record. O(bytes).
    ///
    /// # Errors
    /// It was no TLS, or somebody has changed it: the connection is of no use any more.
    #[inline]
    pub fn decrypt(
        &mut self,
        received: &mut [u8],
        mut on_plaintext: impl FnMut(&[u8]),
    ) -> Result<(), String> {
        if self.has_failed {
            return Err("the connection has already failed".into());
        }
        if self.incomplete.is_empty() {
            let used = self.decrypt_records(received, &mut on_plaintext)?;
            self.incomplete.extend_from_slice(&received[used..]);
            return Ok(());
        }
        let mut records = std::mem::take(&mut self.incomplete);
        records.extend_from_slice(received);
        let used = self.decrypt_records(&mut records, &mut on_plaintext)?;
        records.drain(..used);
        if !records.is_empty() {
            self.incomplete = records;
        }
        Ok(())
    }

    /// Answers how many bytes are done with. The library is shown no more of them behind an error: it would
    /// panic.
    fn decrypt_records(
        &mut self,
        records: &mut [u8],
        on_plaintext: &mut impl FnMut(&[u8]),
    ) -> Result<usize, String> {
        let mut used = 0;
        self.has_failed = true;
        loop {
            let UnbufferedStatus { mut discard, state } =
                self.connection.process_tls_records(&mut records[used..]);
            match state.map_err(|error| error.to_string())? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record.map_err(|error| error.to_string())?;
                        discard += record.discard;
                        on_plaintext(record.payload);
                    }
                }
                ConnectionState::EncodeTlsData(data) => append_tls_data(data, &mut self.outgoing),
                ConnectionState::TransmitTlsData(data) => data.done(),
                ConnectionState::PeerClosed => self.peer_closed = true,
                // Nothing more of it is complete.
                _ => {
                    self.has_failed = false;
                    return Ok(used + discard);
                }
            }
            used += discard;
        }
    }

    /// Appends `plaintext` to `out`, as the client is to get it. O(bytes).
    ///
    /// # Errors
    /// Nothing can be sent any more.
    #[inline]
    pub fn encrypt(&mut self, plaintext: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        if self.has_failed {
            return Err("the connection has already failed".into());
        }
        out.append(&mut self.outgoing);
        let records = plaintext.len() / RECORD_BYTES + 1;
        let mut capacity = plaintext.len() + records * RECORD_OVERHEAD_BYTES;
        self.write(out, |traffic, out| {
            let start = out.len();
            loop {
                out.resize(start + capacity, 0);
                match traffic.encrypt(plaintext, &mut out[start..]) {
                    Ok(written) => {
                        out.truncate(start + written);
                        return Ok(());
                    }
                    Err(EncryptError::InsufficientSize(size)) => capacity = size.required_size,
                    Err(error) => return Err(error.to_string()),
                }
            }
        })
    }

    /// The last word of a connection that ends: the client knows by it that nothing was cut off.
    pub fn close_notify(&mut self) -> Vec<u8> {
        if self.has_failed {
            return Vec::new();
        }
        let mut alert = std::mem::take(&mut self.outgoing);
        let written = self.write(&mut alert, |traffic, alert| {
            let start = alert.len();
            alert.resize(start + 2 * RECORD_OVERHEAD_BYTES, 0);
            let written = traffic.queue_close_notify(&mut alert[start..]);
            alert.truncate(start + written.unwrap_or(0));
            Ok(())
        });
        // One that is broken has none.
        if written.is_err() {
            alert.clear();
        }
        alert
    }

    /// Has `write` write once that may be done. The library wants to see what is incomplete: it may count on a
    /// part of it.
    fn write(
        &mut self,
        out: &mut Vec<u8>,
        write: impl FnOnce(
            &mut WriteTraffic<'_, ServerConnectionData>,
            &mut Vec<u8>,
        ) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut write = Some(write);
        loop {
            let UnbufferedStatus { discard, state } =
                self.connection.process_tls_records(&mut self.incomplete);
            let outcome = match state {
                Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                    write.take().map(|write| write(&mut traffic, out))
                }
                Ok(ConnectionState::EncodeTlsData(data)) => {
                    append_tls_data(data, out);
                    None
                }
                Ok(ConnectionState::TransmitTlsData(data)) => {
                    data.done();
                    None
                }
                Ok(ConnectionState::PeerClosed) => {
                    self.peer_closed = true;
                    None
                }
                Ok(_) => Some(Err("the connection is closed".into())),
                Err(error) => Some(Err(error.to_string())),
            };
            self.incomplete.drain(..discard);
            if let Some(result) = outcome {
                self.has_failed = result.is_err();
                return result;
            }
        }
    }
}

/// Appends what TLS itself has to say.
pub(super) fn append_tls_data(
    mut data: EncodeTlsData<'_, ServerConnectionData>,
    out: &mut Vec<u8>,
) {
    let start = out.len();
    let mut capacity = RECORD_BYTES;
    loop {
        out.resize(start + capacity, 0);
        let written = match data.encode(&mut out[start..]) {
            Err(EncodeError::InsufficientSize(size)) => {
                capacity = size.required_size;
                continue;
            }
            // Said already.
            Err(EncodeError::AlreadyEncoded) => 0,
            Ok(written) => written,
        };
        return out.truncate(start + written);
    }
}
