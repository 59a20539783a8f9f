//! Connection limits, derived from the configuration.

use crate::base::config::{Config, OutputLimit};
use crate::command::session::{Role, Session};
use crate::rt::{self, memory};

/// `client-output-buffer-limit`, by client class.
#[derive(Debug, Clone, Copy, Default)]
pub struct OutputBufferLimits {
    normal: OutputLimit,
    pubsub: OutputLimit,
}

impl OutputBufferLimits {
    #[inline]
    pub fn for_session(&self, session: &Session) -> OutputLimit {
        match session.role {
            Role::Subscriber => self.pubsub,
            Role::Normal | Role::Monitor => self.normal,
            // A replica's stream is buffered in the `psync` module, under its own limit.
            Role::Replica => OutputLimit::default(),
        }
    }
}

#[derive(Debug, Clone)]
pub struct ConnectionLimits {
    /// `maxclients`, for the whole node.
    pub clients_max: usize,
    /// File descriptors reserved for HTTP and TLS handshakes.
    pub reserved_descriptors: usize,
    /// Idle timeout; 0 = none.
    pub timeout_s: u64,
    pub keepalive_s: u32,
    pub output: OutputBufferLimits,
    /// `client-query-buffer-limit`.
    pub query_bytes_max: usize,
    /// `maxmemory-clients`, for the whole node; 0 = unlimited.
    pub memory_bytes_max: usize,
    /// `protected-mode`: serve only local clients while the default user has no password.
    pub protected_mode: bool,
}

impl ConnectionLimits {
    pub fn from_config(config: &Config) -> ConnectionLimits {
        let output = config.output_limits();
        ConnectionLimits {
            clients_max: config.clients_max(),
            reserved_descriptors: config.descriptor_shares(rt::descriptor_budget()),
            timeout_s: config.timeout().map_or(0, |timeout| timeout.as_secs()),
            keepalive_s: config
                .tcp_keepalive()
                .map_or(0, |keepalive| keepalive.as_secs() as u32),
            output: OutputBufferLimits {
                normal: output.normal,
                pubsub: output.pubsub,
            },
            query_bytes_max: config.query_bytes_max(),
            memory_bytes_max: config.clients_bytes_max(memory::total_bytes()),
            protected_mode: config.protected_mode(),
        }
    }
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        ConnectionLimits {
            clients_max: 10_000,
            reserved_descriptors: 0,
            timeout_s: 0,
            keepalive_s: 300,
            output: OutputBufferLimits::default(),
            query_bytes_max: 1024 * 1024 * 1024,
            memory_bytes_max: 0,
            protected_mode: true,
        }
    }
}
