//! Parses the URL of a NATS server and subject. Error messages omit the URL, because it may hold a password.

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use rustls::ClientConfig;

use crate::net::tls::{self, IdentityFiles};

const DEFAULT_PORT: u16 = 4222;

const SYNTAX_ERROR: &str =
    "expected nats://[USER:PASSWORD@|TOKEN@]HOST[:PORT]/SUBJECT, or the same with tls://";

#[derive(Clone, PartialEq, Eq)]
#[cfg_attr(test, derive(Debug))]
pub enum Login {
    Anonymous,
    Token(String),
    User(String, String),
}

/// The options in the query string of a `tls://` URL.
#[derive(Default)]
pub struct TlsOptions {
    ca_file: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    key_password: Option<String>,
    /// NATS' `handshake_first`: the TLS handshake precedes the server's `INFO` instead of following it.
    pub is_handshake_first: bool,
}

pub struct Url {
    /// The host name or IP address, without brackets.
    pub host: String,
    pub port: u16,
    pub subject: String,
    /// The credentials to try, in order: percent-decoded, then as written in the URL. The second form keeps URLs
    /// working that were written for an older release, which did not decode credentials.
    pub logins: Vec<Login>,
    /// Set for `tls://`, which never falls back to plain text.
    pub tls: Option<TlsOptions>,
}

impl Url {
    /// # Errors
    /// The URL is invalid.
    pub fn parse(text: &str) -> Result<Url, String> {
        let (scheme, rest) = text.split_once("://").ok_or(SYNTAX_ERROR)?;
        let (authority, path) = rest.split_once('/').ok_or(SYNTAX_ERROR)?;
        // In a `nats://` URL, `?` is part of the subject.
        let (subject, tls) = match (scheme, path.split_once('?')) {
            ("nats", _) => (path, None),
            (_, None) => (path, Some(TlsOptions::default())),
            (_, Some((subject, query))) => (subject, Some(TlsOptions::parse(query)?)),
        };
        let is_literal = |byte: u8| byte.is_ascii_graphic() && !b"*>".contains(&byte);
        if subject.is_empty() || !subject.bytes().all(is_literal) {
            return Err("the NATS subject must be printable ASCII without wildcards".into());
        }
        let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (host, port) = parse_host_and_port(address).ok_or(SYNTAX_ERROR)?;
        let mut logins = vec![
            Login::parse(login, percent_decode),
            Login::parse(login, str::to_string),
        ];
        logins.dedup();
        Ok(Url {
            host: host.into(),
            port,
            subject: subject.into(),
            logins,
            tls,
        })
    }
}

fn parse_host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port.parse().ok()?),
        _ => (address, DEFAULT_PORT),
    };
    let host = host.trim_matches(['[', ']']);
    let unscoped = host.split('%').next()?;
    let is_host = !host.is_empty() && (!host.contains(':') || unscoped.parse::<Ipv6Addr>().is_ok());
    is_host.then_some((host, port))
}

fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

impl Login {
    fn parse(text: &str, decode: fn(&str) -> String) -> Login {
        match text.split_once(':') {
            Some((user, password)) => Login::User(decode(user), decode(password)),
            None if text.is_empty() => Login::Anonymous,
            None => Login::Token(decode(text)),
        }
    }
}

impl TlsOptions {
    fn parse(query: &str) -> Result<TlsOptions, String> {
        let mut options = TlsOptions::default();
        for pair in query.split('&') {
            match pair.split_once('=').unwrap_or((pair, "")) {
                ("ca", path) => options.ca_file = Some(percent_decode(path).into()),
                ("cert", path) => options.certificate = Some(percent_decode(path).into()),
                ("key", path) => options.key = Some(percent_decode(path).into()),
                ("key-pass", text) => options.key_password = Some(percent_decode(text)),
                ("handshake-first", "") => options.is_handshake_first = true,
                _ => {
                    let known = "ca=FILE, cert=FILE, key=FILE, key-pass=TEXT or handshake-first";
                    return Err(format!("unknown TLS option: expected {known}"));
                }
            }
        }
        match options.key.is_some() && options.certificate.is_none() {
            true => Err("the TLS option key requires cert".into()),
            false => Ok(options),
        }
    }

    /// Reads the certificate files. Called for each connection, so that renewed certificates are picked up.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn load_client_config(&self) -> Result<Arc<ClientConfig>, String> {
        let identity = self
            .certificate
            .as_deref()
            .map(|certificate: &Path| IdentityFiles {
                certificate,
                // One PEM file may hold both the certificate and the key.
                key: self.key.as_deref().unwrap_or(certificate),
                password: self.key_password.as_deref(),
            });
        tls::client_config(self.ca_file.as_deref(), None, identity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_subjects_are_parsed() {
        for (text, expected) in [
            ("nats://host/nodes", ("host", 4222, "nodes", false)),
            ("nats://me:p@ss@host:7/a.b", ("host", 7, "a.b", false)),
            ("nats://[::1]/a?b@c", ("::1", 4222, "a?b@c", false)),
            ("tls://[::1]:7/a?ca=/b/c", ("::1", 7, "a", true)),
        ] {
            let url = Url::parse(text).unwrap();
            let found = (&*url.host, url.port, &*url.subject, url.tls.is_some());
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn credentials_are_percent_decoded_with_a_raw_fallback() {
        let logins = |login| Url::parse(&format!("nats://{login}h/a")).unwrap().logins;
        let user = |password: &str| Login::User("me".into(), password.into());
        assert_eq!(logins(""), [Login::Anonymous]);
        assert_eq!(logins("t0ken@"), [Login::Token("t0ken".into())]);
        assert_eq!(logins("me:p@s:s@"), [user("p@s:s")]);
        assert_eq!(logins("me:a%2Fb@"), [user("a/b"), user("a%2Fb")]);
    }

    #[test]
    fn invalid_urls_are_rejected_without_leaking_credentials() {
        for wrong in [
            "nats:me:s3cret@host/nodes",
            "nats://s3cret@host",
            "nats://s3cret@host/",
            "nats://s3cret@/nodes",
            "nats://s3cret@host/a b",
            "nats://s3cret@host/>",
            "nats://me:s3cret/x@host/a",
            "tls://host/a?password=s3cret",
            "tls://host/a?key=s3cret",
        ] {
            let error = Url::parse(wrong).err().expect(wrong);
            assert!(!error.contains("s3cret"), "{error}");
        }
    }
}
