//! The HTTP thread: listeners, TLS and timeouts.

use std::cell::Cell;
use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::future::{AbortHandle, Abortable, select};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::api::embed::Node;
use crate::base::config::Config;
use crate::base::error::{Fatal, os_error_hint};
use crate::net::tls::Credentials;
use crate::rt::socket::set_timeout;
use crate::rt::{self, descriptor_budget, lower_priority};

use super::auth::ConnectionInfo;
use super::connections::{ConnectionEntry, ConnectionTable};
use super::limits::{HTTP_HEADER_BYTES_MAX, HTTP_HEADER_TIMEOUT_S, HTTP_TCP_TIMEOUT_S};
use super::listening::listen;
use super::routes::handle_request;
use super::state::{HttpState, host_names};

/// How often the certificate files are checked for changes.
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How often expired console sessions are freed.
const SESSION_SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// How long a stopping node waits for the listeners to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// An HTTP server whose listeners are bound, but which is not serving yet.
pub struct Server {
    listeners: Vec<TcpListener>,
    tls: Option<Arc<Credentials>>,
    host_names: Vec<String>,
}

impl Server {
    /// Binds the listeners for `http-port` and `http-bind`. Returns `None` if HTTP is disabled.
    ///
    /// # Errors
    /// An address cannot be bound, or the certificate cannot be loaded.
    pub fn of(config: &Config) -> Result<Option<Server>, Fatal> {
        let port = config.http_port();
        if port == 0 {
            return Ok(None);
        }
        let tls = match config.http_tls() {
            true => Some(Credentials::load(config).map_err(Fatal::Setup)?),
            false => None,
        };
        Ok(Some(Server {
            listeners: listen(config.http_bind(), port)?,
            tls,
            host_names: host_names(config),
        }))
    }

    /// Serves HTTP for `node` on a dedicated thread, until the node stops.
    ///
    /// # Errors
    /// The thread or its runtime cannot be created.
    pub fn start(self, node: Node) -> Result<(), Fatal> {
        let failed = |error: io::Error| {
            Fatal::Setup(format!(
                "cannot spawn the HTTP thread: {error}{}",
                os_error_hint(&error)
            ))
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(failed)?;
        for listener in &self.listeners {
            listener.set_nonblocking(true).map_err(failed)?;
        }
        let (stop, stopped) = oneshot::channel::<!>();
        let (close, closed) = mpsc::channel::<!>();
        let served = node.clone();
        let run = move || {
            let _confined = rt::cpus::confine(served.background_cpus());
            lower_priority();
            LocalSet::new().block_on(&runtime, self.run(served, stopped));
            drop(close);
        };
        rt::spawn_thread("http", run).map_err(failed)?;
        // An application may start another node on this port as soon as this one has stopped.
        node.on_exit(move || {
            drop(stop);
            let _ = closed.recv_timeout(CLOSE_TIMEOUT);
        });
        Ok(())
    }

    async fn run(self, node: Node, ended: oneshot::Receiver<!>) {
        // The node's credentials follow its reloads. An application may have given the node no HTTP settings, though.
        let of_node = Some(node.tls()).filter(|tls| tls.https().is_some());
        let tls = self.tls.map(|own| {
            Rc::new(Https {
                credentials: of_node.unwrap_or(own),
                last_file_check: Cell::new(Instant::now()),
            })
        });
        let drain_timeout = node.drain_timeout();
        let descriptors = descriptor_budget();
        let state = Rc::new(HttpState::new(node, self.host_names, descriptors));
        let connections = ConnectionTable::new(descriptors.http_connections());
        for listener in self.listeners {
            match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => {
                    let (state, tls) = (state.clone(), tls.clone());
                    spawn_local(accept_connections(
                        listener,
                        state,
                        tls,
                        connections.clone(),
                    ));
                }
                Err(error) => tracing::error!("HTTP: {error}"),
            }
        }
        spawn_local(async move {
            loop {
                sleep(SESSION_SWEEP_INTERVAL).await;
                state.console_sessions.borrow_mut().expire(Instant::now());
            }
        });
        // Returning cancels the spawned tasks. After the timeout, the cores wait for that, to return the unsent pops.
        select(ended, drain_timeout).await;
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = self
            .listeners
            .iter()
            .flat_map(|listener| listener.local_addr());
        let texts: Vec<String> = addresses.map(|address| address.to_string()).collect();
        let secured = if self.tls.is_some() { " (TLS)" } else { "" };
        write!(f, "{}{secured}", texts.join(", "))
    }
}

