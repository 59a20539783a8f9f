//! TLS connections behave like plain ones, and their handshakes do not run on the event-loop threads.

use std::io::Read;
use std::net::TcpStream;
use std::process::Command;

use crate::kit::{
    CORE_COUNTS, Certificates, Server, TEST_TIMEOUT, TlsConnection, eventually, free_port, integer,
    ok, run_to_exit, thread_cpu_times,
};

/// Starts a server with both a plain and a TLS listener. Returns it with the TLS port.
fn start_tls_server(
    cores: usize,
    certificates: &Certificates,
    extra_args: &[&str],
) -> (Server, u16) {
    let port = free_port();
    let mut args = certificates.server_args(port);
    args.extend(extra_args.iter().map(ToString::to_string));
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    (Server::with_cores(cores, &args), port)
}

#[test]
fn commands_work_over_tls() {
    let certificates = Certificates::new();
    for cores in CORE_COUNTS {
        let (server, port) = start_tls_server(cores, &certificates, &[]);
        let client = certificates.client_config();
        let mut connections: Vec<TlsConnection> = (0..8)
            .map(|_| TlsConnection::connect(&client, port))
            .collect();
        let long = "y".repeat(60_000);
        for (number, connection) in connections.iter_mut().enumerate() {
            assert_eq!(connection.run("PING").as_deref(), Some("+PONG"));
            let set = format!("SET a:{number} {long}");
            assert_eq!(connection.run(&set).as_deref(), Some("+OK"));
            assert_eq!(
                connection.run(&format!("GET a:{number}")).as_deref(),
                Some("$60000")
            );
            assert_eq!(connection.read_line().as_deref(), Some(&long[..]));
            // Pipelines more reply data than the server encrypts in one pass.
            let many = vec![format!("GET a:{number}"); 40].join("\r\n");
            assert_eq!(connection.run(&many).as_deref(), Some("$60000"));
            for _ in 1..80 {
                connection.read_line().expect("a reply");
            }
        }
        assert_eq!(connections[0].run("SUBSCRIBE news").as_deref(), Some("*3"));
        (0..5).for_each(|_| drop(connections[0].read_line()));
        // Uses one plaintext connection for both `PUBLISH` and `CLIENT KILL`. If a separate one had just been closed,
        // the server might still include it in the number of killed clients.
        let mut plain = server.client();
        plain.run("PUBLISH news today");
        assert_eq!(connections[0].read_line().as_deref(), Some("*3"));
        assert_eq!(connections[1].run("QUIT").as_deref(), Some("+OK"));
        assert!(connections[1].closes_cleanly());
        assert_eq!(plain.run("CLIENT KILL TYPE normal SKIPME yes"), integer(6));
        assert!(connections[2].closes_cleanly());
    }
}

