//! Tells any core which client sent a command, for the command logs and `ACL LOG`.
//!
//! A command carries only its [`Caller`], and may run on another core or node than its client's. So each core publishes
//! the address and name (the *label*) of a client at its first request, and again after a change. A call to another
//! node ends with a *client table*, which that node publishes while the call runs.
//!
//! A client table has one row for each run of consecutive commands from one client:
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | the number of commands, little-endian |
//! | 1, .. | the length of the address, and the address; empty if the client is unknown |
//! | 1, .. | the length of the name, and the name |

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::BufMut;

use crate::base::limits::{CLIENT_INDEX_BITS, ENDED_CALL_LABELS_MAX};
use crate::base::payload::Payload;
use crate::base::sync::Mutex;
use crate::client::CALL_ID_BIT;
use crate::command::session::{Session, UNKNOWN_ADDRESS};
use crate::shard::Caller;

/// A client's address, as `host:port`, and its name.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientLabel {
    pub address: String,
    pub name: Vec<u8>,
}

impl Default for ClientLabel {
    fn default() -> ClientLabel {
        ClientLabel {
            address: UNKNOWN_ADDRESS.into(),
            name: Vec::new(),
        }
    }
}

impl ClientLabel {
    fn decode(mut label: &[u8]) -> Option<ClientLabel> {
        let address = take_text(&mut label).filter(|address| !address.is_empty())?;
        Some(ClientLabel {
            address: String::from_utf8_lossy(address).into(),
            name: take_text(&mut label)?.to_vec(),
        })
    }
}

/// The labels of a node's clients, and of the other nodes' clients whose commands it runs. Clones share them.
#[derive(Clone, Default)]
pub struct ClientLabels {
    cores: Arc<[Mutex<CoreLabels>]>,
    calls: Arc<Mutex<CallTables>>,
}

/// The id and encoded label of the last client at each index, so a label outlives its connection. Sockets and
/// in-process calls have their own indexes.
#[derive(Default)]
struct CoreLabels([Vec<(u64, Vec<u8>)>; 2]);

#[derive(Default)]
struct CallTables {
    /// By the client id that the call's commands have on this node.
    tables: BTreeMap<u64, Box<[u8]>>,
    /// The ids of the last calls that have ended, oldest first.
    ended: VecDeque<u64>,
}

/// Where [`CoreLabels`] has the client with this id.
fn position_of(client: u64) -> (usize, usize) {
    let index = client & ((1 << CLIENT_INDEX_BITS) - 1);
    (usize::from(client & CALL_ID_BIT != 0), index as usize)
}

/// Appends at most 255 bytes of `text`, after their length. The end is retained, because an address has its port there.
fn put_text(text: &[u8], out: &mut Vec<u8>) {
    let text = &text[text.len().saturating_sub(u8::MAX.into())..];
    out.put_u8(text.len() as u8);
    out.put_slice(text);
}

fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.read_u8()?;
    bytes.split_off(..usize::from(length))
}

/// The encoded label of command `seq` in a client table. `None` if the table ends before it.
fn find_in_table(mut table: &[u8], mut seq: u32) -> Option<&[u8]> {
    loop {
        let (count, label) = (table.read_u32()?, table);
        take_text(&mut table).and(take_text(&mut table))?;
        match seq.checked_sub(count) {
            Some(rest) => seq = rest,
            None => return Some(&label[..label.len() - table.len()]),
        }
    }
}

impl ClientLabels {
    pub fn new(cores: usize) -> ClientLabels {
        ClientLabels {
            cores: (0..cores).map(|_| Mutex::default()).collect(),
            calls: Arc::default(),
        }
    }

    /// Publishes the label of the client with id `client` on `core`.
    #[cold]
    pub fn publish(&self, core: usize, client: u64, session: &mut Session) {
        let ((kind, index), mut labels) = (position_of(client), self.cores[core].lock());
        let labels = &mut labels.0[kind];
        if labels.len() <= index {
            labels.resize(index + 1, (0, Vec::new()));
        }
        let (id, label) = &mut labels[index];
        *id = client;
        label.clear();
        put_text(session.peer_address().as_bytes(), label);
        put_text(&session.name, label);
        session.is_label_published = true;
    }

