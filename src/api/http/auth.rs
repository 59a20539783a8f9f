//! Origin and authentication checks for HTTP requests.
//!
//! Any web page can make a browser send requests to this server (CSRF), so cross-origin requests are rejected. They are
//! detected by the `Sec-Fetch-Site` and `Origin` headers. DNS rebinding is detected by the `Host` header. Without a
//! CORS preflight, a page cannot send `PUT` or `DELETE` to another origin, nor the JSON content type that `POST`
//! requires here.
//!
//! A remote client must give a user name and a password, even if it connects through a proxy on this machine.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{self, HeaderMap, HeaderName};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};

use super::response::HttpError;
use super::state::HttpState;

/// A connection's remote address, and whether it uses TLS.
#[derive(Debug, Clone)]
pub struct ConnectionInfo {
    pub ip: IpAddr,
    /// With the port. It is formatted once, and not for each request.
    pub address: Arc<str>,
    pub is_tls: bool,
}

impl ConnectionInfo {
    pub fn new(address: SocketAddr, is_tls: bool) -> ConnectionInfo {
        ConnectionInfo {
            ip: address.ip(),
            address: address.to_string().into(),
            is_tls,
        }
    }
}

/// The identity that a request claims, not yet verified.
#[derive(Debug)]
pub struct ClaimedIdentity {
    pub connection: ConnectionInfo,
    /// The request comes from loopback, and not through a proxy.
    pub is_local: bool,
    pub credentials: Option<Credentials>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Credentials {
    /// A user's name and password.
    Basic(Vec<u8>, Vec<u8>),
    /// A bearer token: a password that also identifies its user.
    Bearer(Vec<u8>),
}

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const PROXY_HEADERS: [HeaderName; 3] = [
    header::FORWARDED,
    HeaderName::from_static("x-forwarded-for"),
    HeaderName::from_static("x-real-ip"),
];

/// Checks a request's origin and host, and extracts its credentials.
///
/// # Errors
/// The request is cross-origin, its `Authorization` header is malformed, or it has no credentials and an unknown
/// `Host`.
pub fn check_request(
    state: &HttpState,
    connection: &ConnectionInfo,
    request: &Parts,
) -> Result<ClaimedIdentity, HttpError> {
    let headers = &request.headers;
    check_origin(connection, request)?;
    let credentials = parse_credentials(headers)?;
    let is_proxied = PROXY_HEADERS.iter().any(|name| headers.contains_key(name));
    let is_local = connection.ip.to_canonical().is_loopback() && !is_proxied;
    if credentials.is_none() {
        check_host(state, headers)?;
    }
    Ok(ClaimedIdentity {
        connection: connection.clone(),
        is_local,
        credentials,
    })
}

fn forbidden(text: &str) -> HttpError {
    HttpError::new(StatusCode::FORBIDDEN, format!("DENIED {text}"))
}

fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Checks the `Sec-Fetch-Site` and `Origin` headers.
///
/// # Errors
/// The request is cross-origin.
pub fn check_origin(connection: &ConnectionInfo, request: &Parts) -> Result<(), HttpError> {
    const CROSS_ORIGIN: &str = "cross-origin request rejected";
    let headers = &request.headers;
    let is_navigation = request.method == Method::GET
        && request.uri.path() == "/"
        && header_text(headers, SEC_FETCH_MODE) == Some("navigate");
    match header_text(headers, SEC_FETCH_SITE) {
        None | Some("same-origin" | "none") => {}
        // Allow following a link from another site to the web console.
        Some(_) if is_navigation => {}
        Some(_) => return Err(forbidden(CROSS_ORIGIN)),
    }
    let Some(origin) = header_text(headers, header::ORIGIN) else {
        return Ok(());
    };
    let (scheme, host) = origin.split_once("://").unwrap_or_default();
    // Accept an `https` origin even on a plaintext connection, because a proxy may have terminated TLS.
    let is_scheme = scheme == "https" || (scheme == "http" && !connection.is_tls);
    let is_same_origin = is_scheme && header_text(headers, header::HOST) == Some(host);
    is_same_origin
        .then_some(())
        .ok_or_else(|| forbidden(CROSS_ORIGIN))
}

/// Checks the `Host` header.
///
/// # Errors
/// `Host` is not one of this node's names, which may mean DNS rebinding.
fn check_host(state: &HttpState, headers: &HeaderMap) -> Result<(), HttpError> {
    let host = header_text(headers, header::HOST).unwrap_or_default();
    let name = host_name(host).to_lowercase();
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if is_address || name.ends_with(".localhost") || state.host_names.contains(&name) {
        return Ok(());
    }
    Err(forbidden(
        "the Host header is neither an IP address nor this node's announce-address: a user name and \
         password are needed",
    ))
}

/// Strips the port from the value of a `Host` header.
fn host_name(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Parses the `Authorization` header, if there is one.
///
/// # Errors
/// `Authorization` is malformed.
fn parse_credentials(headers: &HeaderMap) -> Result<Option<Credentials>, HttpError> {
    let Some(value) = headers.get(header::AUTHORIZATION) else {
        return Ok(None);
    };
    let invalid = || {
        let text = "WRONGPASS Authorization should be 'Basic' with name:password in base64, or 'Bearer' with a \
                    user's password";
        HttpError::from_result(text.into())
    };
    let value = value.as_bytes().trim_ascii();
    let space = value
        .iter()
        .position(|byte| *byte == b' ')
        .ok_or_else(invalid)?;
    let (scheme, rest) = (&value[..space], value[space..].trim_ascii());
    if scheme.eq_ignore_ascii_case(b"bearer") && !rest.is_empty() {
        return Ok(Some(Credentials::Bearer(rest.to_vec())));
    }
    if !scheme.eq_ignore_ascii_case(b"basic") {
        return Err(invalid());
    }
    let mut name = STANDARD.decode(rest).map_err(|_| invalid())?;
    let colon = name
        .iter()
        .position(|byte| *byte == b':')
        .ok_or_else(invalid)?;
    let password = name.split_off(colon + 1);
    name.pop();
    Ok(Some(Credentials::Basic(name, password)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::Request;

    fn request_parts(line: &str, headers: &[(&str, &str)]) -> Parts {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn cross_origin_requests_are_rejected() {
        let connection = &ConnectionInfo::new(([127, 0, 0, 1], 5).into(), false);
        let host = ("host", "127.0.0.1:8080");
        for (line, headers, is_accepted) in [
            ("GET /v1/keys", vec![host], true),
            (
                "GET /v1/keys",
                vec![host, ("sec-fetch-site", "same-origin")],
                true,
            ),
            (
                "GET /v1/keys",
                vec![host, ("sec-fetch-site", "cross-site")],
                false,
            ),
            (
                "GET /v1/keys",
                vec![host, ("sec-fetch-site", "same-site")],
                false,
            ),
            (
                "PUT /v1/keys/a",
                vec![host, ("origin", "http://127.0.0.1:8080")],
                true,
            ),
            (
                "PUT /v1/keys/a",
                vec![host, ("origin", "http://127.0.0.1:8081")],
                false,
            ),
            (
                "PUT /v1/keys/a",
                vec![host, ("origin", "http://evil.example")],
                false,
            ),
            ("PUT /v1/keys/a", vec![host, ("origin", "null")], false),
            ("GET /", vec![host, ("sec-fetch-site", "cross-site")], false),
            (
                "GET /",
                vec![
                    host,
                    ("sec-fetch-site", "cross-site"),
                    ("sec-fetch-mode", "navigate"),
                ],
                true,
            ),
        ] {
            let result = check_origin(connection, &request_parts(line, &headers));
            assert_eq!(result.is_ok(), is_accepted, "{line} {headers:?}");
        }
    }

    #[test]
    fn host_name_strips_the_port() {
        for (host, name) in [
            ("a:1", "a"),
            ("a", "a"),
            ("[::1]:80", "[::1]"),
            ("[::1]", "[::1]"),
            ("", ""),
        ] {
            assert_eq!(host_name(host), name);
        }
    }

    #[test]
    fn basic_and_bearer_credentials_are_parsed() {
        let read = |value: &str| {
            parse_credentials(&request_parts("GET /", &[("authorization", value)]).headers)
        };
        let basic =
            |name: &str, password: &str| Some(Credentials::Basic(name.into(), password.into()));
        assert_eq!(read("Basic YTpiOmM=").unwrap(), basic("a", "b:c"));
        assert_eq!(read("basic Og==").unwrap(), basic("", ""));
        assert_eq!(
            read("Bearer x.y").unwrap(),
            Some(Credentials::Bearer(b"x.y".into()))
        );
        for invalid in ["", "Basic", "Basic !", "Basic YQ==", "Bearer ", "Digest a"] {
            assert!(read(invalid).is_err(), "{invalid}");
        }
    }
}
