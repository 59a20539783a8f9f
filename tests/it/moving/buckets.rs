//! Backups in S3: keys, proxies, certificates and parts.

use crate::kit::{Redis, Server};

use super::s3_mock::Bucket;
use super::targets::{connect, run_all};
use super::{Outcome, quorate_prepared, text};

/// Runs `quorate` against the mock, with no other environment than `variables`.
pub fn quorate(
    bucket: &Bucket,
    scheme: &str,
    variables: &[(&str, &str)],
    args: &[&str],
) -> Outcome {
    quorate_prepared(args, |command| {
        command.env_clear().envs(variables.iter().copied()).envs([
            ("AWS_ACCESS_KEY_ID", "dummy"),
            ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ]);
        let endpoint = format!("{scheme}://127.0.0.1:{}", bucket.port);
        command.env("AWS_ENDPOINT_URL", endpoint);
    })
}

fn filled() -> (Server, String) {
    let server = Server::start(1, &[]);
    run_all(&mut connect(server.port()), &["SET key value"]);
    let from = format!("127.0.0.1:{}", server.port());
    (server, from)
}

#[test]
fn a_folder_may_have_any_name() {
    const OLD: &str = "quorate-20200101T000000Z.rdb";
    let (bucket, (_server, from)) = (Bucket::start(), filled());
    let run = |args: &[&str]| quorate(&bucket, "http", &[], args);
    let keys = || Vec::from_iter(bucket.state().objects.keys().cloned());
    let (folder, legacy) = ("b\u{fc}ro ~1/100%41+#", "b%C3%BCro %7E1/100%2541+%23");
    let place = format!("s3://bucket/{folder}");
    let restore = || {
        let home = tempfile::tempdir().unwrap();
        let said = run(&["restore", &place, "--dir", text(home.path())]).expect_done();
        assert!(said.contains("1 users restored"), "{said}");
        said
    };
    run(&["backup", "--from", &from, &place]).expect_done();
    assert!(keys()[0].starts_with(&format!("{folder}/quorate-")));
    restore();

    // The same backup under the key that release 1286908 gave it.
    let (_, bytes) = bucket.state().objects.pop_first().unwrap();
    let old_key = format!("{legacy}/{OLD}");
    bucket.state().objects.insert(old_key, bytes);
    assert!(restore().contains(OLD));
    run(&["backup", "--from", &from, &place, "--keep", "1"]).expect_done();
    assert!(matches!(&keys()[..], [key] if key.starts_with(folder)));
    run(&["verify", &format!("{place}/{OLD}")]).expect_refusal();
}

#[test]
fn proxy_variables_and_certificate_stores_count() {
    let (bucket, (_server, from)) = (Bucket::start(), filled());
    let export = ["export", "--from", &from, "s3://bucket/dump.rdb"];
    let proxy = format!("http://127.0.0.1:{}", bucket.port);
    let authority = bucket.certificates.path("ca.pem");
    let (system, bundle) = (
        ("SSL_CERT_FILE", &*authority),
        ("AWS_CA_BUNDLE", &*authority),
    );
    for (scheme, variables, is_proxied) in [
        ("https", vec![system], false),
        ("https", vec![bundle, ("HTTPS_PROXY", &proxy)], true),
        ("https", vec![bundle, ("HTTP_PROXY", &proxy)], false),
        ("http", vec![("http_proxy", &proxy)], true),
        (
            "http",
            vec![("ALL_PROXY", &proxy), ("NO_PROXY", "127.0.0.1")],
            false,
        ),
        ("http", vec![("SSL_CERT_FILE", "/dev/null")], false),
    ] {
        *bucket.state() = Default::default();
        quorate(&bucket, scheme, &variables, &export).expect_done();
        let state = bucket.state();
        assert!(state.objects["dump.rdb"].starts_with(b"REDIS"));
        assert_eq!(state.proxied > 0, is_proxied, "{variables:?}");
    }
}

#[test]
#[ignore = "for --long: it waits for all retries"]
fn an_unknown_authority_is_refused() {
    let (bucket, (_server, from)) = (Bucket::start(), filled());
    let other = crate::kit::Certificates::new();
    let variables = [
        ("SSL_CERT_FILE", &*bucket.certificates.path("ca.pem")),
        ("AWS_CA_BUNDLE", &*other.path("ca.pem")),
    ];
    let export = ["export", "--from", &from, "s3://bucket/dump.rdb"];
    let said = quorate(&bucket, "https", &variables, &export).expect_refusal();
    assert!(said.contains("certificate"), "{said}");
}

#[test]
#[ignore = "for --long: it uploads 180 MB"]
fn parts_are_equal() {
    let (bucket, home) = (Bucket::start(), tempfile::tempdir().unwrap());
    let redis = Redis::start_on(home.path(), &["--rdbcompression", "no"]);
    run_all(&mut redis.connect(), &["DEBUG POPULATE 180 key 1000000"]);
    let from = format!("127.0.0.1:{}", redis.port());
    let backup = ["backup", "--from", &from, "s3://bucket/large"];
    quorate(&bucket, "http", &[], &backup).expect_done();
    let sizes: Vec<usize> = bucket.state().parts.iter().map(Vec::len).collect();
    assert!(matches!(sizes[..], [a, b, last] if a == b && last < a));
    assert!(sizes[0] * 10_000 >= 880_000_000_000, "{sizes:?}");
    let path = format!(
        "s3://bucket/{}",
        bucket.state().objects.keys().next().unwrap()
    );
    quorate(&bucket, "http", &[], &["verify", &path]).expect_done();
}
