//! `quorate cert`: creates a certificate authority (CA), and certificates for nodes and clients.
//!
//! The CA's name is derived from its key, so a later run can sign without parsing the CA's certificate. Every new
//! certificate is verified against that one before it is written.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use clap::{Arg, Command};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::RootCertStore;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::clock;
use crate::base::duration::{DAY, count_of};
use crate::net::tls::{hosts_of, load_certificates};

use super::arguments::Arguments;
use super::options::{flag, option};
use super::outcome::Failure;
use super::output::{errln, outln};
use super::{EntryPoint, Tool};

pub const TOOL: Tool = Tool {
    name: "cert",
    summary: "Create a CA, and TLS certificates for nodes and clients",
    details: "\
Writes HOST.pem and HOST.key for each node, and NAME.pem and NAME.key for each client. The first run in a directory
also creates the CA, ca.pem and ca.key. Only their owner can read the keys. No node needs ca.key.",
    define_arguments,
    run: EntryPoint::Parsed(run),
};

const DAYS_DEFAULT: u64 = 5 * 365;
const DAYS_MAX: u64 = 10 * 365;
const CA_DAYS: u64 = 30 * 365;

/// The longest common name that X.509 allows.
const COMMON_NAME_CHARS_MAX: usize = 64;

/// The owner of a certificate.
struct Subject<'a> {
    /// Also the stem of its file names.
    name: &'a str,
    /// Empty for a client.
    hosts: Vec<String>,
}

fn define_arguments(command: Command) -> Command {
    let hosts =
        "A node's IP address or host name; further names of the same node follow after commas";
    command
        .arg(
            Arg::new("HOST")
                .num_args(1..)
                .required_unless_present("--client")
                .help(hosts),
        )
        .arg(option(
            "--client",
            "NAME",
            "Also a certificate for this client; may be repeated",
        ))
        .arg(option(
            "--dir",
            "DIRECTORY",
            "Where the files are [default: tls]",
        ))
        .arg(option(
            "--days",
            "DAYS",
            &format!("How long the certificates are valid [default: {DAYS_DEFAULT}]"),
        ))
        .arg(flag(
            "--renew",
            "Replace existing certificates; their keys and the CA stay, and a HOST alone keeps its further names",
        ))
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let directory = Path::new(arguments.value("--dir").unwrap_or("tls"));
    let days = arguments
        .duration("--days", DAY)?
        .map_or(Some(DAYS_DEFAULT), |given| count_of(given, DAY));
    let days = days.filter(|days| (1..=DAYS_MAX).contains(days));
    let days = days.ok_or_else(|| format!("--days: expected 1 to {DAYS_MAX}"))?;
    let subjects = parse_subjects(arguments)?;
    let paths =
        |name: &str| ["pem", "key"].map(|extension| directory.join(format!("{name}.{extension}")));
    for [certificate, _] in subjects.iter().map(|subject| paths(subject.name)) {
        if certificate.exists() && !arguments.has("--renew") {
            return Err(format!("{} exists; --renew replaces it", certificate.display()).into());
        }
    }
    fs::create_dir_all(directory).map_err(|error| path_error(directory, error))?;
    let [ca_path, ca_key_path] = paths("ca");
    let issuer = load_or_create_ca(&ca_path, &ca_key_path)?;
    let expiry = clock::format_utc(clock::now_ms() + days * DAY.as_millis() as u64);
    for mut subject in subjects {
        let [path, key_path] = paths(subject.name);
        let dropped = subject.inherit_hosts(&path);
        let key = load_or_create_key(&key_path)?;
        let certificate =
            issue(&subject, days, &key, &issuer).map_err(|error| path_error(&path, error))?;
        verify(&certificate, &ca_path)?;
        write_file(&path, &certificate.pem(), 0o644)?;
        outln!(
            "{} and {}: valid until {expiry}",
            path.display(),
            key_path.display()
        );
        if !dropped.is_empty() {
            errln!(
                "{} is no longer valid for {}",
                path.display(),
                dropped.join(", ")
            );
        }
    }
    Ok(())
}

impl Subject<'_> {
    /// A node that is given by one name keeps the others of its certificate at `path`. Returns the names that the new
    /// certificate lacks.
    fn inherit_hosts(&mut self, path: &Path) -> Vec<String> {
        let mut others = load_certificates(path).map_or(Vec::new(), |chain| hosts_of(&chain[0]));
        let normalized = |host: &str| {
            host.parse()
                .map_or(host.to_lowercase(), |ip: IpAddr| ip.to_string())
        };
        others.retain(|old| {
            self.hosts
                .iter()
                .all(|new| normalized(new) != normalized(old))
        });
        if self.hosts.len() == 1 {
            self.hosts.append(&mut others);
        }
        others
    }
}