async fn accept_connections(
    listener: tokio::net::TcpListener,
    state: Rc<HttpState>,
    tls: Option<Rc<Https>>,
    connections: Rc<ConnectionTable>,
) {
    let mut is_failing = false;
    loop {
        let accepted = listener.accept().await;
        let was_failing = std::mem::replace(&mut is_failing, accepted.is_err());
        let (socket, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if !was_failing {
                    tracing::warn!("HTTP: accept: {error}; retrying");
                }
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        if !descriptor_budget().is_below_reserve(socket.as_raw_fd(), 0) {
            continue;
        }
        let (abort, registration) = AbortHandle::new_pair();
        // If the table is full and has no idle connection to evict, the new socket is dropped, which closes it.
        if let Some(entry) = connections.admit(abort) {
            let tls_config = tls.as_ref().map(|one| one.current());
            let task = handle_connection(socket, address, tls_config, state.clone(), entry);
            spawn_local(Abortable::new(task, registration));
            // Yield, so that the task of a connection that `admit` evicted runs and closes its socket.
            tokio::task::yield_now().await;
        }
    }
}

/// Performs the TLS handshake, if enabled, then serves the connection.
async fn handle_connection(
    socket: TcpStream,
    address: SocketAddr,
    tls_config: Option<Arc<ServerConfig>>,
    state: Rc<HttpState>,
    entry: Rc<ConnectionEntry>,
) {
    // Setting these options fails if the client has already disconnected, which the first read reports.
    let _ = socket.set_nodelay(true);
    let _ = set_timeout(&socket, Duration::from_secs(HTTP_TCP_TIMEOUT_S));
    let connection = ConnectionInfo::new(address, tls_config.is_some());
    let Some(tls_config) = tls_config else {
        return serve_http(socket, connection, state, entry).await;
    };
    let handshake = TlsAcceptor::from(tls_config).accept(socket);
    match timeout(Duration::from_secs(HTTP_HEADER_TIMEOUT_S), handshake).await {
        Ok(Ok(stream)) => serve_http(stream, connection, state, entry).await,
        Ok(Err(error)) => tracing::debug!("HTTP: the TLS handshake of {address} failed: {error}"),
        Err(_) => {}
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    connection: ConnectionInfo,
    state: Rc<HttpState>,
    entry: Rc<ConnectionEntry>,
) {
    let (state, connection) = (&*state, &connection);
    let service = service_fn(|request| {
        let guard = entry.start_request();
        async move {
            let response = handle_request(state, connection, request).await;
            Ok::<_, !>(response.map(|payload| payload.with_request_guard(guard)))
        }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(Duration::from_secs(HTTP_HEADER_TIMEOUT_S))
        .max_buf_size(HTTP_HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = served {
        tracing::debug!("HTTP: {}: {error}", connection.address);
    }
}

/// The source of each new connection's TLS configuration.
struct Https {
    credentials: Arc<Credentials>,
    last_file_check: Cell<Instant>,
}

impl Https {
    /// Returns the configuration for a new connection, after reloading it if its files have changed.
    fn current(&self) -> Arc<ServerConfig> {
        if self.last_file_check.get().elapsed() > CERTIFICATE_POLL_INTERVAL {
            self.last_file_check.set(Instant::now());
            self.credentials.reload_https_if_modified();
        }
        self.credentials.https().expect("settings with http-tls")
    }
}
