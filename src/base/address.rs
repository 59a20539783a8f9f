//! A node's address for clients and for peers.

use std::fmt;
use std::str::FromStr;

/// The default offset of the peer port from the client port, as in Redis Cluster.
pub const PEER_PORT_OFFSET: u16 = 10_000;

/// The scheme of `text`, if that is a URL.
pub fn url_scheme(text: &str) -> Option<&str> {
    let (scheme, _) = text.split_once("://")?;
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
    (scheme.starts_with(char::is_alphabetic) && scheme.bytes().all(is_valid)).then_some(scheme)
}

/// A node's address, written `host:port` or `host:port@peerport`; an IPv6 host in brackets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeAddress {
    /// A host name or IP address, without brackets.
    pub host: String,
    /// The port for clients.
    pub port: u16,
    /// The port for other nodes.
    pub peer_port: u16,
}

impl NodeAddress {
    /// An address with client port `port` and the default peer port.
    ///
    /// # Errors
    /// The default peer port would exceed 65535.
    pub fn new(host: impl Into<String>, port: u16) -> Result<Self, String> {
        let peer_port = port.checked_add(PEER_PORT_OFFSET).ok_or_else(|| {
            format!("port {port} is too high for the default peer port (port + {PEER_PORT_OFFSET}): specify one \
                 as host:port@peerport")
        })?;
        Ok(NodeAddress {
            host: host.into(),
            port,
            peer_port,
        })
    }

    /// Returns the `host:port` that clients connect to.
    pub fn client(&self) -> String {
        format!("{}:{}", BracketedHost(&self.host), self.port)
    }

    /// Returns the `host:port` that other nodes connect to.
    pub fn peer(&self) -> String {
        format!("{}:{}", BracketedHost(&self.host), self.peer_port)
    }
}

/// Formats a host, in brackets if it is an IPv6 address.
struct BracketedHost<'h>(&'h str);

impl fmt::Display for BracketedHost<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.contains(':') {
            write!(f, "[{}]", self.0)
        } else {
            f.write_str(self.0)
        }
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", BracketedHost(&self.host), self.port)?;
        if self.port.checked_add(PEER_PORT_OFFSET) != Some(self.peer_port) {
            write!(f, "@{}", self.peer_port)?;
        }
        Ok(())
    }
}

impl FromStr for NodeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid =
            || format!("invalid node address '{text}': expected host:port or host:port@peerport");
        let (client, peer_port) = match text.split_once('@') {
            Some((client, peer)) => (client, Some(peer.parse().map_err(|_| invalid())?)),
            None => (text, None),
        };
        let (host, port) = client.rsplit_once(':').ok_or_else(invalid)?;
        let port = port.parse().map_err(|_| invalid())?;
        let host = match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']').ok_or_else(invalid)?,
            None if host.contains(':') => return Err(invalid()),
            None => host,
        };
        if host.is_empty() || port == 0 || peer_port == Some(0) {
            return Err(invalid());
        }
        let host = host.to_string();
        match peer_port {
            Some(peer_port) => Ok(NodeAddress {
                host,
                port,
                peer_port,
            }),
            None => NodeAddress::new(host, port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip() {
        for text in [
            "127.0.0.1:6379",
            "node-1.example:7000",
            "node-1:7000@9000",
            "[::1]:6379",
            "[fe80::1]:6379@7379",
        ] {
            let address: NodeAddress = text.parse().unwrap();
            assert_eq!(address.to_string(), text);
        }
        let address: NodeAddress = "[::1]:6379".parse().unwrap();
        assert_eq!(address.peer(), "[::1]:16379");
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for text in [
            "",
            ":1",
            "a",
            "a:",
            "a:0",
            "a:1@0",
            "a:x",
            "a:1@x",
            "::1:6379",
            "[::1:6379",
            "a:60000",
        ] {
            assert!(text.parse::<NodeAddress>().is_err(), "{text}");
        }
    }
}
