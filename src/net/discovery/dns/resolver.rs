//! A stub DNS resolver that uses the name servers and the search list as resolv.conf(5) defines them.

use std::ffi::CString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::time::Instant;

use crate::net::discovery::SOURCE_TIMEOUT;

use super::query::{self, Record};

pub const DNS_PORT: u16 = 53;

/// The limits that resolv.conf(5) sets on the number of name servers and on `ndots`.
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: usize = 15;

const ATTEMPTS_PER_SERVER: usize = 2;

#[derive(Debug, PartialEq, Eq)]
pub struct Resolver {
    pub servers: Vec<SocketAddr>,
    search_domains: Vec<String>,
    /// A name with at least this many dots is tried as written before the search list.
    pub ndots: usize,
}

impl Resolver {
    /// Reads the system's current configuration.
    pub fn system() -> Resolver {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let mut text = read("/etc/resolv.conf");
        for (variable, keyword) in [("LOCALDOMAIN", "search"), ("RES_OPTIONS", "options")] {
            if let Ok(value) = std::env::var(variable) {
                text += &format!("\n{keyword} {value}");
            }
        }
        Resolver::parse(&text, read("/proc/sys/kernel/hostname").trim())
    }

    pub fn parse(text: &str, hostname: &str) -> Resolver {
        let local_domain = hostname.split_once('.').map(|(_, domain)| domain.into());
        let mut resolver = Resolver {
            servers: Vec::new(),
            search_domains: Vec::from_iter(local_domain),
            ndots: 1,
        };
        for line in text.lines() {
            let line = line.split(['#', ';']).next().unwrap_or_default();
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => resolver
                    .servers
                    .extend(words.next().and_then(parse_nameserver)),
                Some("search") => resolver.search_domains = words.map(String::from).collect(),
                Some("domain") => {
                    resolver.search_domains = words.take(1).map(String::from).collect()
                }
                Some("options") => {
                    let mut ndots =
                        words.filter_map(|one| one.strip_prefix("ndots:")?.parse().ok());
                    resolver.ndots = ndots.next_back().unwrap_or(resolver.ndots).min(NDOTS_MAX);
                }
                _ => {}
            }
        }
        resolver.servers.truncate(SERVERS_MAX);
        if resolver.servers.is_empty() {
            resolver
                .servers
                .push((Ipv4Addr::LOCALHOST, DNS_PORT).into());
        }
        resolver
    }

    /// The fully qualified names to try for `name`, in order, according to the search list and `ndots`.
    fn candidate_names(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.into()];
        }
        let domains = self.search_domains.iter().map(|one| one.trim_matches('.'));
        let domains = domains.filter(|domain| !domain.is_empty());
        let mut names: Vec<String> = domains.map(|domain| format!("{name}.{domain}.")).collect();
        let is_first = name.matches('.').count() >= self.ndots;
        names.insert(if is_first { 0 } else { names.len() }, format!("{name}."));
        names
    }

    /// Queries each candidate name for the record types `kinds`, and returns the records of the first name that has
    /// any.
    ///
    /// # Errors
    /// No record was found, and a query failed.
    pub fn search(&self, name: &str, kinds: &[u16]) -> Result<Vec<Record>, String> {
        let (deadline, mut failure) = (Instant::now() + 2 * SOURCE_TIMEOUT, None);
        for name in self.candidate_names(name) {
            let mut found = Vec::new();
            for kind in kinds {
                match self.query_servers(&name, *kind, deadline) {
                    Ok(records) => found.extend(records),
                    Err(reason) => failure = failure.or(Some(format!("{name}: {reason}"))),
                }
            }
            if !found.is_empty() {
                return Ok(found);
            }
        }
        failure.map_or(Ok(Vec::new()), Err)
    }

    fn query_servers(
        &self,
        name: &str,
        kind: u16,
        deadline: Instant,
    ) -> Result<Vec<Record>, String> {
        let mut reason = "timed out".to_string();
        let servers = self
            .servers
            .iter()
            .cycle()
            .take(ATTEMPTS_PER_SERVER * self.servers.len());
        for server in servers.take_while(|_| Instant::now() < deadline) {
            match query::lookup(*server, name, kind) {
                Ok(records) => return Ok(records),
                Err(error) => reason = format!("{server}: {error}"),
            }
        }
        Err(reason)
    }
}

/// Parses the address in a `nameserver` line. A link-local address includes its interface, as in `fe80::1%eth0`.
fn parse_nameserver(text: &str) -> Option<SocketAddr> {
    let Some((host, interface)) = text.split_once('%') else {
        return Some((text.parse::<IpAddr>().ok()?, DNS_PORT).into());
    };
    let name = CString::new(interface).ok()?;
    // SAFETY: the name is NUL-terminated, and outlives the call.
    let by_name = |_| unsafe { libc::if_nametoindex(name.as_ptr()) };
    let scope = interface.parse().unwrap_or_else(by_name);
    Some(SocketAddrV6::new(host.parse().ok()?, DNS_PORT, 0, scope).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nameserver_lines_are_parsed() {
        let servers = |text| {
            let servers = Resolver::parse(text, "").servers;
            Vec::from_iter(servers.iter().map(ToString::to_string))
        };
        let text = "#nameserver 10.0.0.9\nnameserver 10.0.0.1 # first\nnameserver\t::1\nnameserver x\n\
                    nameserver fe80::1%lo\nnameserver 10.0.0.4";
        assert_eq!(servers(text), ["10.0.0.1:53", "[::1]:53", "[fe80::1%1]:53"]);
        assert_eq!(servers(""), ["127.0.0.1:53"]);
    }

    #[test]
    fn candidates_follow_the_search_list_and_ndots() {
        for (text, name, expected) in [
            ("search x y.", "a", "a.x. a.y. a."),
            ("search x y", "a.b", "a.b. a.b.x. a.b.y."),
            ("search x\noptions rotate ndots:5", "a.b", "a.b.x. a.b."),
            ("search x\noptions ndots:5", "a.b.", "a.b."),
            ("search x\noptions ndots:0", "a", "a. a.x."),
            ("search x\ndomain y", "a", "a.y. a."),
            ("domain y\nsearch x ; z", "a", "a.x. a."),
            ("search .", "a", "a."),
            ("", "a", "a.local.test. a."),
        ] {
            let names = Resolver::parse(text, "host.local.test").candidate_names(name);
            assert_eq!(names.join(" "), expected, "{text}");
        }
    }
}
