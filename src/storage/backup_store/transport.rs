//! Sends the requests of `object_store` with `reqwest`, which honours `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and
//! `NO_PROXY`.
//!
//! `object_store` has such an adapter too, but it compiles an HTTP/2 stack and needs a process-wide TLS provider, which
//! the embedding application must be free to choose.

use std::error::Error;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::BodyExt;
use hyper::{Method, Uri};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use reqwest::{Body, Client};
use rustls::ClientConfig;

use crate::base::sync::Mutex;
use crate::net::http_client;
use crate::net::tls;

/// The timeout for completing a multipart upload, which can take long.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(3600);

/// The timeout of any other request: this time, plus what its body takes at the lowest rate. An archive that waits for
/// a dead connection falls behind. For a `GET` it ends when the response starts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 24_000;

/// The environment variable that names a CA bundle, as in the AWS tools.
const CA_BUNDLE_VAR: &str = "AWS_CA_BUNDLE";

/// An HTTP client that opens a connection for each request. The tokio runtime runs only while a caller blocks on a
/// bucket operation, so it would not notice that an idle connection was closed.
#[derive(Clone, Default)]
pub struct Transport {
    tls: Arc<Mutex<Option<LoadedTlsConfig>>>,
}

/// With the [`tls::reload_count`] at which it was loaded.
type LoadedTlsConfig = (u64, Arc<ClientConfig>);

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

impl Transport {
    /// Loads the trusted CA certificates, at the first call and after a reload. Blocks.
    fn tls_config(&self) -> Result<Arc<ClientConfig>, String> {
        let (mut cached, count) = (self.tls.lock(), tls::reload_count());
        if let Some((_, config)) = cached.as_ref().filter(|(loaded_at, _)| *loaded_at == count) {
            return Ok(config.clone());
        }
        let ca_bundle = std::env::var_os(CA_BUNDLE_VAR);
        let config = tls::client_config(ca_bundle.as_deref().map(Path::new), None, None)?;
        *cached = Some((count, config.clone()));
        Ok(config)
    }

    fn build_client(&self, uri: &Uri) -> Result<Client, Box<dyn Error + Send + Sync>> {
        let tls = match self.tls_config() {
            Ok(tls) => tls,
            Err(reason) if uri.scheme_str() == Some("https") => return Err(reason.into()),
            Err(_) => tls::client_config_without_roots()?,
        };
        let mut builder = http_client::builder(&tls);
        if uri.host().is_some_and(is_instance_metadata_host) {
            builder = builder.no_proxy();
        }
        Ok(builder.build()?)
    }
}

/// Whether `host` is a link-local or EC2 instance metadata address, from which cloud credentials are fetched. Through a
/// proxy, such a request would return the credentials of the proxy's machine.
fn is_instance_metadata_host(host: &str) -> bool {
    let is_ec2 = |address: Ipv6Addr| address.segments()[..2] == [0xfd00, 0xec2];
    match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_unicast_link_local() || is_ec2(address),
        Err(_) => false,
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let client = self.build_client(request.uri());
        let client =
            client.map_err(|reason| HttpError::new_boxed(HttpErrorKind::Unknown, reason))?;
        let upload_s = request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND_MIN;
        let (method, query) = (request.method().clone(), request.uri().query());
        let limit = match method == Method::POST
            && query.is_some_and(|query| query.contains("uploadId="))
        {
            true => COMPLETION_TIMEOUT,
            false => RESPONSE_TIMEOUT + Duration::from_secs(upload_s),
        };
        let request = request.map(Body::wrap).try_into().map_err(to_http_error)?;
        let exchange = async {
            let response = client.execute(request).await.map_err(to_http_error)?;
            let (head, body) = hyper::Response::<Body>::from(response).into_parts();
            let body = HttpResponseBody::new(body.map_err(to_http_error));
            // The reader of a download or a listing has its own timeout.
            let body = match method == Method::GET && head.status.is_success() {
                true => body,
                false => body.bytes().await?.into(),
            };
            Ok(HttpResponse::from_parts(head, body))
        };
        let response = tokio::time::timeout(limit, exchange).await;
        response.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }
}

/// Converts a `reqwest` error. The kind of the result tells `object_store` whether to retry.
fn to_http_error(error: reqwest::Error) -> HttpError {
    let kind = if error.is_builder() {
        HttpErrorKind::Unknown
    } else if error.is_connect() {
        HttpErrorKind::Connect
    } else {
        HttpErrorKind::Interrupted
    };
    HttpError::new_boxed(kind, http_client::format_error_chain(error).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_instance_metadata_hosts_bypass_the_proxy() {
        for host in ["169.254.0.1", "[fe80::1]", "[fd00:ec2::1]"] {
            assert!(is_instance_metadata_host(host), "{host}");
        }
        for host in ["127.0.0.1", "10.0.0.1", "[fd00::1]", "storage.example"] {
            assert!(!is_instance_metadata_host(host), "{host}");
        }
    }
}
