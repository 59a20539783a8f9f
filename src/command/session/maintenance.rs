//! A connection's subscription to maintenance notifications (`CLIENT MAINT_NOTIFICATIONS`).

use crate::base::config::{Consistency, Durability};

use super::Session;

/// The kind of address that a client wants in a `MOVING` notification (`moving-endpoint-type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointType {
    /// The client has connected to a private address.
    Internal,
    /// The client has connected to a public address.
    External,
    /// No address: the client reconnects to the one that it was configured with.
    None,
}

/// The state of a connection that has enabled maintenance notifications.
#[derive(Debug)]
pub struct Maintenance {
    pub endpoint_type: EndpointType,
    /// When notifications were enabled, on the monotonic clock.
    pub enabled_at_ms: u64,
    /// The connection has been sent `MOVING`.
    pub is_notified: bool,
    handshake: HandshakeState,
}

/// The settings of a connection when it enabled notifications, which libraries do at the end of their handshake.
#[derive(Debug, PartialEq, Eq)]
struct HandshakeState {
    db: u8,
    user: Option<Vec<u8>>,
    durability: Option<Durability>,
    consistency: Option<Consistency>,
    is_readonly: bool,
}

impl HandshakeState {
    fn of(session: &Session) -> HandshakeState {
        HandshakeState {
            db: session.db,
            user: session.login.name().map(<[u8]>::to_vec),
            durability: session.durability,
            consistency: session.consistency,
            is_readonly: session.is_readonly,
        }
    }
}

impl Maintenance {
    pub fn new(session: &Session, endpoint_type: EndpointType, now_ms: u64) -> Maintenance {
        Maintenance {
            endpoint_type,
            enabled_at_ms: now_ms,
            is_notified: false,
            handshake: HandshakeState::of(session),
        }
    }

    /// Whether repeating the handshake would give a new connection the database, user and levels of `session`.
    pub fn handshake_restores(&self, session: &Session) -> bool {
        self.handshake == HandshakeState::of(session)
    }
}