#[test]
fn tls_handshakes_do_not_run_on_the_event_loop_threads() {
    let certificates = Certificates::new();
    let (certificate, key) = (certificates.path("slow.pem"), certificates.path("slow.key"));
    // Signing with an RSA-3072 key takes about a millisecond.
    let extensions = [
        "subjectAltName=IP:127.0.0.1",
        "basicConstraints=critical,CA:FALSE",
    ];
    let extensions = extensions.map(|text| ["-addext", text]).concat();
    let args = [
        "req", "-x509", "-newkey", "rsa:3072", "-nodes", "-subj", "/CN=slow",
    ];
    let mut openssl = Command::new("openssl");
    openssl
        .args(args)
        .args(extensions)
        .args(["-out", &certificate, "-keyout", &key]);
    let generated = openssl.output().expect("openssl runs");
    assert!(generated.status.success(), "{generated:?}");
    let extra_args = [
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
        "--tls-auth-clients",
        "no",
    ];
    let (server, port) = start_tls_server(1, &certificates, &extra_args);
    std::fs::copy(&certificate, certificates.path("ca.pem")).expect("a file");
    let before = thread_cpu_times(server.pid());
    let started = std::time::Instant::now();
    for _ in 0..100 {
        // A new client configuration each time prevents session resumption.
        let mut connection = TlsConnection::connect(&certificates.client_config(), port);
        assert_eq!(connection.run("PING").as_deref(), Some("+PONG"));
    }
    let after = thread_cpu_times(server.pid());
    // The server's timers use CPU time even without load, so measure an idle period of equal length and subtract it.
    std::thread::sleep(started.elapsed());
    let idle = thread_cpu_times(server.pid());
    let cpu_ns = |is_selected: &dyn Fn(&str) -> bool| -> u64 {
        let sum = |times: &[(String, u64)]| {
            let times = times.iter().filter(|(name, _)| is_selected(name));
            times.map(|(_, cpu_ns)| cpu_ns).sum::<u64>()
        };
        (sum(&after) - sum(&before)).saturating_sub(sum(&idle).saturating_sub(sum(&after)))
    };
    let (handshakes, others) = (
        cpu_ns(&|name| name == "handshakes"),
        cpu_ns(&|name| name != "handshakes"),
    );
    assert!(handshakes > 50_000_000, "{after:?}");
    assert!(
        others < handshakes / 2,
        "CPU time in ns: {others} on other threads, {handshakes} on the handshake thread"
    );
}

#[test]
fn certificates_reload_without_dropping_connections() {
    let certificates = Certificates::new();
    let (server, port) = start_tls_server(CORE_COUNTS[1], &certificates, &[]);
    let client = certificates.client_config();
    let mut old = TlsConnection::connect(&client, port);
    assert_eq!(old.run("PING").as_deref(), Some("+PONG"));
    let first = old.certificate();
    let served_certificate = || {
        let mut connection = TlsConnection::connect(&client, port);
        assert_eq!(connection.run("PING").as_deref(), Some("+PONG"));
        connection.certificate()
    };
    certificates.issue("server");
    assert_eq!(served_certificate(), first);
    let mut plain_client = server.client();
    let path = certificates.path("server.pem");
    assert_eq!(
        plain_client.run(&format!("CONFIG SET tls-cert-file {path}")),
        ok()
    );
    let second = served_certificate();
    assert_ne!(second, first);
    certificates.issue("server");
    // SAFETY: kill takes no pointers, and the pid belongs to a child that has not been reaped.
    unsafe { libc::kill(server.pid() as i32, libc::SIGHUP) };
    eventually("the new certificate is served after SIGHUP", || {
        served_certificate() != second
    });
    let refused = plain_client.run("CONFIG SET tls-cert-file /nowhere");
    assert!(refused.is_error("ERR CONFIG SET failed"), "{refused:?}");
    assert_eq!(
        plain_client.run("CONFIG GET tls-cert-file").elements()[1].text(),
        path
    );
    served_certificate();
    assert_eq!(old.run("PING").as_deref(), Some("+PONG"));
}

