//! The HTTP side, as programs, monitors and browsers meet it.

mod api;
mod changes;
mod console;
mod described;
mod door;
mod garbage;
mod groups;
mod health;
mod measured;
mod numbers;

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;

pub use changes::Events;

use crate::kit::{Entrance, PATIENCE, Server, free_port};

/// A server that speaks HTTP besides, and where.
pub fn start(args: &[&str]) -> (Server, Client) {
    let port = free_port();
    let text = port.to_string();
    let mut all = vec!["--http-port", &text];
    all.extend(args);
    (Server::start(1, &all), Client::at(port))
}

/// Makes requests, each by a connection of its own.
#[derive(Clone)]
pub struct Client {
    pub port: u16,
    /// Beside this node, where that is elsewhere.
    entrance: Option<Entrance>,
    /// Sent with every request.
    headers: Vec<(String, String)>,
}

/// What came back.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Client {
    pub fn at(port: u16) -> Client {
        Client {
            port,
            entrance: None,
            headers: Vec::new(),
        }
    }

    pub fn beside(entrance: &Entrance, port: u16) -> Client {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        Client {
            entrance: Some(entrance.at(address)),
            ..Client::at(port)
        }
    }

    /// The same that sends this with each request.
    pub fn with(&self, name: &str, value: &str) -> Client {
        let mut client = self.clone();
        client.headers.push((name.into(), value.into()));
        client
    }

    pub fn connect(&self) -> TcpStream {
        let stream = match &self.entrance {
            Some(entrance) => entrance.stream(),
            None => TcpStream::connect(("127.0.0.1", self.port)),
        };
        let stream = stream.expect("the node speaks HTTP");
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream
    }

    /// Sends a request, whose line is a method and a path, and answers where its response comes.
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
            .expect("the node reads");
        // It may have answered already, and not want the rest.
        let _ = stream.write_all(body);
        BufReader::new(stream)
    }

    pub fn ask(&self, line: &str) -> Answer {
        self.ask_with(line, b"")
    }

    /// Asks a readiness route, and again if a busy machine has let its probe time out.
    pub fn probe(&self, path: &str) -> Answer {
        let mut answers = (0..30).map(|_| self.ask(&format!("GET {path}")));
        let answer = answers.find(|answer| !answer.text().contains("the probe read timed out"));
        answer.expect("a probe within its timeout")
    }

    pub fn ask_with(&self, line: &str, body: &[u8]) -> Answer {
        Answer::read(&mut self.send(line, body)).expect("an answer")
    }

    /// Has commands carried out.
    pub fn command(&self, path: &str, body: &str) -> Answer {
        let client = self.with("Content-Type", "application/json");
        client.ask_with(&format!("POST /v1/command{path}"), body.as_bytes())
    }
}

impl Answer {
    /// The head; the body is left.
    pub fn head(from: &mut impl BufRead) -> Option<Answer> {
        let mut line = String::new();
        from.read_line(&mut line).ok()?;
        let status = line.split(' ').nth(1)?.parse().ok()?;
        let mut headers = Vec::new();
        loop {
            let mut line = String::new();
            from.read_line(&mut line).ok()?;
            match line.trim_end().split_once(": ") {
                Some((name, value)) => headers.push((name.to_lowercase(), value.to_string())),
                None => break,
            }
        }
        Some(Answer {
            status,
            headers,
            body: Vec::new(),
        })
    }

    pub fn read(from: &mut impl BufRead) -> Option<Answer> {
        let mut answer = Answer::head(from)?;
        from.read_to_end(&mut answer.body).ok()?;
        Some(answer)
    }

    pub fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(other, _)| other == name);
        found.map_or("", |(_, value)| value)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("no JSON: {}", self.text()))
    }
}
