//! The state that all HTTP requests share.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::api::embed::{Node, Session};
use crate::api::http::limits::{HTTP_BODY_BUDGET_BYTES, HTTP_SMALL_BODY_BYTES};
use crate::base::config::Config;
use crate::base::error::Unavailable;
use crate::base::limits::{DATABASES, DescriptorBudget};
use crate::server::inprocess::MemoryBudget;

use super::session_table::SessionTable;

/// The HTTP server's node handle and resource limits.
pub struct HttpState {
    pub node: Node,
    /// The host names that are accepted in the `Host` header.
    pub host_names: Vec<String>,
    /// Shared by request bodies, replies and unsent response bodies.
    pub body_budget: Arc<MemoryBudget>,
    request_permits: Arc<Semaphore>,
    long_request_permits: Arc<Semaphore>,
    pub console_sessions: RefCell<SessionTable<Session>>,
    /// Whether each database was eventual when a session last asked.
    pub was_eventual: [Cell<bool>; DATABASES],
    /// Whether a readiness probe (`/readyz`) has completed a linearizable read since startup, which proves that the
    /// node has caught up with the cluster.
    pub has_caught_up: Cell<bool>,
}

impl HttpState {
    pub fn new(node: Node, host_names: Vec<String>, descriptors: DescriptorBudget) -> HttpState {
        HttpState {
            node,
            host_names,
            body_budget: MemoryBudget::new(HTTP_BODY_BUDGET_BYTES, HTTP_SMALL_BODY_BYTES),
            request_permits: Arc::new(Semaphore::new(descriptors.http_requests())),
            long_request_permits: Arc::new(Semaphore::new(descriptors.http_long_requests())),
            console_sessions: RefCell::new(SessionTable::new()),
            was_eventual: Default::default(),
            has_caught_up: Cell::new(false),
        }
    }

    /// Admits a request that is no health check. No request waits for a permit, since their holders may wait for long.
    ///
    /// # Errors
    /// The remaining connections are kept for health checks.
    pub fn admit_request(&self) -> Result<OwnedSemaphorePermit, Unavailable> {
        let permit = self.request_permits.clone().try_acquire_owned();
        permit.map_err(|_| Unavailable::Busy("too many HTTP requests are in progress"))
    }

    /// Lets an admitted request wait without a time limit.
    ///
    /// # Errors
    /// The remaining connections are kept for other requests.
    pub fn admit_long_request(&self) -> Result<OwnedSemaphorePermit, Unavailable> {
        let permit = self.long_request_permits.clone().try_acquire_owned();
        permit.map_err(|_| Unavailable::Busy("too many event streams and blocking commands"))
    }
}

/// The names that the `Host` header may have: `localhost`, the machine's hostname, and the announced and bound hosts.
pub fn host_names(config: &Config) -> Vec<String> {
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let mut names = vec!["localhost".to_string(), machine.trim().to_lowercase()];
    names.extend(config.announce_address().map(|address| address.host));
    let bound = config.bind().iter().chain(config.http_bind());
    names.extend(bound.map(|name| name.trim_start_matches('-').to_lowercase()));
    names
}
