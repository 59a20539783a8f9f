//! TLS settings for client connections, and the rustls server configuration built from them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{Ticketer, default_provider};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ServerSessionMemoryCache, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};

use crate::base::config::Config;
use crate::base::limits::TLS_SESSIONS_MAX;

use super::cipher_list;
use super::files::{load_certificates, load_private_key, load_root_store, path_error};

/// The `tls-*` directives, except the port.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    certificate: PathBuf,
    key: PathBuf,
    key_password: Option<String>,
    ca_file: Option<PathBuf>,
    ca_dir: Option<PathBuf>,
    client_auth: ClientAuth,
    /// Protocol names such as `TLSv1.3`; empty for all safe ones.
    protocols: String,
    /// Colon-separated cipher names for TLS 1.2 and for TLS 1.3; empty for all safe ones.
    ciphers: [String; 2],
    caches_sessions: bool,
}

/// Whether clients must present a certificate (`tls-auth-clients`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientAuth {
    Required,
    /// A certificate is verified if the client presents one.
    Optional,
    Disabled,
}

impl Settings {
    pub fn from_config(config: &Config) -> Settings {
        let texts = config.client_tls();
        let path = |text: &str| (!text.is_empty()).then(|| config.input_path(text).into());
        Settings {
            certificate: config.input_path(texts.certificate).into(),
            key: config.input_path(texts.key).into(),
            key_password: texts.key_password.map(Into::into),
            ca_file: path(texts.ca_file),
            ca_dir: path(texts.ca_dir),
            client_auth: match texts.auth_clients {
                "no" => ClientAuth::Disabled,
                "optional" => ClientAuth::Optional,
                _ => ClientAuth::Required,
            },
            protocols: texts.protocols.into(),
            ciphers: [texts.ciphers.into(), texts.cipher_suites.into()],
            caches_sessions: texts.session_caching,
        }
    }

    /// The same settings, for clients that authenticate by password instead of a certificate.
    pub fn without_client_certificates(self) -> Settings {
        Settings {
            client_auth: ClientAuth::Disabled,
            ..self
        }
    }

    /// The modification times of the certificate and key files.
    pub fn modified_times(&self) -> [Option<SystemTime>; 2] {
        let modified = |path: &PathBuf| std::fs::metadata(path).ok()?.modified().ok();
        [modified(&self.certificate), modified(&self.key)]
    }

