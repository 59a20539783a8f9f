//! Certificates and keys in the forms in which `openssl`, editors and other tools write them.

use std::fs;
use std::process::Command;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, Connection, ServerConnection};

use super::*;
use crate::base::clock;
use crate::base::config::Config;

/// `issue NAME CA [OPTION..]` makes a P-256 key and its certificate.
const PRELUDE: &str = r#"set -e
NEW='openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
SAN='-addext subjectAltName=DNS:HOST'
issue() {
    name=$1 ca=$2; shift 2
    $NEW -keyout $name.key -subj /CN=$name "$@" |
        openssl x509 -req -CA $ca.pem -CAkey $ca.key -copy_extensions copy -days ${DAYS:-400} -out $name.pem
}
certify_key() {
    openssl req -new -key node.key -subj /CN=node $SAN |
        openssl x509 -req -CA ca.pem -CAkey ca.key -copy_extensions copy -out node.pem "$@"
}
rewrite() { file=$1; shift; "$@" > new; mv new $file; }
"#;

/// The server has `node.pem`, `node.key` and `trust.pem`, and the client `client.pem`, `client.key` and `roots.pem`.
struct Files(tempfile::TempDir);

impl Files {
    /// A working set, changed by a shell script.
    fn after(script: &str) -> Files {
        let files = Files(tempfile::tempdir().unwrap());
        files.run(
            "$NEW -x509 -days 999 -keyout ca.key -out ca.pem -subj /CN=ca; issue node ca $SAN; issue client ca $SAN
            cp ca.pem trust.pem; cp ca.pem roots.pem",
        );
        files.run(script);
        files
    }

