//! Backups in S3: object keys, proxies, certificates and multipart uploads.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use crate::kit::{Cluster, MockBucket, Redis, S3Server, Server, eventually, program, signal};

use super::targets::{connect, run_all};
use super::{ToolOutput, path_str, run_quorate_with};

/// Runs `quorate` against the mock S3 bucket. Its environment has only `variables`, the endpoint and dummy credentials.
pub fn run_against_bucket(
    bucket: &MockBucket,
    scheme: &str,
    variables: &[(&str, &str)],
    args: &[&str],
) -> ToolOutput {
    run_quorate_with(args, |command| {
        command.env_clear().envs(variables.iter().copied()).envs([
            ("AWS_ACCESS_KEY_ID", "dummy"),
            ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ]);
        let endpoint = format!("{scheme}://127.0.0.1:{}", bucket.port);
        command.env("AWS_ENDPOINT_URL", endpoint);
    })
}

/// Starts a server and writes one key. Returns the server and its address.
fn start_server_with_one_key() -> (Server, String) {
    let server = Server::start(&[]);
    run_all(&mut connect(server.port()), &["SET key value"]);
    let from = format!("127.0.0.1:{}", server.port());
    (server, from)
}

#[test]
fn a_bucket_folder_name_may_contain_special_characters() {
    const OLD_BACKUP_NAME: &str = "quorate-20200101T000000Z.rdb";
    let (bucket, (_server, from)) = (MockBucket::start(), start_server_with_one_key());
    let run = |args: &[&str]| run_against_bucket(&bucket, "http", &[], args);
    let keys = || Vec::from_iter(bucket.state().objects.keys().cloned());
    let (folder, legacy) = ("b\u{fc}ro ~1/100%41+#", "b%C3%BCro %7E1/100%2541+%23");
    let url = format!("s3://bucket/{folder}");
    let restore = || {
        let temp_dir = tempfile::tempdir().unwrap();
        let output = run(&["restore", &url, "--dir", path_str(temp_dir.path())]).expect_success();
        assert!(output.contains("1 users restored"), "{output}");
        output
    };
    run(&["backup", "--from", &from, &url]).expect_success();
    assert!(keys()[0].starts_with(&format!("{folder}/quorate-")));
    restore();

    // Moves the backup to the percent-encoded key that an earlier release (commit `1286908`) would have used.
    let (_, bytes) = bucket.state().objects.pop_first().unwrap();
    let old_key = format!("{legacy}/{OLD_BACKUP_NAME}");
    bucket.state().objects.insert(old_key, bytes);
    assert!(restore().contains(OLD_BACKUP_NAME));
    run(&["backup", "--from", &from, &url, "--keep", "1"]).expect_success();
    assert!(matches!(&keys()[..], [key] if key.starts_with(folder)));
    run(&["verify", &format!("{url}/{OLD_BACKUP_NAME}")]).expect_failure();
}

#[test]
fn s3_requests_honour_the_proxy_and_ca_environment_variables() {
    let (bucket, (_server, from)) = (MockBucket::start(), start_server_with_one_key());
    let export = ["export", "--from", &from, "s3://bucket/dump.rdb"];
    let proxy = format!("http://127.0.0.1:{}", bucket.port);
    let ca_file = bucket.certificates.path("ca.pem");
    let (system, bundle) = (("SSL_CERT_FILE", &*ca_file), ("AWS_CA_BUNDLE", &*ca_file));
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
        run_against_bucket(&bucket, scheme, &variables, &export).expect_success();
        let state = bucket.state();
        assert!(state.objects["dump.rdb"].starts_with(b"REDIS"));
        assert_eq!(state.proxied_requests > 0, is_proxied, "{variables:?}");
    }
}

#[test]
#[ignore = "for --long: it waits for all retries"]
fn an_s3_certificate_from_an_unknown_ca_is_rejected() {
    let (bucket, (_server, from)) = (MockBucket::start(), start_server_with_one_key());
    let other = crate::kit::Certificates::new();
    let variables = [
        ("SSL_CERT_FILE", &*bucket.certificates.path("ca.pem")),
        ("AWS_CA_BUNDLE", &*other.path("ca.pem")),
    ];
    let export = ["export", "--from", &from, "s3://bucket/dump.rdb"];
    let output = run_against_bucket(&bucket, "https", &variables, &export).expect_failure();
    assert!(output.contains("certificate"), "{output}");
}

