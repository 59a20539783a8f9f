//! Which path is answered by what.

use std::rc::Rc;

use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};

use super::answer::{Answer, Outcome, Refusal};
use super::api::{self, Asked};
use super::auth::Visitor;
use super::body::Payload;
use super::console::console;
use super::query::Query;
use super::site::Site;
use super::{auth, health};

/// What no browser is to do with an answer, whatever it holds.
fn precautions() -> [(HeaderName, &'static str); 6] {
    let same_origin = HeaderName::from_static("cross-origin-resource-policy");
    [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (same_origin, "same-origin"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "no-referrer"),
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; sandbox",
        ),
        (header::CACHE_CONTROL, "no-store"),
    ]
}

/// What there is, by what a path begins with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Alive,
    Ready,
    Metrics,
    Console,
    OpenApi,
    Keys,
    Key,
    Command,
    Subscribe,
    Changes,
}

impl Place {
    fn of(path: &str) -> Option<Place> {
        Some(match path {
            "/healthz" => Place::Alive,
            "/readyz" => Place::Ready,
            "/" => Place::Console,
            "/metrics" => Place::Metrics,
            "/v1/openapi.json" => Place::OpenApi,
            "/v1/keys" => Place::Keys,
            "/v1/command" => Place::Command,
            "/v1/subscribe" => Place::Subscribe,
            "/v1/changes" => Place::Changes,
            _ if path.starts_with(api::KEY_PATH) => Place::Key,
            _ => return None,
        })
    }

    /// As a header names them.
    fn methods(self) -> &'static str {
        match self {
            Place::Key => "GET, HEAD, PUT, DELETE",
            Place::Command => "POST",
            Place::Subscribe | Place::Changes => "GET",
            _ => "GET, HEAD",
        }
    }

    fn takes(self, method: &Method) -> bool {
        self.methods().split(", ").any(|one| one == method.as_str())
    }
}

/// Answers a request, whatever it is.
pub async fn answer(site: Rc<Site>, visitor: Visitor, request: Request<Incoming>) -> Answer {
    let (parts, body) = request.into_parts();
    let is_head = parts.method == Method::HEAD;
    let mut answer = route(&site, visitor, parts, body)
        .await
        .unwrap_or_else(Refusal::answer);
    for (name, value) in precautions() {
        let value = HeaderValue::from_static(value);
        answer.headers_mut().entry(name).or_insert(value);
    }
    if is_head && !answer.headers().contains_key(header::CONTENT_LENGTH) {
        let length = hyper::body::Body::size_hint(answer.body())
            .exact()
            .unwrap_or(0);
        answer
            .headers_mut()
            .insert(header::CONTENT_LENGTH, length.into());
        *answer.body_mut() = Payload::from("");
    }
    answer
}

async fn route(site: &Site, visitor: Visitor, parts: Parts, body: Incoming) -> Outcome {
    let path = parts.uri.path();
    let Some(place) = Place::of(path) else {
        return Err(Refusal::new(
            StatusCode::NOT_FOUND,
            format!("not found: {path}"),
        ));
    };
    if !place.takes(&parts.method) {
        let text = format!("method not allowed: {path} takes {}", place.methods());
        let refusal = Refusal::new(StatusCode::METHOD_NOT_ALLOWED, text);
        return Err(refusal.with(header::ALLOW, place.methods()));
    }
    let query = Query::read(parts.uri.query())?;
    if matches!(place, Place::Alive | Place::Ready) {
        auth::check_origin(visitor, &parts)?;
        return match place {
            Place::Alive => query.finish().map(|()| health::alive(site)),
            _ => health::ready(site, query).await,
        };
    }
    let claim = auth::look_at(site, visitor, &parts)?;
    let asked = Asked {
        site,
        claim,
        query,
        parts,
        body,
    };
    match place {
        Place::Alive | Place::Ready => unreachable!("answered above"),
        Place::Metrics => api::metrics(asked).await,
        Place::Console => console(asked).await,
        Place::OpenApi => api::openapi(asked).await,
        Place::Keys => api::keys(asked).await,
        Place::Key => api::key(asked).await,
        Place::Command => api::command(asked).await,
        Place::Subscribe => api::subscribe(asked).await,
        Place::Changes => api::changes(asked).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_described_is_there() {
        let described: serde_json::Value = serde_json::from_str(api::OPENAPI).unwrap();
        let paths = described["paths"].as_object().unwrap();
        assert!(paths.contains_key("/v1/keys/{key}"));
        for (path, operations) in paths {
            let place = Place::of(path).unwrap_or_else(|| panic!("nothing is at {path}"));
            let methods = operations.as_object().unwrap().keys();
            for method in methods.filter(|name| *name != "parameters") {
                let method = method.to_uppercase().parse().unwrap();
                assert!(place.takes(&method), "{method} {path}");
            }
        }
    }
}