    fn run(&self, script: &str) {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{PRELUDE}{script}")]);
        let output = shell.current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn load(&self, more: &[(&str, &str)]) -> Result<Arc<Credentials>, String> {
        let pairs = [
            ("dir", self.0.path().to_str().unwrap()),
            ("tls-port", "1"),
            ("tls-cert-file", "node.pem"),
            ("tls-key-file", "node.key"),
            ("tls-key-file-pass", "secret"),
            ("tls-ca-cert-file", "trust.pem"),
        ];
        let pairs = pairs.iter().chain(more);
        let pairs =
            Vec::from_iter(pairs.map(|(name, value)| (name.to_string(), value.to_string())));
        Credentials::load(&Config::from_pairs(&pairs).unwrap())
    }

    /// A handshake in which both sides verify the other.
    fn connect(&self) -> Result<(), String> {
        let [roots, certificate, key] =
            ["roots.pem", "client.pem", "client.key"].map(|name| self.0.path().join(name));
        let identity = IdentityFiles {
            certificate: &certificate,
            key: &key,
            password: None,
        };
        let client = client_config(Some(&roots), None, Some(identity))?;
        let client = ClientConnection::new(client, ServerName::try_from("host").unwrap());
        let server = ServerConnection::new(self.load(&[])?.clients().unwrap().0);
        let mut sides: [Connection; 2] = [client.unwrap().into(), server.unwrap().into()];
        while sides.iter().any(|side| side.is_handshaking()) {
            let mut bytes = Vec::new();
            while sides[0].wants_write() {
                sides[0].write_tls(&mut bytes).unwrap();
            }
            let mut bytes = &bytes[..];
            while !bytes.is_empty() {
                sides[1].read_tls(&mut bytes).unwrap();
                sides[1]
                    .process_new_packets()
                    .map_err(|error| error.to_string())?;
            }
            sides.reverse();
        }
        Ok(())
    }
}

const SELF_SIGNED: &str = "$NEW -x509 -keyout node.key -out node.pem -subj /CN=node $SAN
    for copy in client trust roots; do cp node.pem $copy.pem; done; cp node.key client.key";

#[test]
fn common_forms_are_accepted() {
    for script in [
        r"for file in node.pem node.key trust.pem; do sed -i 's/$/\r/; 1s/^/\xef\xbb\xbf/' $file; done",
        r"issue other ca; sed -i '1s/^/\xef\xbb\xbf/' other.pem ca.pem; cat other.pem ca.pem > trust.pem",
        r"issue other ca; printf %s $(cat other.pem | tr ' \n' '~@' | sed 's/@$//') | tr '~@' ' \n' | cat - ca.pem > trust.pem",
        "rewrite trust.pem iconv -t UTF-16 ca.pem",
        "sed -i 's/^/  /; G' node.pem node.key",
        "sed 's/^/# /' node.pem | cat - ca.pem > trust.pem",
        "rewrite node.pem openssl x509 -text -in node.pem",
        "rewrite trust.pem openssl x509 -trustout -in ca.pem",
        "sed -i 's/ CERTIFICATE/ X509 CERTIFICATE/' node.pem",
        "rewrite node.pem cat ca.pem node.pem",
        "openssl pkcs12 -export -in node.pem -inkey node.key -passout pass: |
            openssl pkcs12 -passin pass: -passout pass:secret > both; cp both node.pem; cp both node.key",
        "openssl pkcs8 -topk8 -in node.key -passout pass:secret | cat - node.pem > both; echo >> both; cp both node.key",
        "rewrite node.key openssl pkcs8 -topk8 -v2 des3 -in node.key -passout pass:secret",
        "rewrite node.key openssl pkcs8 -topk8 -v2 aes128 -v2prf hmacWithSHA1 -in node.key -passout pass:secret",
        "rewrite node.key openssl ec -des3 -in node.key -passout pass:secret",
        "rewrite node.key openssl ec -aes192 -in node.key -passout pass:secret",
        "openssl genrsa -out node.key 2048; certify_key
            rewrite node.key openssl rsa -traditional -aes256 -in node.key -passout pass:secret",
        "openssl ecparam -name secp384r1 -genkey -out node.key; certify_key",
        "openssl genpkey -algorithm ed25519 -out node.key; certify_key",
        "issue middle ca -addext basicConstraints=CA:true; issue node middle $SAN; cat middle.pem >> trust.pem",
        SELF_SIGNED,
    ] {
        assert_eq!(Files::after(script).connect(), Ok(()), "{script}");
    }
}

#[test]
fn verification_is_not_weakened() {
    let expired = "openssl x509 -in node.pem -key node.key -days -1 -out new; mv new node.pem";
    for (script, expected) in [
        (
            format!("{SELF_SIGNED}; cp ca.pem roots.pem"),
            "UnknownIssuer",
        ),
        (
            format!("{SELF_SIGNED}; cp ca.pem trust.pem"),
            "UnknownIssuer",
        ),
        (
            format!("SAN=${{SAN}}2; {SELF_SIGNED}"),
            "not valid for name",
        ),
        (
            format!("{SELF_SIGNED}; {expired}; cp node.pem roots.pem"),
            "xpired",
        ),
        (
            format!("SAN=\"$SAN -addext extendedKeyUsage=serverAuth\"; {SELF_SIGNED}"),
            "UnknownIssuer",
        ),
        // The same name and key, but not the certificate that is trusted.
        (
            format!(
                "{SELF_SIGNED}; openssl req -x509 -key node.key -subj /CN=node $SAN -out client.pem"
            ),
            "UnknownIssuer",
        ),
        (
            "issue client node $SAN; cat node.pem >> client.pem".into(),
            "EndEntityUsedAsCa",
        ),
        (
            "rewrite trust.pem openssl x509 -addreject clientAuth -in ca.pem".into(),
            "trust settings",
        ),
        (
            "head -n 3 node.pem | cat - ca.pem > trust.pem".into(),
            "trust.pem: PEM section 1 is truncated",
        ),
    ] {
        let error = Files::after(&script).connect().unwrap_err();
        assert!(error.contains(expected), "{script}: {error}");
    }
}

/// The `openssl` line in each error is run, with the placeholders filled in.
#[test]
fn an_unsupported_form_is_named_with_a_command_that_converts_it() {
    for (script, file, cause) in [
        (
            "rewrite node.pem openssl x509 -outform DER -in node.pem",
            "node.pem",
            "node.pem: not in PEM",
        ),
        (
            "rewrite node.key openssl pkey -outform DER -in node.key",
            "node.key",
            "node.key: not in PEM",
        ),
        (
            "rewrite trust.pem openssl crl2pkcs7 -nocrl -certfile ca.pem",
            "trust.pem",
            "trust.pem: PKCS #7",
        ),
        (
            "rewrite trust.pem openssl x509 -addtrust clientAuth -in ca.pem",
            "trust.pem",
            "trust.pem: certificates with trust",
        ),
        (
            "rewrite node.key openssl ec -param_enc explicit -in node.key",
            "node.key",
            "node.key: the key is not supported",
        ),
        (
            "rewrite node.key openssl ec -camellia128 -in node.key -passout pass:secret",
            "node.key",
            "node.key: its encryption",
        ),
        (
            "rewrite node.key openssl pkcs8 -topk8 -v1 PBE-SHA1-3DES -in node.key -passout pass:secret",
            "node.key",
            "node.key: its encryption",
        ),
        (
            "issue node ca -addext keyUsage=digitalSignature",
            "node.pem",
            "CN=node has no subjectAltName",
        ),
        (
            "issue client ca -addext basicConstraints=CA:true",
            "client.pem",
            "CN=client is marked as a CA",
        ),
        (
            "issue client ca -addext certificatePolicies=critical,1.2.3",
            "client.pem",
            "CN=client has an unsupported critical",
        ),
        (
            "certify_key -sha1",
            "node.pem",
            "CN=node has an unsupported signature",
        ),
    ] {
        let files = Files::after(script);
        let error = files.connect().unwrap_err();
        assert!(error.contains(cause), "{script}: {error}");
        let line = error.split_once(" with: ").unwrap().1;
        let line = &line[..line.find("NEW").unwrap()];
        let line = line.replace("KEY", &file.replace(".pem", ".key"));
        let passwords = if line.contains("pkcs8") {
            "-passin pass:secret -passout pass:secret"
        } else {
            ""
        };
        files.run(&format!("{line}new {passwords}; mv new {file}"));
        assert_eq!(files.connect(), Ok(()), "{line}");
    }
}

/// A self-signed certificate for the key of `VERSION_1_KEY`. Newer releases of `openssl` write only version 3.
const VERSION_1_CERTIFICATE: &str = include_str!("fixtures/version-1.pem");
const VERSION_1_KEY: &str = include_str!("fixtures/version-1.key");

#[test]
fn a_version_1_certificate_is_presented_but_not_verified() {
    let files = Files::after("");
    fs::write(files.0.path().join("old.pem"), VERSION_1_CERTIFICATE).unwrap();
    fs::write(files.0.path().join("old.key"), VERSION_1_KEY).unwrap();
    let old = [("tls-cert-file", "old.pem"), ("tls-key-file", "old.key")];
    assert!(files.load(&old).is_ok());
    let error = files
        .load(&[old[0], old[1], ("tls-cluster", "yes")])
        .err()
        .unwrap();
    assert!(
        error.contains("old.pem: the certificate has X.509 version 1"),
        "{error}"
    );
    files.run("cp old.pem client.pem; cp old.key client.key; cat old.pem >> trust.pem");
    let error = files.connect().unwrap_err();
    assert!(
        error.contains("CN=old has X.509 version 1") && error.contains("openssl x509"),
        "{error}"
    );
}

#[test]
fn an_expiry_is_reported_in_the_last_quarter_of_a_lifetime_but_30_days_at_most() {
    let unrelated = "DAYS=1 issue unrelated ca; cat unrelated.pem >> trust.pem";
    let middle = "DAYS=40 issue middle ca -addext basicConstraints=CA:true; issue node middle $SAN";
    for (script, quiet_days, named) in [
        (unrelated.into(), 369, "CN=node in"),
        ("DAYS=8 issue node ca $SAN".into(), 5, "CN=node in"),
        (
            format!("{middle}; cat middle.pem >> node.pem"),
            29,
            "CN=middle in",
        ),
        ("DAYS=5000 issue node ca $SAN".into(), 968, "CN=ca in"),
    ] {
        let script: String = script;
        let credentials = Files::after(&script).load(&[]).unwrap();
        let after = |days: u64| credentials.expiry_warning(clock::now_ms() + days * 86_400_000);
        assert_eq!(after(quiet_days), None, "{script}");
        let warning = after(quiet_days + 2).unwrap();
        assert!(
            warning.contains(named) && warning.contains("expires at"),
            "{warning}"
        );
        assert!(after(6000).unwrap().contains("expired at"));
    }
}
