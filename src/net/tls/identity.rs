//! The certificate chain and key that this process presents, and when that chain expires.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_parser::certificate::X509Certificate;

use crate::base::clock::format_utc;
use crate::base::escape;
use crate::base::limits::{CERTIFICATE_WARNING_LIFETIME_DIVISOR, CERTIFICATE_WARNING_S_MAX};

use super::certificate::parse;
use super::files::{load_certificates, path_error};
use super::key::load_private_key;

/// The most CAs above a certificate that are looked up, which ends a cycle of cross-signed ones.
const ISSUERS_MAX: usize = 8;

const UNSUPPORTED_KEY_ERROR: &str = "the key is not supported: it must be RSA with 2048 to 4096 bits, ECDSA on P-256 \
    or P-384, or Ed25519. Convert an EC key with explicit parameters with: openssl pkey -in KEY -ec_param_enc \
    named_curve -out NEW. Otherwise, also if its public point is missing or compressed, certify a new key, from: openssl genpkey -algorithm EC -pkeyopt \
    ec_paramgen_curve:P-256 -out NEW";

/// The files of a certificate and its key.
pub struct IdentityFiles<'p> {
    pub certificate: &'p Path,
    pub key: &'p Path,
    pub password: Option<&'p str>,
}

pub(super) struct Identity {
    key: Arc<CertifiedKey>,
    /// Of the certificate, and of each CA above it that the files have.
    pub expiries: Vec<Expiry>,
}

/// The end of a certificate's validity. Times are Unix seconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiry {
    pub time_s: u64,
    warning_s: u64,
    subject: String,
    file: PathBuf,
}

impl Expiry {
    fn of(certificate: &X509Certificate<'_>, file: &Path) -> Expiry {
        let validity = certificate.validity();
        let [start_s, time_s] =
            [validity.not_before, validity.not_after].map(|time| time.timestamp().max(0) as u64);
        let notice_s = time_s.saturating_sub(start_s) / CERTIFICATE_WARNING_LIFETIME_DIVISOR;
        Expiry {
            time_s,
            warning_s: time_s - notice_s.min(CERTIFICATE_WARNING_S_MAX),
            subject: escape::line(&certificate.subject().to_string()).into_owned(),
            file: file.to_owned(),
        }
    }

    /// `None` while the expiry is far off.
    pub fn warning(&self, now_ms: u64) -> Option<String> {
        let now_s = now_ms / 1000;
        let verb = if now_s > self.time_s {
            "expired"
        } else {
            "expires"
        };
        let (subject, file) = (&self.subject, self.file.display());
        let time = format_utc(self.time_s * 1000);
        (now_s >= self.warning_s)
            .then(|| format!("the certificate of {subject} in {file} {verb} at {time}"))
    }
}

impl Identity {
    /// Reads the files with blocking I/O. As in OpenSSL, a certificate without a chain gets its intermediate CAs from
    /// `authorities`.
    ///
    /// # Errors
    /// If a file is invalid, or the key belongs to none of the certificates.
    pub fn load(
        files: &IdentityFiles<'_>,
        authorities: &[(PathBuf, CertificateDer<'static>)],
    ) -> Result<Identity, String> {
        let mut chain = load_certificates(files.certificate)?;
        let key = any_supported_type(&load_private_key(files.key, files.password)?);
        let key = key.map_err(|_| path_error(files.key, &UNSUPPORTED_KEY_ERROR))?;
        // rustls compares the keys too, but parses only certificates of X.509 version 3.
        let public_key = key.public_key();
        let is_own = |der: &CertificateDer<'_>| {
            parse(der).is_some_and(|one| Some(one.public_key().raw) == public_key.as_deref())
        };
        let Some(own) = chain.iter().position(is_own) else {
            let key = files.key.display();
            let reason = match parse(&chain[0]) {
                Some(_) => format!("the key in {key} does not match the certificate"),
                None => "the certificate is damaged".into(),
            };
            return Err(path_error(files.certificate, &reason));
        };
        chain[..=own].rotate_right(1);

        let in_chain = chain.iter().map(|der| (files.certificate, der));
        let known = in_chain.chain(authorities.iter().map(|(file, der)| (file.as_path(), der)));
        let known = Vec::from_iter(known.filter_map(|(file, der)| Some((file, der, parse(der)?))));
        let (mut subject, mut intermediates) = (&known[0].2, Vec::new());
        let mut expiries = vec![Expiry::of(subject, files.certificate)];
        while subject.issuer() != subject.subject() && expiries.len() <= ISSUERS_MAX {
            // During a rotation, two CAs may have the same name.
            let name = subject.issuer();
            let issuers = known.iter().filter(|(.., one)| one.subject() == name);
            let Some((file, _, last)) = issuers
                .clone()
                .max_by_key(|(.., one)| one.validity().not_after)
            else {
                break;
            };
            let below_root = issuers.filter(|(.., one)| one.issuer() != one.subject());
            intermediates.extend(below_root.map(|(_, der, _)| (*der).clone()));
            expiries.push(Expiry::of(last, file));
            subject = last;
        }
        drop(known);
        if chain.len() == 1 {
            chain.extend(intermediates);
        }
        Ok(Identity {
            key: Arc::new(CertifiedKey::new(chain, key)),
            expiries,
        })
    }

    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.key.cert[0]
    }

    pub fn intermediates(&self) -> &[CertificateDer<'static>] {
        &self.key.cert[1..]
    }

    /// For both sides of a handshake.
    pub fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(self.key.clone().into())
    }
}