    /// Reads the certificate and key files with blocking I/O, and builds the server configuration.
    ///
    /// # Errors
    /// A one-line message if a setting or file is invalid or missing.
    pub fn load_server_config(&self) -> Result<Arc<ServerConfig>, String> {
        if self.certificate.as_os_str().is_empty() || self.key.as_os_str().is_empty() {
            return Err("TLS for clients needs tls-cert-file and tls-key-file".into());
        }
        let versions = parse_protocols(&self.protocols)?;
        let provider = Arc::new(self.crypto_provider(&versions)?);
        let verifier = self.client_verifier(&provider)?;
        let chain = load_certificates(&self.certificate)?;
        let key = load_private_key(&self.key, self.key_password.as_deref())?;
        let invalid = |error: rustls::Error| path_error(&self.certificate, &error);
        let builder = ServerConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(&versions).map_err(invalid)?;
        let builder = match verifier {
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };
        let server = builder.with_single_cert(chain, key);
        let mut server = server.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                let key = self.key.display();
                path_error(
                    &self.certificate,
                    &format!("the key in {key} does not match the certificate"),
                )
            }
            error => invalid(error),
        })?;
        match self.caches_sessions {
            true => {
                server.ticketer = Ticketer::new().map_err(invalid)?;
                server.session_storage = ServerSessionMemoryCache::new(TLS_SESSIONS_MAX);
            }
            false => {
                server.session_storage = Arc::new(NoServerSessionStorage {});
                server.send_tls13_tickets = 0;
            }
        }
        Ok(server.into())
    }

    fn client_verifier(
        &self,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Option<Arc<dyn ClientCertVerifier>>, String> {
        if self.client_auth == ClientAuth::Disabled {
            return Ok(None);
        }
        let (file, folder) = (&self.ca_file, &self.ca_dir);
        let Some(ca_path) = file.as_ref().or(folder.as_ref()) else {
            let text = "client certificates are required, but no CA is configured: set tls-ca-cert-file or \
                 tls-ca-cert-dir, or tls-auth-clients no";
            return Err(text.into());
        };
        let roots = Arc::new(load_root_store(file.as_deref(), folder.as_deref())?);
        let builder = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
        let builder = match self.client_auth {
            ClientAuth::Optional => builder.allow_unauthenticated(),
            _ => builder,
        };
        let verifier = builder
            .build()
            .map_err(|error| path_error(ca_path, &error))?;
        Ok(Some(verifier))
    }

    /// A crypto provider with only the configured ciphers. Their configured order is ignored, because the client's
    /// preference decides.
    fn crypto_provider(
        &self,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<CryptoProvider, String> {
        let mut provider = default_provider();
        for (version, requested) in [&TLS12, &TLS13].into_iter().zip(&self.ciphers) {
            if !versions.contains(&version) {
                continue;
            }
            let has_version = |suite: &SupportedCipherSuite| suite.version() == version;
            let is_requested = |suite: &SupportedCipherSuite| {
                cipher_list::is_enabled(requested, openssl_name(suite))
            };
            if !provider
                .cipher_suites
                .iter()
                .any(|one| has_version(one) && is_requested(one))
            {
                let supported = provider
                    .cipher_suites
                    .iter()
                    .filter(|one| has_version(one))
                    .map(openssl_name);
                let supported = supported.collect::<Vec<_>>().join(":");
                return Err(format!(
                    "no supported cipher in '{requested}'; supported: {supported}"
                ));
            }
            provider
                .cipher_suites
                .retain(|one| !has_version(one) || is_requested(one));
        }
        Ok(provider)
    }
}

impl std::fmt::Debug for Settings {
    /// Omits the key's password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (certificate, key) = (&self.certificate, &self.key);
        write!(f, "Settings({}, {})", certificate.display(), key.display())
    }
}

/// A cipher's OpenSSL name, which Redis uses too.
fn openssl_name(suite: &SupportedCipherSuite) -> &'static str {
    match suite.suite() {
        CipherSuite::TLS13_AES_128_GCM_SHA256 => "TLS_AES_128_GCM_SHA256",
        CipherSuite::TLS13_AES_256_GCM_SHA384 => "TLS_AES_256_GCM_SHA384",
        CipherSuite::TLS13_CHACHA20_POLY1305_SHA256 => "TLS_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 => "ECDHE-ECDSA-AES128-GCM-SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384 => "ECDHE-ECDSA-AES256-GCM-SHA384",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256 => {
            "ECDHE-ECDSA-CHACHA20-POLY1305"
        }
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 => "ECDHE-RSA-AES128-GCM-SHA256",
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384 => "ECDHE-RSA-AES256-GCM-SHA384",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 => "ECDHE-RSA-CHACHA20-POLY1305",
        _ => "?",
    }
}

/// Parses `tls-protocols`, case-insensitively.
fn parse_protocols(words: &str) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let mut found = Vec::new();
    for word in words.split_ascii_whitespace() {
        match &word.to_ascii_lowercase()[..] {
            "tlsv1.3" => found.push(&TLS13),
            "tlsv1.2" => found.push(&TLS12),
            // These versions are unsupported. They are ignored, because Redis configurations list them with newer ones.
            "tlsv1" | "tlsv1.1" => {}
            _ => {
                return Err(format!(
                    "tls-protocols: unknown protocol '{word}', expected TLSv1.2 or TLSv1.3"
                ));
            }
        }
    }
    match (found.is_empty(), words.trim().is_empty()) {
        (true, true) => Ok(vec![&TLS13, &TLS12]),
        (true, false) => Err("tls-protocols must include TLSv1.2 or TLSv1.3".into()),
        (false, _) => Ok(found),
    }
}
