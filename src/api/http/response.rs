//! HTTP responses, and the mapping from errors to HTTP status codes.

use std::sync::LazyLock;

use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};

use crate::api::embed::Error;
use crate::base::error::{ErrorCode, Unavailable};
use crate::net::resp::{self, Failure};

use super::body::ResponseBody;

pub type HttpResponse = Response<ResponseBody>;
pub type HttpResult = Result<HttpResponse, HttpError>;

/// The header with the leader's address, sent with status 421 (Misdirected Request) for a `MOVED` error.
const LEADER_HEADER: HeaderName = HeaderName::from_static("quorate-leader");

/// The `WWW-Authenticate` challenge, which makes a browser prompt for credentials.
const AUTH_CHALLENGE: &str = "Basic realm=\"quorate\", charset=\"UTF-8\"";

/// An error response: a status, and a message that starts with an error code, as in RESP.
#[derive(Debug)]
pub struct HttpError {
    pub status: StatusCode,
    message: String,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl HttpError {
    /// Creates an error with this status. Prepends `ERR` to `text` if it does not start with an error code.
    pub fn new(status: StatusCode, text: impl Into<String>) -> HttpError {
        let text = text.into();
        let has_code = error_code(&text).is_some();
        HttpError {
            status,
            message: if has_code {
                text
            } else {
                format!("ERR {text}")
            },
            headers: Vec::new(),
        }
    }

    pub fn bad_request(text: impl Into<String>) -> HttpError {
        HttpError::new(StatusCode::BAD_REQUEST, text)
    }

    /// An error that is the result of its request. Its status never invites a retry, whatever the error code.
    pub fn from_result(text: String) -> HttpError {
        let text = match text.starts_with(&*resp::Error::NOT_A_DOCUMENT.0) {
            true => format!("WRONGTYPE {text}"),
            false => text,
        };
        let error = HttpError::new(status_of_result(&text), text);
        match error.status {
            StatusCode::UNAUTHORIZED => error.with_header(header::WWW_AUTHENTICATE, AUTH_CHALLENGE),
            _ => error,
        }
    }

    /// The request has not run, and the client can retry it later or on another node.
    fn from_refusal(text: &str) -> HttpError {
        match ErrorCode::split(text) {
            Some((ErrorCode::Moved, target)) => {
                let (_slot, leader) = target.split_once(' ').unwrap_or_default();
                HttpError::new(StatusCode::MISDIRECTED_REQUEST, text)
                    .with_header(LEADER_HEADER, leader)
            }
            _ => HttpError::new(StatusCode::SERVICE_UNAVAILABLE, text)
                .with_header(header::RETRY_AFTER, "1"),
        }
    }

    pub fn with_header(mut self, name: HeaderName, value: &str) -> HttpError {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.push((name, value));
        }
        self
    }

    /// The error as JSON.
    pub fn json(&self) -> Value {
        json!({ "code": error_code(&self.message), "error": self.message })
    }

    pub fn into_response(self) -> HttpResponse {
        let mut response = json_response(&self.json());
        *response.status_mut() = self.status;
        response.headers_mut().extend(self.headers);
        response
    }
}

impl From<Error> for HttpError {
    fn from(error: Error) -> HttpError {
        match error {
            error if error.is_safe_to_retry() => HttpError::from_refusal(error.text()),
            Error::Command(text) => HttpError::from_result(text),
            error => HttpError::new(StatusCode::GATEWAY_TIMEOUT, error.text()),
        }
    }
}

impl From<Unavailable> for HttpError {
    fn from(reason: Unavailable) -> HttpError {
        Error::from_unavailable(&reason).into()
    }
}

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> HttpError {
        match failure {
            Failure::Command(error) => HttpError::from_result(error.0.into_owned()),
            Failure::Unavailable(reason) => reason.into(),
        }
    }
}

