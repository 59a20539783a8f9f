//! The web console: one self-contained page. It uses only the `/v1` API, as the user who opened it.

use std::sync::LazyLock;

use hyper::header;

use super::api::ApiRequest;
use super::query::RequestOptions;
use super::response::{HttpResult, ok_response};
use super::session::HttpSession;

const STYLE: &str = include_str!("style.css");

const SCRIPT: &str = concat!(
    include_str!("page.js"),
    include_str!("plot.js"),
    include_str!("cluster.js"),
    include_str!("load.js"),
    include_str!("lists.js"),
    include_str!("keys.js"),
    include_str!("line.js"),
);

static PAGE: LazyLock<String> = LazyLock::new(|| {
    let page = include_str!("page.html").replacen("STYLE", STYLE, 1);
    page.replacen("SCRIPT", SCRIPT, 1)
});

/// `GET /`
pub async fn serve_console(request: ApiRequest<'_>) -> HttpResult {
    request.query.reject_unknown_parameters()?;
    let session =
        HttpSession::open(request.state, request.identity, RequestOptions::default()).await?;
    session.check_authenticated().await?;
    // The nonce lets only the page's own scripts run, whatever a displayed value contains.
    let nonce = format!("{:032x}", rand::random::<u128>());
    let page = PAGE.replace("nonce=\"NONCE\"", &format!("nonce=\"{nonce}\""));
    let mut response = ok_response("text/html; charset=utf-8", page.into_bytes());
    let policy = format!(
        "default-src 'none'; connect-src 'self'; img-src data:; script-src 'nonce-{nonce}'; \
         style-src 'nonce-{nonce}'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );
    if let Ok(policy) = policy.parse() {
        response
            .headers_mut()
            .insert(header::CONTENT_SECURITY_POLICY, policy);
    }
    Ok(response)
}
