//! TLS client configuration, for connections to other servers.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::ring::default_provider;
use rustls::{ClientConfig, RootCertStore};

use super::files::{load_certificates, load_private_key, load_root_store, path_error};

/// A client certificate, with its key and the key's password.
pub struct ClientIdentity<'p> {
    pub certificate: &'p Path,
    pub key: &'p Path,
    pub password: Option<&'p str>,
}

/// Builds a client configuration that trusts the CAs in `file` and `folder`, or the system's CAs if neither is given.
/// Uses blocking I/O.
///
/// # Errors
/// A one-line message if a file is invalid.
pub fn client_config(
    file: Option<&Path>,
    folder: Option<&Path>,
    identity: Option<ClientIdentity<'_>>,
) -> Result<Arc<ClientConfig>, String> {
    let roots = match (file, folder) {
        (None, None) => system_roots()?,
        _ => load_root_store(file, folder)?,
    };
    build_config(roots, identity)
}

/// Builds a configuration that trusts no server, for a client that requires a TLS configuration but makes only
/// unencrypted connections.
///
/// # Errors
/// The same as for [`client_config`].
pub fn client_config_without_roots() -> Result<Arc<ClientConfig>, String> {
    build_config(RootCertStore::empty(), None)
}

/// Loads the system's CA certificates, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` point to.
fn system_roots() -> Result<RootCertStore, String> {
    let found = rustls_native_certs::load_native_certs();
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(found.certs);
    if store.is_empty() {
        let reason = found.errors.first().map(|error| format!(": {error}"));
        let reason = reason.unwrap_or_default();
        return Err(format!("the system's certificate store is empty{reason}"));
    }
    Ok(store)
}

fn build_config(
    roots: RootCertStore,
    identity: Option<ClientIdentity<'_>>,
) -> Result<Arc<ClientConfig>, String> {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    let builder = builder.with_root_certificates(roots);
    Ok(Arc::new(match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let chain = load_certificates(identity.certificate)?;
            let key = load_private_key(identity.key, identity.password)?;
            let built = builder.with_client_auth_cert(chain, key);
            built.map_err(|error| path_error(identity.certificate, &error))?
        }
    }))
}