/// The error code at the start of a message.
fn error_code(text: &str) -> Option<&str> {
    let word = text.split(' ').next()?;
    let is_code = word.len() > 1 && word.bytes().all(|byte| byte.is_ascii_uppercase());
    is_code.then_some(word)
}

fn status_of_result(text: &str) -> StatusCode {
    match error_code(text).unwrap_or_default() {
        "NOAUTH" | "WRONGPASS" => StatusCode::UNAUTHORIZED,
        "NOPERM" | "DENIED" => StatusCode::FORBIDDEN,
        "WRONGTYPE" | "BUSYKEY" | "BUSYGROUP" | "EXECABORT" | "NOTBUSY" => StatusCode::CONFLICT,
        "APPLIED" => StatusCode::GONE,
        "MISMATCH" => StatusCode::UNPROCESSABLE_ENTITY,
        "OOM" => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::BAD_REQUEST,
    }
}

/// The default security headers of every response.
static SECURITY_HEADERS: LazyLock<HeaderMap> = LazyLock::new(|| {
    let resource_policy = HeaderName::from_static("cross-origin-resource-policy");
    let defaults = [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (resource_policy, "same-origin"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "no-referrer"),
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; sandbox",
        ),
        (header::CACHE_CONTROL, "no-store"),
    ];
    // Its copies then index a response's own headers without a rehash.
    let mut headers = HeaderMap::with_capacity(12);
    for (name, value) in defaults {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers
});

/// A 200 response with the security headers. Every response starts as one.
pub fn new_response(body: ResponseBody) -> HttpResponse {
    let mut response = Response::new(body);
    *response.headers_mut() = SECURITY_HEADERS.clone();
    response
}

/// A 200 response with the given content type.
pub fn ok_response(content_type: &'static str, body: impl Into<ResponseBody>) -> HttpResponse {
    let mut response = new_response(body.into());
    let content_type = HeaderValue::from_static(content_type);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

pub fn json_response(value: &Value) -> HttpResponse {
    ok_response("application/json", value.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_replies_map_to_http_statuses_and_headers() {
        let convert = |text: &str| {
            let response = HttpError::from(Failure::from_text(text)).into_response();
            let header_text = |name: HeaderName| {
                let value = response.headers().get(name);
                value
                    .map_or("", |value| value.to_str().unwrap())
                    .to_string()
            };
            let headers =
                [LEADER_HEADER, header::RETRY_AFTER, header::WWW_AUTHENTICATE].map(header_text);
            (response.status().as_u16(), headers.concat())
        };
        for (text, status, headers) in [
            ("ERR syntax error", 400, ""),
            ("NOAUTH Authentication required.", 401, AUTH_CHALLENGE),
            ("NOPERM no", 403, ""),
            ("WRONGTYPE Operation", 409, ""),
            ("MOVED 7 10.0.0.1:6379", 421, "10.0.0.1:6379"),
            ("CROSSSLOT Keys in request", 400, ""),
            ("CLUSTERDOWN no leader is known", 503, "1"),
            ("UNCERTAIN it may be done", 504, ""),
            (
                "MISCONF the log cannot be written, writes are refused",
                504,
                "",
            ),
            (
                "NOREPLICAS a voter is unreachable and durability 'all' requires every voter; nothing was written",
                503,
                "1",
            ),
            ("OOM command not allowed", 507, ""),
            ("without a code", 400, ""),
        ] {
            assert_eq!(convert(text), (status, headers.to_string()), "{text}");
        }
        for text in ["BUSY b", "MOVED 7 a:1", "NOREPLICAS n", "UNCERTAIN u"] {
            let error = HttpError::from(Error::from_result(text.into()));
            assert_eq!((error.status.as_u16(), error.headers), (400, Vec::new()));
        }
        let plain = HttpError::bad_request("no such thing").json();
        assert_eq!(
            plain,
            json!({ "code": "ERR", "error": "ERR no such thing" })
        );
    }
}
