//! The pub/sub messages queued for one core's connections. Each message is encoded once, and stored with the ids of the
//! clients that receive it.

use crate::net::resp::encode_bulk;

/// The buffer capacity that is kept for the next event-loop iteration when the queue is cleared.
const RETAINED_BYTES: usize = 1024 * 1024;

/// A queue of encoded messages, oldest first.
#[derive(Default)]
pub struct PushQueue {
    /// The messages, concatenated in RESP2 encoding.
    bytes: Vec<u8>,
    clients: Vec<u64>,
    /// Each message's end offsets in `bytes` and `clients`.
    end_offsets: Vec<(usize, usize)>,
}

impl PushQueue {
    /// Encodes a message as a RESP array of the bulk strings `parts`, and queues it for `clients`.
    pub fn add(&mut self, parts: &[&[u8]], clients: impl IntoIterator<Item = u64>) {
        self.bytes
            .extend_from_slice(&[b'*', b'0' + parts.len() as u8]);
        self.bytes.extend_from_slice(b"\r\n");
        for part in parts {
            encode_bulk(part, &mut self.bytes);
        }
        self.finish_message(clients);
    }

    /// Adds an already encoded message.
    pub fn add_encoded(&mut self, message: &[u8], clients: impl IntoIterator<Item = u64>) {
        self.bytes.extend_from_slice(message);
        self.finish_message(clients);
    }

    fn finish_message(&mut self, clients: impl IntoIterator<Item = u64>) {
        self.clients.extend(clients);
        self.end_offsets
            .push((self.bytes.len(), self.clients.len()));
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.end_offsets.is_empty()
    }

    pub fn queued_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Calls `push` with each message and each of its clients.
    pub fn for_each(&self, mut push: impl FnMut(u64, &[u8])) {
        let (mut byte, mut client) = (0, 0);
        for (bytes_end, clients_end) in &self.end_offsets {
            let message = &self.bytes[byte..*bytes_end];
            for id in &self.clients[client..*clients_end] {
                push(*id, message);
            }
            (byte, client) = (*bytes_end, *clients_end);
        }
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_BYTES);
        self.clients.clear();
        self.clients.shrink_to(RETAINED_BYTES / size_of::<u64>());
        self.end_offsets.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_gets_its_messages_in_order() {
        let mut pushes = PushQueue::default();
        pushes.add(&[b"message", b"a", b"1"], [7, 8]);
        pushes.add_encoded(b"+line\r\n", [8]);
        pushes.add(&[b"x"], []);
        let mut got = Vec::new();
        pushes
            .for_each(|id, message| got.push((id, String::from_utf8_lossy(message).into_owned())));
        let first = "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\n1\r\n";
        let expected = [(7, first), (8, first), (8, "+line\r\n")];
        assert_eq!(got, expected.map(|(id, text)| (id, text.to_string())));
        pushes.clear();
        assert!(pushes.is_empty() && pushes.queued_bytes() == 0);
    }
}
