//! The nodes that `quorate init` is given: their addresses, ports and folder names.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use crate::base::address::NodeAddress;
use crate::tools::cert::authority::{CA_NAME, check_host};

const PORT_DEFAULT: u16 = 6379;

/// Gives the usual HTTP port, 8379, at the default port, and distinct ones to nodes that share a machine.
const HTTP_PORT_OFFSET: u16 = 2000;

pub struct Node {
    pub address: NodeAddress,
    pub http_port: u16,
}

impl Node {
    /// The name of its folder. It has no colon, which `scp` would take for the end of a host name.
    pub fn folder(&self) -> String {
        let host = self.address.host.replace(':', "_");
        match self.address.port {
            PORT_DEFAULT => format!("node-{host}"),
            port => format!("node-{host}-{port}"),
        }
    }

    /// The value of `bind`. A machine often resolves its own name to a loopback address, so a name gives a wildcard.
    pub fn bind(&self) -> &str {
        match self.address.host.as_str() {
            "localhost" => "127.0.0.1 -::1",
            host if host.parse::<IpAddr>().is_ok() => host,
            _ => "* -::*",
        }
    }

    /// Whether both run on one machine, as far as their addresses tell.
    pub fn shares_machine_with(&self, other: &NodeAddress) -> bool {
        self.address.host == other.host || is_loopback(&self.address) && is_loopback(other)
    }
}

pub fn is_loopback(address: &NodeAddress) -> bool {
    address.host == "localhost"
        || address
            .host
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Parses addresses that stand alone or between commas, as in `cluster-peers`. The port is optional.
pub fn parse_addresses<'a>(
    lists: impl Iterator<Item = &'a str>,
) -> Result<Vec<NodeAddress>, String> {
    lists
        .flat_map(|list| list.split(','))
        .map(parse_address)
        .collect()
}

fn parse_address(text: &str) -> Result<NodeAddress, String> {
    let bare_host = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .unwrap_or(text);
    let mut address = match bare_host.parse::<Ipv6Addr>().is_ok() || !text.contains(':') {
        true => NodeAddress::new(bare_host, PORT_DEFAULT)?,
        false => text.parse()?,
    };
    let ip = address.host.parse::<IpAddr>().ok();
    address.host = ip.map_or(address.host.to_lowercase(), |ip| ip.to_string());
    if check_host(&address.host).is_err()
        || address.host.starts_with('*')
        || ip.is_some_and(|ip| ip.is_unspecified())
    {
        return Err(format!(
            "'{text}': expected the IP address or ASCII host name at which others reach a node, with an optional :PORT"
        ));
    }
    Ok(address)
}

/// Checks that the new nodes can run beside each other and beside `members`.
pub fn plan(addresses: Vec<NodeAddress>, members: &[NodeAddress]) -> Result<Vec<Node>, String> {
    let all = || members.iter().chain(&addresses);
    if let (Some(local), Some(remote)) = (
        all().find(|one| is_loopback(one)),
        all().find(|one| !is_loopback(one)),
    ) {
        return Err(format!(
            "{remote} may be another machine, which cannot reach the loopback address {local}"
        ));
    }
    if let Some(address) = addresses.iter().find(|one| members.contains(one)) {
        return Err(format!(
            "{address} cannot join itself: give --join another member"
        ));
    }
    let (mut listeners, mut folders, mut nodes) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for address in addresses {
        if address.host == CA_NAME {
            return Err(format!(
                "the CA's files have the name '{CA_NAME}': give this node's full name or IP address"
            ));
        }
        let http_port = address.port.checked_add(HTTP_PORT_OFFSET);
        let http_port = http_port.ok_or_else(|| {
            format!("{address}: the port is too high for an HTTP port {HTTP_PORT_OFFSET} above it")
        })?;
        let node = Node { address, http_port };
        if !folders.insert(node.folder()) {
            return Err(format!("{} is named twice", node.address));
        }
        // A node named `localhost` listens on both.
        let host = match node.address.host.as_str() {
            "127.0.0.1" | "::1" => "localhost",
            host => host,
        };
        for port in [node.address.port, node.address.peer_port, http_port] {
            if !listeners.insert((host.to_string(), port)) {
                return Err(format!(
                    "{} needs port {port}, which is already taken on that host",
                    node.address
                ));
            }
        }
        nodes.push(node);
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_an_address_gives_its_folder_and_bind() {
        for (text, address, folder, bind) in [
            ("10.0.0.1", "10.0.0.1:6379", "node-10.0.0.1", "10.0.0.1"),
            (
                "10.0.0.1:7000@9100",
                "10.0.0.1:7000@9100",
                "node-10.0.0.1-7000",
                "10.0.0.1",
            ),
            ("FD00:0::1", "[fd00::1]:6379", "node-fd00__1", "fd00::1"),
            ("[fd00::1]", "[fd00::1]:6379", "node-fd00__1", "fd00::1"),
            ("[::1]:7000", "[::1]:7000", "node-__1-7000", "::1"),
            (
                "DB1.example",
                "db1.example:6379",
                "node-db1.example",
                "* -::*",
            ),
            (
                "localhost:7000",
                "localhost:7000",
                "node-localhost-7000",
                "127.0.0.1 -::1",
            ),
        ] {
            let nodes = plan(vec![parse_address(text).unwrap()], &[]).unwrap();
            assert_eq!(nodes[0].address.to_string(), address);
            assert_eq!(
                (nodes[0].folder().as_str(), nodes[0].bind()),
                (folder, bind)
            );
        }
    }
}