fn parse_subjects(arguments: &Arguments) -> Result<Vec<Subject<'_>>, String> {
    let mut subjects = Vec::new();
    for list in &arguments.positional {
        let hosts = Vec::from_iter(list.split(',').map(|host| host.trim_matches(['[', ']'])));
        let is_invalid =
            |host: &&&str| ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_err();
        if let Some(host) = hosts.iter().find(is_invalid) {
            return Err(format!(
                "'{host}': expected an IP address or an ASCII host name, without a port"
            ));
        }
        subjects.push(Subject {
            name: hosts[0].trim_start_matches("*."),
            hosts: hosts.into_iter().map(String::from).collect(),
        });
    }
    subjects.extend(arguments.values("--client").map(|name| Subject {
        name,
        hosts: Vec::new(),
    }));
    let mut names = BTreeSet::from(["ca"]);
    for Subject { name, .. } in &subjects {
        if name.is_empty() || name.contains('/') || !names.insert(name) {
            return Err(format!(
                "'{name}': each name must be a distinct file name other than 'ca'"
            ));
        }
    }
    Ok(subjects)
}

/// The validity starts a day ago, in case a machine's clock is behind.
fn base_params(name: &str, hosts: &[String], days: u64) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(clock::now_ms() / 1000);
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days as u32);
    params.distinguished_name.push(
        DnType::CommonName,
        String::from_iter(name.chars().take(COMMON_NAME_CHARS_MAX)),
    );
    // The default is derived from the key, which a renewal keeps.
    params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
    Ok(params)
}

fn load_or_create_ca(path: &Path, key_path: &Path) -> Result<Issuer<'static, KeyPair>, String> {
    if path.exists() && !key_path.exists() {
        return Err(path_error(
            key_path,
            "missing: the CA cannot sign without its key",
        ));
    }
    let key = load_or_create_key(key_path)?;
    let name = format!("quorate CA {:016x}", xxh3_64(key.public_key_raw()));
    let mut params = base_params(&name, &[], CA_DAYS).map_err(|error| path_error(path, error))?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    if !path.exists() {
        let certificate = params
            .self_signed(&key)
            .map_err(|error| path_error(path, error))?;
        write_file(path, &certificate.pem(), 0o644)?;
        outln!(
            "{} and {}: a new CA; keep its key off the nodes",
            path.display(),
            key_path.display()
        );
    }
    Ok(Issuer::new(params, key))
}

fn load_or_create_key(path: &Path) -> Result<KeyPair, String> {
    match fs::read_to_string(path) {
        Ok(text) => {
            KeyPair::from_pem(&text).map_err(|_| path_error(path, "not an unencrypted PKCS #8 key"))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let key = KeyPair::generate().map_err(|error| path_error(path, error))?;
            write_file(path, &key.serialize_pem(), 0o600)?;
            Ok(key)
        }
        Err(error) => Err(path_error(path, error)),
    }
}

fn issue(
    subject: &Subject<'_>,
    days: u64,
    key: &KeyPair,
    issuer: &Issuer<'_, KeyPair>,
) -> Result<Certificate, rcgen::Error> {
    let mut params = base_params(subject.name, &subject.hosts, days)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // A node is also a client of the other nodes.
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if !subject.hosts.is_empty() {
        params
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.signed_by(key, issuer)
}

fn verify(certificate: &Certificate, ca_path: &Path) -> Result<(), String> {
    let (mut roots, provider) = (
        RootCertStore::empty(),
        rustls::crypto::ring::default_provider(),
    );
    roots.add_parsable_certificates(load_certificates(ca_path)?);
    let verifier =
        WebPkiClientVerifier::builder_with_provider(roots.into(), provider.into()).build();
    let verified = verifier
        .map_err(|error| path_error(ca_path, error))?
        .verify_client_cert(certificate.der(), &[], UnixTime::now());
    verified
        .map(drop)
        .map_err(|_| path_error(ca_path, "not a CA that this tool has created with ca.key"))
}

/// Writes the file atomically. It never has more permissions than `mode`.
fn write_file(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    let write = || -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        file.write_all(text.as_bytes())?;
        file.as_file()
            .set_permissions(Permissions::from_mode(mode))?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    };
    write().map_err(|error| path_error(path, error))
}

fn path_error(path: &Path, error: impl std::fmt::Display) -> String {
    format!("{}: {error}", path.display())
}
