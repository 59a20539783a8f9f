//! A connection's state for forwarding commands to other Raft groups, when the hash slots are divided among several
//! groups.

#[derive(Debug, Default)]
pub struct ForwardingState {
    /// Bytes forwarded since the client last had no command in flight.
    pub bytes: usize,
    /// For `WAIT`: the id of each other group that the client has written to, with an index in that group's log at or
    /// after the client's last write.
    pub write_positions: Vec<(u16, u64)>,
}

impl ForwardingState {
    pub fn record_write(&mut self, group: u16, index: u64) {
        match self
            .write_positions
            .iter_mut()
            .find(|(known, _)| *known == group)
        {
            Some((_, last)) => *last = index.max(*last),
            None => self.write_positions.push((group, index)),
        }
    }
}