#[test]
#[ignore = "for --long: it uploads 180 MB"]
fn multipart_uploads_use_equal_sized_parts() {
    let (bucket, temp_dir) = (MockBucket::start(), tempfile::tempdir().unwrap());
    let redis = Redis::start_in_directory(temp_dir.path(), &["--rdbcompression", "no"]);
    run_all(&mut redis.connect(), &["DEBUG POPULATE 180 key 1000000"]);
    let from = format!("127.0.0.1:{}", redis.port());
    let backup = ["backup", "--from", &from, "s3://bucket/large"];
    run_against_bucket(&bucket, "http", &[], &backup).expect_success();
    let sizes: Vec<usize> = bucket.state().parts.iter().map(Vec::len).collect();
    assert!(matches!(sizes[..], [a, b, last] if a == b && last < a));
    assert!(sizes[0] * 10_000 >= 880_000_000_000, "{sizes:?}");
    let path = format!(
        "s3://bucket/{}",
        bucket.state().objects.keys().next().unwrap()
    );
    run_against_bucket(&bucket, "http", &[], &["verify", &path]).expect_success();
}

#[test]
fn a_backup_aborts_only_the_idle_uploads_of_earlier_backups() {
    let (bucket, (_server, from)) = (MockBucket::start(), start_server_with_one_key());
    let uploads = [
        ("a/quorate-20200101T000000Z.rdb", 10),
        ("a/quorate-20200101T000001Z.rdb", 30),
        ("a/video.mp4", 10),
        ("b/quorate-20200101T000000Z.rdb", 10),
    ];
    let uploads = uploads.map(|(key, minute)| (key.to_string(), minute));
    bucket.state().unfinished_uploads = uploads.clone().into();
    run_against_bucket(
        &bucket,
        "http",
        &[],
        &["backup", "--from", &from, "s3://bucket/a"],
    )
    .expect_success();
    assert_eq!(
        Vec::from_iter(bucket.state().unfinished_uploads.clone()),
        uploads[1..]
    );
}

#[test]
#[ignore = "for --long: it uploads 600 MB, and waits for an upload to become idle"]
fn interrupted_uploads_leave_no_parts_on_an_s3_server() {
    let mut cluster = Cluster::on_loopback(1, &[]);
    let Some(server) = S3Server::start(&mut cluster) else {
        return;
    };
    let has_upload = || {
        server
            .request("GET", "?uploads=")
            .unwrap()
            .contains("<UploadId>")
    };
    cluster.start(0, &[]);
    let mut rng = crate::kit::SeededRng::new(1);
    let value = Vec::from_iter((0..1 << 17).flat_map(|_| rng.next().to_le_bytes()));
    for key in 0..400 {
        cluster
            .connect(0)
            .call(&[b"SET", key.to_string().as_bytes(), &value])
            .unwrap();
    }
    for setting in ["--backup-dir", "--archive-dir"] {
        cluster.connect(0).run("SAVE");
        cluster.stop(0);
        cluster.start(
            0,
            &[setting, "s3://bucket/scheduled", "--backup-every", "4"],
        );
        eventually("an upload", has_upload);
        cluster.stop(0);
        assert!(!has_upload(), "{setting}");
        cluster.start(0, &[]);
    }
    let mut connection = cluster.connect(0);
    let mut export = Command::new(program());
    cluster.set_namespace(
        0,
        export.args([
            "export",
            "--from",
            &cluster.address(0),
            "s3://bucket/b\u{fc}ro 1/dump.rdb",
        ]),
    );
    let mut running = export.spawn().unwrap();
    eventually("an upload", has_upload);
    signal(&running, libc::SIGTERM);
    assert_eq!(running.wait().unwrap().signal(), Some(libc::SIGTERM));
    assert!(!has_upload());

    assert!(
        !export
            .env("QUORATE_KILL_AT", "part-uploaded")
            .status()
            .unwrap()
            .success()
    );
    connection.run("FLUSHALL");
    assert!(export.status().unwrap().success() && has_upload());
    std::thread::sleep(std::time::Duration::from_secs(62));
    assert!(export.status().unwrap().success() && !has_upload());
}