#[test]
fn plaintext_and_missing_client_certificates_are_rejected() {
    let certificates = Certificates::new();
    let (server, port) = start_tls_server(1, &certificates, &[]);
    // Plaintext gets a TLS alert, and the connection closes.
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("the server accepts");
    socket
        .set_read_timeout(Some(TEST_TIMEOUT))
        .expect("a timeout");
    std::io::Write::write_all(&mut socket, b"PING\r\nPING\r\n").expect("the server reads");
    let mut response = Vec::new();
    socket
        .read_to_end(&mut response)
        .expect("the server closes");
    assert_eq!(response.first(), Some(&21));
    // A TLS client without a certificate is rejected too.
    let words = [
        "--tls",
        "--cacert",
        &certificates.path("ca.pem"),
        "-p",
        &port.to_string(),
        "PING",
    ];
    let output = Command::new("redis-cli")
        .args(words)
        .output()
        .expect("redis-cli runs");
    assert!(!String::from_utf8_lossy(&output.stdout).contains("PONG"));
    assert!(
        server.output().contains("TLS handshake"),
        "{}",
        server.output()
    );
    assert_eq!(server.client().run("CONFIG SET tls-auth-clients no"), ok());
    let output = Command::new("redis-cli")
        .args(words)
        .output()
        .expect("redis-cli runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "PONG\n");
    assert!(output.stderr.is_empty(), "{output:?}");
}

#[test]
fn tls_works_without_a_plaintext_port() {
    let certificates = Certificates::new();
    let port = free_port();
    let data = tempfile::tempdir().expect("a folder");
    let args = certificates.server_args(port);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let mut node = crate::kit::Node::start_with_config(None, 0, data.path(), &args);
    eventually("the TLS port accepts connections", || {
        TcpStream::connect(("127.0.0.1", port)).is_ok()
    });
    let mut connection = TlsConnection::connect(&certificates.client_config(), port);
    assert_eq!(connection.run("PING").as_deref(), Some("+PONG"));
    node.signal(libc::SIGTERM);
    node.expect_stop();
    for (args, reason) in [
        (&["--tls-port", "7"][..], "needs tls-cert-file"),
        (&["--tls-port", "7", "--port", "7"], "both 7"),
    ] {
        let exit = run_to_exit(data.path(), free_port(), args);
        assert!(
            !exit.status.success() && exit.output.contains(reason),
            "{}",
            exit.output
        );
    }
}

#[test]
fn a_certificate_logs_its_client_in_as_the_user_that_it_names() {
    let certificates = Certificates::new();
    let mut params = rcgen::CertificateParams::default();
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "alice");
    let uri = |text: &str| rcgen::SanType::URI(text.try_into().unwrap());
    params.subject_alt_names = vec![uri("spiffe://a/unknown"), uri("spiffe://a/bob")];
    certificates.issue_with("client", &params);
    let (server, port) = start_tls_server(3, &certificates, &[]);
    let mut admin = crate::kit::Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    for rules in [
        "alice on >p +@all ~a*",
        "spiffe://a/bob on +@all",
        "default >p",
    ] {
        assert_eq!(admin.run(&format!("ACL SETUSER {rules}")), ok());
    }
    // The second connection of each resumes its session.
    let client = certificates.client_config();
    let whoami = || {
        let mut connection = TlsConnection::connect(&client, port);
        let first = connection.run("ACL WHOAMI").unwrap();
        first
            .starts_with('$')
            .then(|| connection.read_line().unwrap())
    };
    for (field, user) in [
        ("off", None),
        ("uri", Some("spiffe://a/bob")),
        ("CN", Some("alice")),
    ] {
        assert_eq!(
            admin.run(&format!("CONFIG SET tls-auth-clients-user {field}")),
            ok()
        );
        assert_eq!([whoami().as_deref(), whoami().as_deref()], [user; 2]);
    }
    let mut idle = TlsConnection::connect(&client, port);
    idle.handshake();
    eventually("the idle client is listed as its user", || {
        admin
            .run("CLIENT LIST")
            .text()
            .lines()
            .any(|line| line.contains("user=alice") && line.contains("cmd=NULL"))
    });
    assert!(admin.run("CLIENT KILL USER alice").int() >= 1);
    assert_eq!(idle.run("PING"), None);
    // More than an unauthenticated client may send.
    let (mut connection, value) = (TlsConnection::connect(&client, port), "v".repeat(100_000));
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$100000\r\n{value}");
    assert_eq!(connection.run(&set).as_deref(), Some("+OK"));
    assert!(connection.run("GET b").unwrap().starts_with("-NOPERM"));
    connection.run("RESET");
    assert!(connection.run("GET a").unwrap().starts_with("-NOAUTH"));
    assert_eq!(admin.run("ACL SETUSER alice off"), ok());
    eventually("the disabled user to be refused", || whoami().is_none());
    assert!(crate::kit::format_reply(&admin.run("ACL LOG 1")).contains("tls-cert"));
    assert!(
        admin
            .run("INFO stats")
            .text()
            .contains("acl_access_denied_tls_cert:1")
    );
}
