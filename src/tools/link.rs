//! A tool's connection to one server. Its error messages include the server's address.

use std::time::Duration;

use crate::base::slot::SLOTS;
use crate::command::session::TOOL_CLIENT_NAME;
use crate::net::resp_client::{Endpoint, Info, Reply, RespClient};

/// A slot range and its master: the first slot, the last slot, and the master's host and port.
pub type SlotOwner = (usize, usize, String, u16);

pub struct Link {
    pub endpoint: Endpoint,
    pub client: RespClient,
}

impl Link {
    pub fn connect(endpoint: Endpoint, timeout: Duration) -> Result<Link, String> {
        let client = endpoint.connect(timeout)?;
        let mut link = Link { endpoint, client };
        // Set the client name with `HELLO`, which unlike `CLIENT SETNAME` needs no ACL permission. Ignore an error
        // reply: only a quorate server uses the name, to recognize its tools.
        link.call(&["HELLO", "2", "SETNAME", TOOL_CLIENT_NAME])?;
        Ok(link)
    }

    /// Sends a command. An error reply is returned as `Ok`; `Err` means that the connection failed.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<Reply, String> {
        let reply = self.client.call(args);
        reply.map_err(|error| format!("{}: {error}", self.endpoint))
    }

    /// Sends a command and returns the text of its reply. An error reply is an `Err`.
    pub fn call_text(&mut self, args: &[&str]) -> Result<String, String> {
        let reply = self.call(args)?.into_result();
        let reply = reply.map_err(|error| format!("{}: {}: {error}", self.endpoint, args[0]))?;
        Ok(reply.text())
    }

    /// Whether the server is a Redis Cluster node. `from_info` is the answer according to `INFO`, or `None` if the user
    /// may not run `INFO`. The fallback is `HELLO` (Redis 6 and later), which every user may send.
    pub fn is_cluster_node(&mut self, from_info: Option<bool>) -> Result<bool, String> {
        if let Some(is_cluster) = from_info {
            return Ok(is_cluster);
        }
        let hello = self.call(&["HELLO", "2"])?;
        Ok(hello.field("mode").map(Reply::bytes) == Some(b"cluster"))
    }

    /// Fetches a section of `INFO`. An error reply is an `Err`.
    pub fn info(&mut self, section: &str) -> Result<Info, String> {
        self.call_text(&["INFO", section]).map(Info)
    }

    /// Fetches the slot ranges with `CLUSTER SLOTS`, sorted by slot. A master without a known address gets the host of
    /// `seed`.
    pub fn slot_ranges(&mut self, seed: &Endpoint) -> Result<Vec<SlotOwner>, String> {
        let slots = self.call(&["CLUSTER", "SLOTS"])?.into_result();
        let slots =
            slots.map_err(|reason| format!("{}: CLUSTER SLOTS failed: {reason}", self.endpoint))?;
        let ranges = slots
            .items()
            .iter()
            .map(|range| parse_slot_range(range, seed));
        let ranges: Option<Vec<SlotOwner>> = ranges.collect();
        let mut ranges =
            ranges.ok_or_else(|| format!("{}: invalid reply to CLUSTER SLOTS", self.endpoint))?;
        ranges.sort();
        Ok(ranges)
    }
}

fn parse_slot_range(range: &Reply, seed: &Endpoint) -> Option<SlotOwner> {
    let [start, end, master, ..] = range.items() else {
        return None;
    };
    let [host, port, rest @ ..] = master.items() else {
        return None;
    };
    let slot = |slot: &Reply| {
        usize::try_from(slot.as_int()?)
            .ok()
            .filter(|slot| *slot < SLOTS)
    };
    let (start, end) = (slot(start)?, slot(end)?);
    // With TLS, prefer the hostname: the certificate names the host, not its IP address.
    let name = rest.get(1).and_then(|more| more.field("hostname"));
    let host = name.filter(|_| seed.tls.is_some()).unwrap_or(host).text();
    let host = match &host[..] {
        // The node does not know its own address.
        "" | "?" => seed.host.clone(),
        _ => host,
    };
    (start <= end).then_some((start, end, host, u16::try_from(port.as_int()?).ok()?))
}

/// The addresses of the masters in `CLUSTER NODES` that own slots, except the queried node and its master.
pub fn other_masters(nodes: &str) -> Vec<&str> {
    let nodes: Vec<Vec<&str>> = nodes
        .lines()
        .map(|line| line.split(' ').collect())
        .collect();
    let myself = nodes.iter().find_map(|node| match node[..] {
        [id, _, flags, master, ..] if flags.contains("myself") => Some([id, master]),
        _ => None,
    });
    let others = nodes.iter().filter_map(|node| match node[..] {
        [id, address, _, _, _, _, _, _, _slots, ..]
            if myself.is_none_or(|myself| !myself.contains(&id)) =>
        {
            address.split('@').next()
        }
        _ => None,
    });
    others.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_masters_excludes_the_own_shard_and_masters_without_slots() {
        let nodes = "a h:1@2 master - 0 0 1 connected 0-99\n\
                     b h:3@4,name master,fail - 0 0 2 disconnected 100-199 300\n\
                     c h:5@6 slave a 0 0 1 connected\n\
                     d h:7@8 master - 0 0 0 connected\n";
        for myself in ["h:1@2 ", "h:5@6 "] {
            let nodes = nodes.replace(myself, &format!("{myself}myself,"));
            assert_eq!(other_masters(&nodes), ["h:3"]);
        }
    }
}
