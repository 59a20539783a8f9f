//! The HTTP client, on `reqwest`, for object stores and the Kubernetes API. It follows no redirects.

use std::error::Error;
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder};
use rustls::ClientConfig;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a client builder. It honours the proxy environment variables unless the caller turns that off.
pub fn builder(tls: &ClientConfig) -> ClientBuilder {
    Client::builder()
        .tls_backend_preconfigured(tls.clone())
        .connect_timeout(CONNECT_TIMEOUT)
        .redirect(Policy::none())
}

/// Formats an error with its chain of causes, because `reqwest`'s own message names only the stage that failed. The URL
/// is left out.
pub fn format_error_chain(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}
