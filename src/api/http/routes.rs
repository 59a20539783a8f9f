//! Routes requests to their handlers.

use hyper::body::Incoming;
use hyper::header;
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};

use super::api::{self, ApiRequest};
use super::auth::ConnectionInfo;
use super::body::ResponseBody;
use super::console::{open_or_close_session, run_line, serve_console};
use super::query::Query;
use super::response::{HttpError, HttpResponse, HttpResult};
use super::state::HttpState;
use super::{auth, health};

/// An endpoint, selected by the request path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    Liveness,
    Readiness,
    Metrics,
    Console,
    ConsoleSession,
    ConsoleLine,
    OpenApi,
    ListKeys,
    SingleKey,
    Command,
    Subscribe,
    Changes,
}

impl Route {
    fn from_path(path: &str) -> Option<Route> {
        Some(match path {
            "/healthz" => Route::Liveness,
            "/readyz" => Route::Readiness,
            "/" => Route::Console,
            "/console/session" => Route::ConsoleSession,
            "/console/line" => Route::ConsoleLine,
            "/metrics" => Route::Metrics,
            "/v1/openapi.json" => Route::OpenApi,
            "/v1/keys" => Route::ListKeys,
            "/v1/command" => Route::Command,
            "/v1/subscribe" => Route::Subscribe,
            "/v1/changes" => Route::Changes,
            _ if path.starts_with(api::KEY_PATH_PREFIX) => Route::SingleKey,
            _ => return None,
        })
    }

    /// The allowed methods, formatted for the `Allow` header.
    fn allowed_methods(self) -> &'static str {
        match self {
            Route::SingleKey => "GET, HEAD, PUT, DELETE",
            Route::Command | Route::ConsoleLine => "POST",
            Route::ConsoleSession => "POST, DELETE",
            Route::Subscribe | Route::Changes => "GET",
            _ => "GET, HEAD",
        }
    }

    fn allows(self, method: &Method) -> bool {
        self.allowed_methods()
            .split(", ")
            .any(|allowed| allowed == method.as_str())
    }
}

/// Handles a request, and converts an error into an error response.
pub async fn handle_request(
    state: &HttpState,
    connection: &ConnectionInfo,
    request: Request<Incoming>,
) -> HttpResponse {
    let (parts, body) = request.into_parts();
    let is_head = parts.method == Method::HEAD;
    let mut response = route(state, connection, parts, body)
        .await
        .unwrap_or_else(HttpError::into_response);
    if is_head && !response.headers().contains_key(header::CONTENT_LENGTH) {
        let length = hyper::body::Body::size_hint(response.body())
            .exact()
            .unwrap_or(0);
        response
            .headers_mut()
            .insert(header::CONTENT_LENGTH, length.into());
        *response.body_mut() = ResponseBody::from("");
    }
    response
}

async fn route(
    state: &HttpState,
    connection: &ConnectionInfo,
    parts: Parts,
    body: Incoming,
) -> HttpResult {
    let path = parts.uri.path();
    let Some(endpoint) = Route::from_path(path) else {
        return Err(HttpError::new(
            StatusCode::NOT_FOUND,
            format!("not found: {path}"),
        ));
    };
    if !endpoint.allows(&parts.method) {
        let text = format!(
            "method not allowed: {path} takes {}",
            endpoint.allowed_methods()
        );
        let error = HttpError::new(StatusCode::METHOD_NOT_ALLOWED, text);
        return Err(error.with_header(header::ALLOW, endpoint.allowed_methods()));
    }
    let query = Query::parse(parts.uri.query())?;
    if matches!(endpoint, Route::Liveness | Route::Readiness) {
        auth::check_origin(connection, &parts)?;
        return match endpoint {
            Route::Liveness => query
                .reject_unknown_parameters()
                .map(|()| health::liveness(state)),
            _ => health::readiness(state, query).await,
        };
    }
    let identity = auth::check_request(state, connection, &parts)?;
    let permit = state.admit_request()?;
    let request = ApiRequest {
        state,
        identity,
        query,
        parts,
        body,
    };
    // Every request moves this future several times, so the handlers with a large state are boxed.
    let response = match endpoint {
        Route::Liveness | Route::Readiness => unreachable!("answered above"),
        Route::Metrics => Box::pin(api::serve_metrics(request)).await,
        Route::Console => Box::pin(serve_console(request)).await,
        Route::ConsoleSession => Box::pin(open_or_close_session(request)).await,
        Route::ConsoleLine => Box::pin(run_line(request)).await,
        Route::OpenApi => Box::pin(api::serve_openapi(request)).await,
        Route::ListKeys => Box::pin(api::list_keys(request)).await,
        Route::SingleKey => api::handle_key(request).await,
        Route::Command => Box::pin(api::execute_commands(request)).await,
        Route::Subscribe => Box::pin(api::subscribe(request)).await,
        Route::Changes => Box::pin(api::stream_changes(request)).await,
    };
    Ok(response?.map(|body| body.with_permit(permit)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_openapi_operation_has_a_route() {
        let described: serde_json::Value = serde_json::from_str(api::OPENAPI_JSON).unwrap();
        let paths = described["paths"].as_object().unwrap();
        assert!(paths.contains_key("/v1/keys/{key}"));
        for (path, operations) in paths {
            let endpoint = Route::from_path(path).unwrap_or_else(|| panic!("nothing is at {path}"));
            let methods = operations.as_object().unwrap().keys();
            for method in methods.filter(|name| *name != "parameters") {
                let method = method.to_uppercase().parse().unwrap();
                assert!(endpoint.allows(&method), "{method} {path}");
            }
        }
    }
}