#[test]
fn uploads_get_a_checksum_once_the_bucket_demands_one() {
    let (bucket, (server, from)) = (MockBucket::start(), start_server_with_one_key());
    bucket.state().demands_checksums = true;
    let run = |args: &[&str]| run_against_bucket(&bucket, "http", &[], args).expect_success();
    run(&["export", "--from", &from, "s3://bucket/small.rdb"]);
    // In JSON each of these bytes takes at least two.
    run_all(&mut connect(server.port()), &["SETRANGE large 50000000 x"]);
    run(&[
        "export",
        "--from",
        &from,
        "--format",
        "jsonl",
        "s3://bucket/large.jsonl",
    ]);
    let state = bucket.state();
    assert!(state.parts.len() > 1 && state.objects.len() == 2);
    assert!(state.objects["large.jsonl"].starts_with(b"{"));
}

#[test]
fn a_download_resumes_for_as_long_as_it_advances() {
    let (bucket, (server, from)) = (MockBucket::start(), start_server_with_one_key());
    let lines = Vec::from_iter((0..500).map(|number| format!("SET key{number} value{number}")));
    run_all(
        &mut connect(server.port()),
        &Vec::from_iter(lines.iter().map(String::as_str)),
    );
    let run = |args: &[&str]| run_against_bucket(&bucket, "http", &[], args);
    run(&["export", "--from", &from, "s3://bucket/a.rdb"]).expect_success();
    let size = bucket.state().objects["a.rdb"].len();
    bucket.state().download_bytes_max = Some(size / 9);
    let output = run(&["verify", "s3://bucket/a.rdb"]).expect_success();
    assert!(output.contains("501"), "{output}");
    bucket.state().download_bytes_max = Some(0);
    assert!(
        run(&["verify", "s3://bucket/a.rdb"])
            .expect_failure()
            .contains("a.rdb")
    );
}

#[test]
fn a_deletion_without_a_response_times_out() {
    let (bucket, (_server, from)) = (MockBucket::start(), start_server_with_one_key());
    let args = ["backup", "--from", &from, "s3://bucket", "--keep", "1"];
    run_against_bucket(&bucket, "http", &[], &args).expect_success();
    bucket.state().hung_deletions = Some(Vec::new());
    let output = run_against_bucket(&bucket, "http", &[], &args).expect_failure();
    assert!(output.contains("timed out"), "{output}");
    assert_eq!(bucket.state().objects.len(), 2);
}

#[test]
fn pruning_a_bucket_keeps_the_backups_of_another_cluster() {
    let bucket = MockBucket::start();
    let run = |args: &[&str]| run_against_bucket(&bucket, "http", &[], args);
    let servers = [(); 2].map(|()| start_server_with_one_key());
    // More than are read one after another.
    for (day, (_, from)) in (1..).zip(&servers) {
        run(&["backup", "--from", from, "s3://bucket"]).expect_success();
        let objects = &mut bucket.state().objects;
        let (_, bytes) = objects.pop_last().unwrap();
        objects.extend((0..40).map(|second| {
            (
                format!("quorate-2020010{day}T0000{second:02}Z.rdb"),
                bytes.clone(),
            )
        }));
    }
    let output = run(&[
        "backup",
        "--from",
        &servers[1].1,
        "s3://bucket",
        "--keep",
        "2",
    ])
    .expect_success();
    assert!(output.contains("are kept"), "{output}");
    assert_eq!(bucket.state().objects.len(), 42);
    let output = run(&["verify", "s3://bucket"]).expect_failure();
    assert!(
        output.contains(": 40 files") && output.contains(": 2 files"),
        "{output}"
    );
}
