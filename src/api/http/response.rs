//! HTTP responses, and the mapping from RESP error replies to HTTP status codes.

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};

use crate::api::embed::Error;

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

    /// Derives the status and headers from the error code that `text` starts with.
    pub fn from_resp_error(text: String) -> HttpError {
        let error = HttpError::new(http_status_for_error(&text), text);
        match error.status {
            StatusCode::UNAUTHORIZED => error.with_header(header::WWW_AUTHENTICATE, AUTH_CHALLENGE),
            StatusCode::SERVICE_UNAVAILABLE => error.with_header(header::RETRY_AFTER, "1"),
            StatusCode::MISDIRECTED_REQUEST => {
                let leader = error
                    .message
                    .split(' ')
                    .nth(2)
                    .unwrap_or_default()
                    .to_string();
                error.with_header(LEADER_HEADER, &leader)
            }
            _ => error,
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
        HttpError::from_resp_error(error.text().to_string())
    }
}

/// The error code at the start of a message.
fn error_code(text: &str) -> Option<&str> {
    let word = text.split(' ').next()?;
    let is_code = word.len() > 1 && word.bytes().all(|byte| byte.is_ascii_uppercase());
    is_code.then_some(word)
}

/// Maps an error message to its HTTP status.
fn http_status_for_error(text: &str) -> StatusCode {
    match error_code(text).unwrap_or_default() {
        "NOAUTH" | "WRONGPASS" => StatusCode::UNAUTHORIZED,
        "NOPERM" | "DENIED" => StatusCode::FORBIDDEN,
        "WRONGTYPE" | "BUSYKEY" | "BUSYGROUP" | "EXECABORT" | "NOTBUSY" => StatusCode::CONFLICT,
        "APPLIED" => StatusCode::GONE,
        "MISMATCH" => StatusCode::UNPROCESSABLE_ENTITY,
        "MOVED" => StatusCode::MISDIRECTED_REQUEST,
        // The command was not executed: the client can retry later or on another node.
        "CLUSTERDOWN" | "TRYAGAIN" | "BUSY" | "LOADING" | "MISCONF" | "NOREPLICAS" | "SHUTDOWN" => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        // The write may or may not have been applied.
        "UNCERTAIN" => StatusCode::GATEWAY_TIMEOUT,
        "OOM" => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::BAD_REQUEST,
    }
}

/// A 200 response with the given content type.
pub fn ok_response(content_type: &'static str, body: impl Into<ResponseBody>) -> HttpResponse {
    let mut response = Response::new(body.into());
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
            let response = HttpError::from_resp_error(text.into()).into_response();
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
            ("OOM command not allowed", 507, ""),
            ("without a code", 400, ""),
        ] {
            assert_eq!(convert(text), (status, headers.to_string()), "{text}");
        }
        let plain = HttpError::bad_request("no such thing").json();
        assert_eq!(
            plain,
            json!({ "code": "ERR", "error": "ERR no such thing" })
        );
    }
}
