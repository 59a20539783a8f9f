//! The HTTP interface, as used by programs, monitoring systems and browsers.

mod api;
mod auth;
mod bad_requests;
mod changes;
mod console;
mod documents;
mod eventual;
mod groups;
mod health;
mod metrics;
mod numbers;
mod openapi;
mod sessions;
mod values;
mod waiting;

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;

pub use changes::EventStream;

use crate::kit::{Cluster, NodeEndpoint, SERVER_CORES, Server, TEST_TIMEOUT, free_port};

/// Starts a server with HTTP enabled, and returns a client for it.
pub fn start_http_server(args: &[&str]) -> (Server, HttpClient) {
    start_http_server_with_cores(SERVER_CORES, args)
}

fn start_http_server_with_cores(cores: usize, args: &[&str]) -> (Server, HttpClient) {
    let port = free_port();
    let text = port.to_string();
    let mut all = vec!["--http-port", &text];
    all.extend(args);
    (Server::with_cores(cores, &all), HttpClient::on_port(port))
}

/// Starts three voters. Node 2 joins last, so it is a follower, and serves HTTP to the returned client.
fn start_cluster_with_http_follower(cores: usize, args: &[&str]) -> (Cluster, HttpClient) {
    let mut cluster = Cluster::on_loopback(3, args).with_cores(&[1, 2, cores]);
    cluster.bootstrap(2);
    let client = HttpClient::in_namespace_of(&cluster.endpoint(2), free_port());
    let (seed, port) = (cluster.address(0), client.port.to_string());
    cluster.start(2, &["--join", &seed, "--http-port", &port]);
    cluster.await_writable_voters(3);
    cluster.await_loaded(2);
    (cluster, client)
}

/// An HTTP client that opens a new connection for each request.
#[derive(Clone)]
pub struct HttpClient {
    pub port: u16,
    /// Set if connections must be made from a node's network namespace.
    endpoint: Option<NodeEndpoint>,
    /// Sent with every request.
    headers: Vec<(String, String)>,
}

#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl HttpClient {
    pub fn on_port(port: u16) -> HttpClient {
        HttpClient {
            port,
            endpoint: None,
            headers: Vec::new(),
        }
    }

    /// A client that connects to `port` on loopback, inside the network namespace of the given node.
    pub fn in_namespace_of(endpoint: &NodeEndpoint, port: u16) -> HttpClient {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        HttpClient {
            endpoint: Some(endpoint.with_address(address)),
            ..HttpClient::on_port(port)
        }
    }

    /// Returns a copy of this client that adds the header to each request.
    pub fn with_header(&self, name: &str, value: &str) -> HttpClient {
        let mut client = self.clone();
        client.headers.push((name.into(), value.into()));
        client
    }

    pub fn connect(&self) -> TcpStream {
        let stream = match &self.endpoint {
            Some(endpoint) => endpoint.stream(),
            None => TcpStream::connect(("127.0.0.1", self.port)),
        };
        let stream = stream.expect("the HTTP port accepts the connection");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        stream
    }

    /// Sends a request; `line` is the method and path. Returns the stream to read the response from.
    pub fn send(&self, line: &str, body: &[u8]) -> BufReader<TcpStream> {
        let mut stream = self.connect();
        let mut head = format!("{line} HTTP/1.1\r\nConnection: close\r\n");
        if !self.headers.iter().any(|(name, _)| name == "Host") {
            head += &format!("Host: 127.0.0.1:{}\r\n", self.port);
        }
        for (name, value) in &self.headers {
            head += &format!("{name}: {value}\r\n");
        }
        if !line.starts_with("GET") && !line.starts_with("HEAD") {
            head += &format!("Content-Length: {}\r\n", body.len());
        }
        stream
            .write_all((head + "\r\n").as_bytes())
            .expect("the request headers are sent");
        // The server may have responded and closed without reading the body.
        let _ = stream.write_all(body);
        BufReader::new(stream)
    }

    pub fn request(&self, line: &str) -> HttpResponse {
        self.request_with_body(line, b"")
    }

    /// Requests a readiness route, and retries if the probe times out on a busy machine.
    pub fn probe(&self, path: &str) -> HttpResponse {
        let mut responses = (0..30).map(|_| self.request(&format!("GET {path}")));
        let response =
            responses.find(|response| !response.text().contains("the probe read timed out"));
        response.expect("at least one probe does not time out")
    }

    pub fn request_with_body(&self, line: &str, body: &[u8]) -> HttpResponse {
        HttpResponse::read(&mut self.send(line, body)).expect("a complete HTTP response")
    }

    /// Posts `body` to `/v1/command`. `query` is empty or starts with `?`.
    pub fn post_command(&self, query: &str, body: &str) -> HttpResponse {
        let client = self.with_header("Content-Type", "application/json");
        client.request_with_body(&format!("POST /v1/command{query}"), body.as_bytes())
    }
}

impl HttpResponse {
    /// Reads the status line and headers, but not the body.
    pub fn read_headers(reader: &mut impl BufRead) -> Option<HttpResponse> {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        let status = line.split(' ').nth(1)?.parse().ok()?;
        let mut headers = Vec::new();
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).ok()?;
            match line.trim_end().split_once(": ") {
                Some((name, value)) => headers.push((name.to_lowercase(), value.to_string())),
                None => break,
            }
        }
        Some(HttpResponse {
            status,
            headers,
            body: Vec::new(),
        })
    }

    pub fn read(reader: &mut impl BufRead) -> Option<HttpResponse> {
        let mut response = HttpResponse::read_headers(reader)?;
        reader.read_to_end(&mut response.body).ok()?;
        Some(response)
    }

    pub fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(other, _)| other == name);
        found.map_or("", |(_, value)| value)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|_| panic!("the body is not JSON: {}", self.text()))
    }
}
