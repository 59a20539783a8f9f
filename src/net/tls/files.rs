//! Reads certificates and keys from PEM files.

use std::fs;
use std::path::{Path, PathBuf};

use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument};
use rustls::RootCertStore;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::ParsedCertificate;

/// The PEM header of a key with legacy (not PKCS #8) encryption.
const LEGACY_ENCRYPTION_HEADER: &str = "Proc-Type: 4,ENCRYPTED";

pub(super) fn path_error(path: &Path, error: &dyn std::fmt::Display) -> String {
    format!("{}: {error}", path.display())
}

/// Loads the certificates in a PEM file, which must have at least one. Uses blocking I/O.
///
/// # Errors
/// If the file is unreadable or invalid. The message includes its path.
pub fn load_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    let found: Vec<_> = found.map_err(|error| path_error(path, &error))?;
    if found.is_empty() {
        return Err(path_error(path, &"no certificate"));
    }
    Ok(found)
}

/// Whether the first certificate in a PEM file is valid for `host`, a name or an IP address. Uses blocking I/O.
pub fn is_certificate_valid_for(path: &Path, host: &str) -> bool {
    let (Ok(chain), Ok(name)) = (load_certificates(path), ServerName::try_from(host)) else {
        return false;
    };
    let certificate = ParsedCertificate::try_from(&chain[0]);
    certificate.is_ok_and(|certificate| verify_server_name(&certificate, &name).is_ok())
}

/// Loads the CA certificates in `file` and in all files of `folder`. Uses blocking I/O.
///
/// # Errors
/// If `file` or `folder` is unreadable or invalid, or no certificate is found. The message includes the path.
pub fn load_root_store(
    file: Option<&Path>,
    folder: Option<&Path>,
) -> Result<RootCertStore, String> {
    let mut store = RootCertStore::empty();
    let mut add = |path: &Path, found: Vec<CertificateDer<'static>>| {
        let mut found = found.into_iter();
        found.try_for_each(|certificate| {
            store
                .add(certificate)
                .map_err(|error| path_error(path, &error))
        })
    };
    if let Some(file) = file {
        add(file, load_certificates(file)?)?;
    }
    if let Some(folder) = folder {
        let items = fs::read_dir(folder).map_err(|error| path_error(folder, &error))?;
        let mut paths: Vec<PathBuf> = items.flatten().map(|item| item.path()).collect();
        paths.sort();
        for path in paths {
            // Skip files without certificates, such as revocation lists.
            if let Ok(found) = load_certificates(&path) {
                add(&path, found)?;
            }
        }
        if store.is_empty() {
            return Err(path_error(folder, &"no certificate in any of its files"));
        }
    }
    Ok(store)
}

/// Loads the private key in a PEM file. Uses blocking I/O, and takes about 0.1 s if the key must be decrypted with
/// `password`.
///
/// # Errors
/// If the file is unreadable or invalid. The message includes its path.
pub fn load_private_key(
    path: &Path,
    password: Option<&str>,
) -> Result<PrivateKeyDer<'static>, String> {
    let text = fs::read(path).map_err(|error| path_error(path, &error))?;
    if !contains(&text, b"-----BEGIN ENCRYPTED PRIVATE KEY-----") {
        if contains(&text, LEGACY_ENCRYPTION_HEADER.as_bytes()) {
            let advice = "legacy key encryption is not supported; convert it with 'openssl pkcs8 -topk8 -in KEY \
                 -out NEW'";
            return Err(path_error(path, &advice));
        }
        return PrivateKeyDer::from_pem_slice(&text).map_err(|error| path_error(path, &error));
    }
    let password =
        password.ok_or_else(|| path_error(path, &"the key is encrypted: set tls-key-file-pass"))?;
    let text = String::from_utf8_lossy(&text);
    let section = text
        .find("-----BEGIN ENCRYPTED")
        .map_or("", |start| &text[start..]);
    let (_, document) =
        SecretDocument::from_pem(section).map_err(|error| path_error(path, &error))?;
    let encrypted = EncryptedPrivateKeyInfo::try_from(document.as_bytes());
    let encrypted = encrypted.map_err(|error| path_error(path, &error))?;
    let key = encrypted.decrypt(password);
    let key =
        key.map_err(|_| path_error(path, &"cannot decrypt the key with tls-key-file-pass"))?;
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(text, part).is_some()
}
