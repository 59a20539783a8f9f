//! Follows the requests that some clients have in flight at one moment, for a command that must wait for them.

use super::{Client, Clients};

/// The ids of clients, each with the sequence number of its first later reply.
#[derive(Debug, Default)]
pub struct BusyClients(Vec<(u64, u32)>);

impl BusyClients {
    /// Adds the requests that client `id` has in flight now.
    pub fn add(&mut self, id: u64, client: &Client) {
        let seq = client.next_reply_seq();
        self.0.extend(is_busy(client, seq).then_some((id, seq)));
    }

    /// Forgets the clients whose requests have run. Returns whether any remain.
    pub fn poll(&mut self, clients: &mut impl Clients) -> bool {
        (self.0).retain(|(id, seq)| clients.client(*id).is_some_and(|one| is_busy(one, *seq)));
        !self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, u32)> {
        self.0.iter().copied()
    }
}

/// Whether a request from before the reply `seq` may still read or write. A blocked client is admitted again before it
/// is served. A provisional script that runs again may get `seq` itself.
fn is_busy(client: &Client, seq: u32) -> bool {
    let (in_flight, blocked) = (client.in_flight(), client.blocking.wait().is_some());
    let has_passed = in_flight.oldest_seq.wrapping_sub(seq).cast_signed() > 1;
    !has_passed
        && (in_flight.ordered > u32::from(blocked)
            || client.script.is_pending()
            || client.direct_reads.is_any_in_flight())
}
