//! An established TLS connection: decrypts records in place, and encrypts replies.

use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};

use super::certificate::{UserField, user_names};

/// The maximum plaintext size of one TLS record, and the maximum number of bytes that encryption adds to it.
const RECORD_PLAINTEXT_BYTES_MAX: usize = 16 * 1024;
const RECORD_OVERHEAD_BYTES_MAX: usize = 64;

/// A connection's TLS state and buffers.
pub struct Session {
    connection: UnbufferedServerConnection,
    /// A partially received record.
    partial_record: Vec<u8>,
    /// Plaintext that arrived with the end of the handshake.
    initial_data: Vec<u8>,
    /// Encrypted TLS control messages, sent with the next reply.
    outgoing: Vec<u8>,
    peer_closed: bool,
    has_failed: bool,
    /// The ACL users that the client's certificate names.
    pub user_names: Vec<String>,
}

impl Session {
    pub(super) fn new(
        connection: UnbufferedServerConnection,
        partial_record: Vec<u8>,
        initial_data: Vec<u8>,
        peer_closed: bool,
    ) -> Session {
        Session {
            connection,
            partial_record,
            initial_data,
            outgoing: Vec::new(),
            peer_closed,
            has_failed: false,
            user_names: Vec::new(),
        }
    }

    pub(super) fn read_user_names(&mut self, field: UserField) {
        let certificate = self.connection.peer_certificates().and_then(<[_]>::first);
        self.user_names = certificate.map_or(Vec::new(), |der| user_names(der, field));
    }

    /// Takes the plaintext that arrived with the end of the handshake.
    pub fn take_initial_data(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.initial_data)
    }

    /// Whether the client has sent `close_notify`.
    pub fn peer_closed(&self) -> bool {
        self.peer_closed
    }

    /// The heap memory of the session's buffers.
    pub fn buffer_bytes(&self) -> usize {
        self.partial_record.capacity() + self.outgoing.capacity()
    }

    /// Decrypts `received` in place, and calls `on_plaintext` for each record. O(bytes).
    ///
    /// # Errors
    /// If the data is not TLS or was tampered with. The connection is unusable afterwards.
    #[inline]
    pub fn decrypt(
        &mut self,
        received: &mut [u8],
        mut on_plaintext: impl FnMut(&[u8]),
    ) -> Result<(), String> {
        if self.has_failed {
            return Err("the connection has already failed".into());
        }
        if self.partial_record.is_empty() {
            let used = self.decrypt_records(received, &mut on_plaintext)?;
            self.partial_record.extend_from_slice(&received[used..]);
            return Ok(());
        }
        let mut records = std::mem::take(&mut self.partial_record);
        records.extend_from_slice(received);
        let used = self.decrypt_records(&mut records, &mut on_plaintext)?;
        records.drain(..used);
        if !records.is_empty() {
            self.partial_record = records;
        }
        Ok(())
    }

    /// Decrypts the complete records in `records`, and returns the number of bytes consumed. An error leaves
    /// `has_failed` set, because rustls would panic on more input.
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
                // No complete record is left.
                _ => {
                    self.has_failed = false;
                    return Ok(used + discard);
                }
            }
            used += discard;
        }
    }

    /// Encrypts `plaintext` and appends it to `out`. O(bytes).
    ///
    /// # Errors
    /// If the connection has failed or is closed.
    #[inline]
    pub fn encrypt(&mut self, plaintext: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        if self.has_failed {
            return Err("the connection has already failed".into());
        }
        out.append(&mut self.outgoing);
        let records = plaintext.len() / RECORD_PLAINTEXT_BYTES_MAX + 1;
        let mut capacity = plaintext.len() + records * RECORD_OVERHEAD_BYTES_MAX;
        self.write_when_ready(out, |traffic, out| {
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

    /// Encodes the `close_notify` alert, which shows the client that the stream was not truncated.
    pub fn close_notify(&mut self) -> Vec<u8> {
        if self.has_failed {
            return Vec::new();
        }
        let mut alert = std::mem::take(&mut self.outgoing);
        let written = self.write_when_ready(&mut alert, |traffic, alert| {
            let start = alert.len();
            alert.resize(start + 2 * RECORD_OVERHEAD_BYTES_MAX, 0);
            let written = traffic.queue_close_notify(&mut alert[start..]);
            alert.truncate(start + written.unwrap_or(0));
            Ok(())
        });
        // A broken connection sends no alert.
        if written.is_err() {
            alert.clear();
        }
        alert
    }

    /// Drives rustls until it accepts application data, then calls `write`. rustls must be given the partial record,
    /// because its state may refer to it.
    fn write_when_ready(
        &mut self,
        out: &mut Vec<u8>,
        write: impl FnOnce(
            &mut WriteTraffic<'_, ServerConnectionData>,
            &mut Vec<u8>,
        ) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut write = Some(write);
        loop {
            let UnbufferedStatus { discard, state } = self
                .connection
                .process_tls_records(&mut self.partial_record);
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
            self.partial_record.drain(..discard);
            if let Some(result) = outcome {
                self.has_failed = result.is_err();
                return result;
            }
        }
    }
}

/// Appends a TLS control message to `out`.
pub(super) fn append_tls_data(
    mut data: EncodeTlsData<'_, ServerConnectionData>,
    out: &mut Vec<u8>,
) {
    let start = out.len();
    let mut capacity = RECORD_PLAINTEXT_BYTES_MAX;
    loop {
        out.resize(start + capacity, 0);
        let written = match data.encode(&mut out[start..]) {
            Err(EncodeError::InsufficientSize(size)) => {
                capacity = size.required_size;
                continue;
            }
            Err(EncodeError::AlreadyEncoded) => 0,
            Ok(written) => written,
        };
        return out.truncate(start + written);
    }
}
