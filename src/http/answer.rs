//! What a request is answered with, and how an error of the engine looks to a proxy.

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};

use crate::embed::Error;

use super::body::Payload;

pub type Answer = Response<Payload>;
pub type Outcome = Result<Answer, Refusal>;

/// Where the leader is, beside status 421.
const LEADER: HeaderName = HeaderName::from_static("quorate-leader");

/// What a browser is told to ask its user for.
const CHALLENGE: &str = "Basic realm=\"quorate\", charset=\"UTF-8\"";

/// Why a request was not carried out: a status, and a text whose first word says it, as in RESP.
#[derive(Debug)]
pub struct Refusal {
    pub status: StatusCode,
    text: String,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Refusal {
    /// With the code word `ERR`, where `text` has none.
    pub fn new(status: StatusCode, text: impl Into<String>) -> Refusal {
        let text = text.into();
        let has_code = code_of(&text).is_some();
        Refusal {
            status,
            text: if has_code {
                text
            } else {
                format!("ERR {text}")
            },
            headers: Vec::new(),
        }
    }

    pub fn bad_request(text: impl Into<String>) -> Refusal {
        Refusal::new(StatusCode::BAD_REQUEST, text)
    }

    /// As the engine would say it: `text` begins with the code word.
    pub fn of_text(text: String) -> Refusal {
        let refusal = Refusal::new(status_of(&text), text);
        match refusal.status {
            StatusCode::UNAUTHORIZED => refusal.with(header::WWW_AUTHENTICATE, CHALLENGE),
            StatusCode::SERVICE_UNAVAILABLE => refusal.with(header::RETRY_AFTER, "1"),
            StatusCode::MISDIRECTED_REQUEST => {
                let leader = refusal
                    .text
                    .split(' ')
                    .nth(2)
                    .unwrap_or_default()
                    .to_string();
                refusal.with(LEADER, &leader)
            }
            _ => refusal,
        }
    }

    pub fn with(mut self, name: HeaderName, value: &str) -> Refusal {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.push((name, value));
        }
        self
    }

    /// The error as JSON.
    pub fn json(&self) -> Value {
        json!({ "code": code_of(&self.text), "error": self.text })
    }

    pub fn answer(self) -> Answer {
        let mut answer = with_json(&self.json());
        *answer.status_mut() = self.status;
        answer.headers_mut().extend(self.headers);
        answer
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal::of_text(error.text().to_string())
    }
}

/// The code word that a text begins with.
fn code_of(text: &str) -> Option<&str> {
    let word = text.split(' ').next()?;
    let is_code = word.len() > 1 && word.bytes().all(|byte| byte.is_ascii_uppercase());
    is_code.then_some(word)
}

/// What an error means to whoever knows HTTP alone.
fn status_of(text: &str) -> StatusCode {
    match code_of(text).unwrap_or_default() {
        "NOAUTH" | "WRONGPASS" => StatusCode::UNAUTHORIZED,
        "NOPERM" | "DENIED" => StatusCode::FORBIDDEN,
        "WRONGTYPE" | "BUSYKEY" | "BUSYGROUP" | "EXECABORT" | "NOTBUSY" => StatusCode::CONFLICT,
        "MOVED" => StatusCode::MISDIRECTED_REQUEST,
        // Nothing was done: another node, or a later time, may take it.
        "CLUSTERDOWN" | "TRYAGAIN" | "BUSY" | "LOADING" | "MISCONF" | "NOREPLICAS" | "SHUTDOWN" => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        // It was done, or it was not.
        "UNCERTAIN" => StatusCode::GATEWAY_TIMEOUT,
        "OOM" => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::BAD_REQUEST,
    }
}

/// 200 with this content.
pub fn with_type(kind: &'static str, body: impl Into<Payload>) -> Answer {
    let mut answer = Response::new(body.into());
    let kind = HeaderValue::from_static(kind);
    answer.headers_mut().insert(header::CONTENT_TYPE, kind);
    answer
}

pub fn with_json(value: &Value) -> Answer {
    with_type("application/json", value.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_understands_the_engines_errors() {
        let refused = |text: &str| {
            let answer = Refusal::of_text(text.into()).answer();
            let shown = |name: HeaderName| {
                let value = answer.headers().get(name);
                value
                    .map_or("", |value| value.to_str().unwrap())
                    .to_string()
            };
            let more = [LEADER, header::RETRY_AFTER, header::WWW_AUTHENTICATE].map(shown);
            (answer.status().as_u16(), more.concat())
        };
        for (text, status, more) in [
            ("ERR syntax error", 400, ""),
            ("NOAUTH Authentication required.", 401, CHALLENGE),
            ("NOPERM no", 403, ""),
            ("WRONGTYPE Operation", 409, ""),
            ("MOVED 7 10.0.0.1:6379", 421, "10.0.0.1:6379"),
            ("CROSSSLOT Keys in request", 400, ""),
            ("CLUSTERDOWN no leader is known", 503, "1"),
            ("UNCERTAIN it may be done", 504, ""),
            ("OOM command not allowed", 507, ""),
            ("without a code", 400, ""),
        ] {
            assert_eq!(refused(text), (status, more.to_string()), "{text}");
        }
        let plain = Refusal::bad_request("no such thing").json();
        assert_eq!(
            plain,
            json!({ "code": "ERR", "error": "ERR no such thing" })
        );
    }
}
