//! The discovery sources `nats://` and `tls://`, with which nodes find each other through a subject on a NATS server.
//!
//! At every poll, a node publishes its own address on the subject, and returns the addresses that it has received
//! within `ADDRESS_TTL`.
//!
//! Invariants
//! - With `tls://`, nothing is sent in plain text. With `nats://`, TLS is used if the server requires it.
//! - No error message contains the URL, which may hold a password.
//!
//! Not supported: NKey and JWT authentication, and failover to the `connect_urls` of a NATS cluster. To use several
//! servers, configure one source for each.

mod connection;
#[cfg(test)]
mod tests;
mod url;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use crate::base::address::NodeAddress;

use super::{ADDRESSES_MAX, Discover};
use connection::Connection;
use url::Url;

/// How long an address stays valid after it was last received.
const ADDRESS_TTL: Duration = Duration::from_secs(30);

pub struct NatsSource {
    url: Url,
    local_address: String,
    connection: Option<Connection>,
    last_seen: BTreeMap<String, Instant>,
}

impl NatsSource {
    /// # Errors
    /// The URL is invalid.
    pub fn new(url: &str, local: &NodeAddress) -> Result<NatsSource, String> {
        Ok(NatsSource {
            url: Url::parse(url)?,
            local_address: local.to_string(),
            connection: None,
            last_seen: BTreeMap::new(),
        })
    }

    fn connect(&self) -> io::Result<Connection> {
        let mut rejection = ErrorKind::PermissionDenied.into();
        for login in &self.url.logins {
            match Connection::open(&self.url, login) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => rejection = error,
                other => return other,
            }
        }
        Err(rejection)
    }

    fn exchange_addresses(&mut self) -> io::Result<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect()?,
        };
        let last_seen = &mut self.last_seen;
        connection.publish(&self.url.subject, &self.local_address, &mut |message| {
            if let Ok(address) = str::from_utf8(message)
                && address.parse::<NodeAddress>().is_ok()
                && (last_seen.len() < ADDRESSES_MAX || last_seen.contains_key(address))
            {
                last_seen.insert(address.to_string(), Instant::now());
            }
        })?;
        self.connection = Some(connection);
        Ok(())
    }
}

impl Discover for NatsSource {
    fn look(&mut self) -> Result<Vec<String>, String> {
        self.exchange_addresses()
            .map_err(|error| error.to_string())?;
        self.last_seen
            .retain(|_, last_seen| last_seen.elapsed() < ADDRESS_TTL);
        Ok(self.last_seen.keys().cloned().collect())
    }
}
