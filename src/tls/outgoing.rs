//! What this process says of itself to a server that it connects to.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::ring::default_provider;
use rustls::{ClientConfig, RootCertStore};

use super::files::{at, authorities, certificates, private_key};

/// A certificate that is shown, with its key and the key's password.
pub struct Shown<'p> {
    pub certificate: &'p Path,
    pub key: &'p Path,
    pub password: Option<&'p str>,
}

/// How to connect to a server whose certificate is one of these authorities'; without a file and a folder, of
/// the system's. Blocks.
///
/// # Errors
/// What is wrong with the files, in one line.
pub fn client(
    file: Option<&Path>,
    folder: Option<&Path>,
    shown: Option<Shown<'_>>,
) -> Result<Arc<ClientConfig>, String> {
    let authorities = match (file, folder) {
        (None, None) => system_authorities()?,
        _ => authorities(file, folder)?,
    };
    configure(authorities, shown)
}

/// A configuration that trusts no server, for a client that makes only plain connections.
///
/// # Errors
/// As [`client`].
pub fn client_without_authorities() -> Result<Arc<ClientConfig>, String> {
    configure(RootCertStore::empty(), None)
}

/// The system's certificate store, or what `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
fn system_authorities() -> Result<RootCertStore, String> {
    let found = rustls_native_certs::load_native_certs();
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(found.certs);
    if store.is_empty() {
        let why = found.errors.first().map(|error| format!(": {error}"));
        let why = why.unwrap_or_default();
        return Err(format!("the system's certificate store is empty{why}"));
    }
    Ok(store)
}

fn configure(
    authorities: RootCertStore,
    shown: Option<Shown<'_>>,
) -> Result<Arc<ClientConfig>, String> {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    let builder = builder.with_root_certificates(authorities);
    Ok(Arc::new(match shown {
        None => builder.with_no_client_auth(),
        Some(shown) => {
            let chain = certificates(shown.certificate)?;
            let key = private_key(shown.key, shown.password)?;
            let built = builder.with_client_auth_cert(chain, key);
            built.map_err(|error| at(shown.certificate, &error))?
        }
    }))
}
