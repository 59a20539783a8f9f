//! Each client library connects with TLS, a client certificate and a password, as its documentation describes.

use redis::{Commands, TlsCertificates};

use crate::kit::{CORE_COUNTS, Certificates, Server, free_port};

use super::{python, run_program};

#[test]
fn clients_connect_with_mutual_tls() {
    let certificates = Certificates::new();
    let files = ["ca.pem", "client.pem", "client.key"].map(|name| certificates.path(name));
    for cores in CORE_COUNTS {
        let port = free_port();
        let mut args = certificates.server_args(port);
        args.extend(["--requirepass", "main"].map(String::from));
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let _server = Server::with_cores(cores, &args);
        let port = port.to_string();

        for (interpreter, script) in [(python(), "secured.py"), ("node".into(), "secured.js")] {
            let path = super::repository_root()
                .join("tests/it/clients")
                .join(script);
            let mut words = vec![path.display().to_string(), port.clone()];
            words.extend(files.clone());
            assert!(run_program(&interpreter, &words, None).contains("all well"));
        }

        let tls = [
            "--tls", "--cacert", &files[0], "--cert", &files[1], "--key", &files[2],
        ];
        let login = ["-p", &port, "-a", "main"];
        let words = |more: &[&str]| -> Vec<String> {
            let words = [&login, &tls[..], more].concat();
            words.iter().map(ToString::to_string).collect()
        };
        let output = run_program(
            "redis-cli".as_ref(),
            &words(&["--no-auth-warning", "INCR", "n"]),
            None,
        );
        assert_eq!(output, "1\n");
        for pipeline in ["1", "16"] {
            let more = [
                "-q",
                // It opens all connections at once, and then busy-waits for one handshake after another. On a saturated
                // machine, the last of its default 50 would reach the server's handshake timeout.
                "-c",
                "4",
                "-n",
                "3000",
                "-P",
                pipeline,
                "-t",
                "set,get,lrange_600",
                "-d",
                "100",
            ];
            let output = run_program("redis-benchmark".as_ref(), &words(&more), None);
            assert!(
                output.contains("LRANGE_600") && !output.to_lowercase().contains("error"),
                "{output}"
            );
        }

        let read =
            |at: usize| std::fs::read(&files[at]).expect("the certificate or key file is readable");
        let client = redis::Client::build_with_tls(
            format!("rediss://:main@127.0.0.1:{port}"),
            TlsCertificates {
                client_tls: Some(redis::ClientTlsConfig {
                    client_cert: read(1),
                    client_key: read(2),
                }),
                root_cert: Some(read(0)),
            },
        );
        let mut r = client.unwrap().get_connection().unwrap();
        let _: () = r.set("a", "x".repeat(100_000)).unwrap();
        assert_eq!(r.get::<_, String>("a").unwrap().len(), 100_000);
    }
}