    /// Publishes the client table of a call whose commands have the client id `client`.
    pub(super) fn start_call(&self, client: u64, table: Box<[u8]>) {
        self.calls.lock().tables.insert(client, table);
    }

    /// Drops a call's table, but only after further calls have ended: a shard logs a command after it has replied.
    pub(super) fn end_call(&self, client: u64) {
        let mut calls = self.calls.lock();
        calls.ended.push_back(client);
        if calls.ended.len() > ENDED_CALL_LABELS_MAX
            && let Some(oldest) = calls.ended.pop_front()
        {
            calls.tables.remove(&oldest);
        }
    }

    /// The label of the client that sent a command. That of an internal command has [`UNKNOWN_ADDRESS`].
    pub fn label_of(&self, caller: &Caller) -> ClientLabel {
        let label = self.with_encoded_label(caller, ClientLabel::decode);
        label.flatten().unwrap_or_default()
    }

    /// Appends a row of a client table, for `count` commands of `caller`.
    pub(super) fn encode_row(&self, caller: &Caller, count: u32, out: &mut Vec<u8>) {
        out.put_u32_le(count);
        self.with_encoded_label(caller, |label| out.put_slice(label))
            .unwrap_or_else(|| out.put_slice(&[0, 0]));
    }

    fn with_encoded_label<T>(&self, caller: &Caller, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        if caller.is_proxied() {
            let calls = self.calls.lock();
            return find_in_table(calls.tables.get(&caller.client)?, caller.seq).map(read);
        }
        let (kind, index) = position_of(caller.client);
        let labels = self.cores.get(caller.origin())?.lock();
        let (id, label) = labels.0[kind].get(index)?;
        (*id == caller.client && !label.is_empty()).then(|| read(label))
    }
}

#[cfg(test)]
mod tests {
    use super::super::submission::internal_caller;
    use super::*;
    use crate::shard::PROXIED_CLIENT_BIT;

    fn caller(client: u64, seq: u32) -> Caller {
        Caller {
            client,
            seq,
            ..internal_caller(0)
        }
    }

    fn publish(labels: &ClientLabels, client: u64, address: &str, name: &[u8]) {
        let mut session = Session {
            address: address.into(),
            name: name.into(),
            ..Session::default()
        };
        labels.publish(0, client, &mut session);
    }

    #[test]
    fn a_label_is_not_attributed_to_another_client_with_the_same_index() {
        let labels = ClientLabels::new(1);
        let (socket, call, successor) = (3, CALL_ID_BIT | 3, 1 << CLIENT_INDEX_BITS | 3);
        let address = |client| labels.label_of(&caller(client, 0)).address;
        publish(&labels, socket, "a:1", b"");
        publish(&labels, call, "", b"");
        assert_eq!([socket, call].map(address), ["a:1", "embedded:0"]);
        publish(&labels, successor, "b:2", b"");
        assert_eq!([socket, successor, 0].map(address), ["?:0", "b:2", "?:0"]);
    }

    #[test]
    fn a_client_table_names_each_command_until_later_calls_have_ended() {
        let (sender, receiver, mut table) = (ClientLabels::new(1), ClientLabels::new(1), vec![]);
        publish(&sender, 1, "a:1", &[b'n'; 300]);
        publish(&sender, 2, "b:2", b"");
        for (client, count) in [(1, 2), (9, 1), (2, 1)] {
            sender.encode_row(&caller(client, 0), count, &mut table);
        }
        assert!((0..table.len()).all(|cut| find_in_table(&table[..cut], 3).is_none()));
        receiver.start_call(PROXIED_CLIENT_BIT, table.into());
        let label = |seq| receiver.label_of(&caller(PROXIED_CLIENT_BIT, seq));
        for call in 0..ENDED_CALL_LABELS_MAX as u64 {
            receiver.end_call(PROXIED_CLIENT_BIT | call);
        }
        let addresses = [0, 1, 2, 3, 4].map(|seq| label(seq).address);
        assert_eq!(addresses, ["a:1", "a:1", "?:0", "b:2", "?:0"]);
        assert_eq!(label(1).name, [b'n'; 255]);
        receiver.end_call(u64::MAX);
        assert_eq!(label(0), ClientLabel::default());
    }
}
