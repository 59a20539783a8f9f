//! The discovery source `dns:NAME[@SERVER]`. It returns the IP addresses of `NAME`, or, if `NAME` starts with `_`, the
//! addresses and ports of its SRV targets (RFC 2782).
//!
//! Without `@SERVER`, addresses come from the system's resolver, which also reads `/etc/hosts`. That resolver has no
//! API for SRV records, so this module queries them itself, with the servers and search list of `/etc/resolv.conf`.
//!
//! Invariants
//! - An SRV target that resolves slowly or not at all does not prevent the other targets from being returned.
//! - If the query for one address family fails, the other family's addresses are still returned.
//!
//! SRV priorities and weights are ignored, because discovery needs all nodes.

mod query;
mod resolver;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::thread;

use crate::rt;

use super::Discover;
use query::{A, AAAA, Record, SRV};
use resolver::{DNS_PORT, Resolver};

/// The number of SRV targets that are resolved concurrently, each on its own thread. It is enough to resolve all
/// members of the largest cluster at once.
const PARALLEL_LOOKUPS: usize = 32;

pub struct DnsSource {
    name: String,
    server: Option<SocketAddr>,
    /// The SRV targets that had no address at the last poll. They are logged only when this list changes.
    unresolved_targets: Vec<String>,
}

impl DnsSource {
    /// # Errors
    /// The name or the server's address is invalid.
    pub fn new(text: &str) -> Result<DnsSource, String> {
        let (name, server) = match text.split_once('@') {
            Some((name, server)) => (name, Some(server)),
            None => (text, None),
        };
        let server = server.map(|text| {
            let host = text.trim_matches(['[', ']']).parse::<IpAddr>();
            let address = text.parse().or(host.map(|host| (host, DNS_PORT).into()));
            address
                .map_err(|_| "invalid name server: expected an IP address, with an optional port")
        });
        let server = server.transpose()?;
        query::encode_query(name, A)?;
        Ok(DnsSource {
            name: name.to_string(),
            server,
            unresolved_targets: Vec::new(),
        })
    }

    fn resolve_addresses(&mut self, mut resolver: Resolver) -> Result<Vec<String>, String> {
        if let Some(server) = self.server {
            // An explicit server may not know this machine's search domains, so try the name as written first.
            (resolver.servers, resolver.ndots) = (vec![server], 0);
        }
        if !self.name.starts_with('_') {
            let addresses = self.resolve_host(&resolver, &self.name)?;
            return Ok(addresses.iter().map(ToString::to_string).collect());
        }
        let records = resolver.search(&self.name, &[SRV])?.into_iter();
        let targets = records.filter_map(|record| match record {
            // The target "." means that the service is not available.
            Record::Service { host, port } if !host.is_empty() && port != 0 => Some((host, port)),
            _ => None,
        });
        let mut targets = Vec::from_iter(targets);
        targets.sort();
        let (mut found, mut unresolved, mut failure) = (Vec::new(), Vec::new(), None);
        for chunk in targets.chunks(PARALLEL_LOOKUPS) {
            for ((host, port), result) in
                chunk.iter().zip(self.resolve_srv_targets(&resolver, chunk))
            {
                let addresses = result.unwrap_or_else(|reason| {
                    failure.get_or_insert(reason);
                    Vec::new()
                });
                if addresses.is_empty() {
                    unresolved.push(host.clone());
                }
                let with_port = |address| SocketAddr::new(address, *port).to_string();
                found.extend(addresses.into_iter().map(with_port));
            }
        }
        if unresolved != self.unresolved_targets && !unresolved.is_empty() {
            let (name, hosts) = (&self.name, unresolved.join(", "));
            tracing::warn!(
                "discovery: dns:{name}: skipping SRV targets without an address: {hosts}"
            );
        }
        self.unresolved_targets = unresolved;
        match failure {
            Some(reason) if found.is_empty() => Err(reason),
            _ => Ok(found),
        }
    }

    fn resolve_srv_targets(
        &self,
        resolver: &Resolver,
        targets: &[(String, u16)],
    ) -> Vec<Result<Vec<IpAddr>, String>> {
        thread::scope(|scope| {
            let lookups = targets.iter().map(|(host, _)| {
                rt::spawn_scoped_thread(scope, "discovery", || self.resolve_host(resolver, host))
            });
            let results = Vec::from_iter(lookups).into_iter().map(|lookup| {
                let lookup = lookup.map_err(|error| format!("cannot spawn a thread: {error}"))?;
                lookup.join().map_err(|_| "DNS lookup aborted")?
            });
            results.collect()
        })
    }

    fn resolve_host(&self, resolver: &Resolver, name: &str) -> Result<Vec<IpAddr>, String> {
        if self.server.is_none() {
            let found = (name, 0).to_socket_addrs();
            let found = found.map_err(|error| error.to_string())?;
            return Ok(found.map(|address| address.ip()).collect());
        }
        let records = resolver.search(name, &[A, AAAA])?.into_iter();
        let addresses = records.filter_map(|record| match record {
            Record::Address(address) => Some(address),
            Record::Service { .. } => None,
        });
        Ok(addresses.collect())
    }
}

impl Discover for DnsSource {
    fn look(&mut self) -> Result<Vec<String>, String> {
        self.resolve_addresses(Resolver::system())
    }
}
