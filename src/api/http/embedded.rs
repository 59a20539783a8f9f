//! Adds HTTP to the builder of embedded nodes.

use crate::api::embed::{Builder, StartService};

use super::server::Server;

impl Builder {
    /// Serves the console, the health probes, the metrics and the HTTP API on this port, as a server does with
    /// `http-port`. `http-bind` and the other HTTP settings apply too. The port closes when the node stops.
    pub fn http_port(self, port: u16) -> Builder {
        self.setting("http-port", &port.to_string())
            .with_http(|config| {
                let server = Server::of(config)?;
                Ok(server.map(|server| Box::new(|node| server.start(node)) as StartService))
            })
    }
}
