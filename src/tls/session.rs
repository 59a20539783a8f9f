//! A connection behind its handshake: records are opened where they lie, and what is sent is sealed.

use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};

/// Bytes of content in a record at most, and what stands around them at most.
const RECORD_BYTES: usize = 16 * 1024;
const AROUND_BYTES: usize = 64;

/// A connection's keys, and what is left of the records that came.
pub struct Session {
    connection: UnbufferedServerConnection,
    /// The begin of a record that has not come whole.
    incomplete: Vec<u8>,
    /// What came with the end of the handshake.
    early: Vec<u8>,
    /// What TLS itself has to say, sealed: it goes out with what is sent next.
    outgoing: Vec<u8>,
    has_left: bool,
    has_failed: bool,
}

impl Session {
    pub(super) fn new(
        connection: UnbufferedServerConnection,
        incomplete: Vec<u8>,
        early: Vec<u8>,
        has_left: bool,
    ) -> Session {
        Session {
            connection,
            incomplete,
            early,
            outgoing: Vec::new(),
            has_left,
            has_failed: false,
        }
    }

    /// What the client sent with the end of its handshake, opened. Once.
    pub fn take_early(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.early)
    }

    /// Whether the client has said that it sends nothing more.
    pub fn has_left(&self) -> bool {
        self.has_left
    }

    /// Bytes of memory besides its fixed size.
    pub fn capacity(&self) -> usize {
        self.incomplete.capacity() + self.outgoing.capacity()
    }

    /// Opens what came, in place, and has `take` look at the content of each record. O(bytes).
    ///
    /// # Errors
    /// It was no TLS, or somebody has changed it: the connection is of no use any more.
    #[inline]
    pub fn open(&mut self, came: &mut [u8], mut take: impl FnMut(&[u8])) -> Result<(), String> {
        if self.has_failed {
            return Err("the connection has already failed".into());
        }
        if self.incomplete.is_empty() {
            let used = self.open_records(came, &mut take)?;
            self.incomplete.extend_from_slice(&came[used..]);
            return Ok(());
        }
        let mut records = std::mem::take(&mut self.incomplete);
        records.extend_from_slice(came);
        let used = self.open_records(&mut records, &mut take)?;
        records.drain(..used);
        if !records.is_empty() {
            self.incomplete = records;
        }
        Ok(())
    }

    /// Answers how many bytes are done with. The library is shown no more of them behind an error: it would
    /// panic.
    fn open_records(
        &mut self,
        records: &mut [u8],
        take: &mut impl FnMut(&[u8]),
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
                        take(record.payload);
                    }
                }
                ConnectionState::EncodeTlsData(data) => append(data, &mut self.outgoing),
                ConnectionState::TransmitTlsData(data) => data.done(),
                ConnectionState::PeerClosed => self.has_left = true,
                // Nothing more of it is complete.
                _ => {
                    self.has_failed = false;
                    return Ok(used + discard);
                }
            }
            used += discard;
        }
    }

    /// Appends `content` to `sealed`, as the client is to get it. O(bytes).
    ///
    /// # Errors
    /// Nothing can be sent any more.
    #[inline]
    pub fn seal(&mut self, content: &[u8], sealed: &mut Vec<u8>) -> Result<(), String> {
        if self.has_failed {
            return Err("the connection has already failed".into());
        }
        sealed.append(&mut self.outgoing);
        let records = content.len() / RECORD_BYTES + 1;
        let mut room = content.len() + records * AROUND_BYTES;
        self.write(sealed, |traffic, sealed| {
            let begin = sealed.len();
            loop {
                sealed.resize(begin + room, 0);
                match traffic.encrypt(content, &mut sealed[begin..]) {
                    Ok(written) => {
                        sealed.truncate(begin + written);
                        return Ok(());
                    }
                    Err(EncryptError::InsufficientSize(size)) => room = size.required_size,
                    Err(error) => return Err(error.to_string()),
                }
            }
        })
    }

    /// The last word of a connection that ends: the client knows by it that nothing was cut off.
    pub fn farewell(&mut self) -> Vec<u8> {
        if self.has_failed {
            return Vec::new();
        }
        let mut word = std::mem::take(&mut self.outgoing);
        let written = self.write(&mut word, |traffic, word| {
            let begin = word.len();
            word.resize(begin + 2 * AROUND_BYTES, 0);
            let written = traffic.queue_close_notify(&mut word[begin..]);
            word.truncate(begin + written.unwrap_or(0));
            Ok(())
        });
        // One that is broken has none.
        if written.is_err() {
            word.clear();
        }
        word
    }

    /// Has `write` write once that may be done. The library wants to see what is incomplete: it may count on a
    /// part of it.
    fn write(
        &mut self,
        sealed: &mut Vec<u8>,
        write: impl FnOnce(
            &mut WriteTraffic<'_, ServerConnectionData>,
            &mut Vec<u8>,
        ) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut write = Some(write);
        loop {
            let UnbufferedStatus { discard, state } =
                self.connection.process_tls_records(&mut self.incomplete);
            let ended = match state {
                Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                    write.take().map(|write| write(&mut traffic, sealed))
                }
                Ok(ConnectionState::EncodeTlsData(data)) => {
                    append(data, sealed);
                    None
                }
                Ok(ConnectionState::TransmitTlsData(data)) => {
                    data.done();
                    None
                }
                Ok(ConnectionState::PeerClosed) => {
                    self.has_left = true;
                    None
                }
                Ok(_) => Some(Err("the connection is closed".into())),
                Err(error) => Some(Err(error.to_string())),
            };
            self.incomplete.drain(..discard);
            if let Some(result) = ended {
                self.has_failed = result.is_err();
                return result;
            }
        }
    }
}

/// Appends what TLS itself has to say.
pub(super) fn append(mut data: EncodeTlsData<'_, ServerConnectionData>, out: &mut Vec<u8>) {
    let begin = out.len();
    let mut room = RECORD_BYTES;
    loop {
        out.resize(begin + room, 0);
        let written = match data.encode(&mut out[begin..]) {
            Err(EncodeError::InsufficientSize(size)) => {
                room = size.required_size;
                continue;
            }
            // Said already.
            Err(EncodeError::AlreadyEncoded) => 0,
            Ok(written) => written,
        };
        return out.truncate(begin + written);
    }
}
