//! Each client logs in with a name and a password, as its own documentation says.

use std::path::Path;

use redis::Commands;

use crate::kit::for_each_core_count;

use super::{python, run_program, run_script};

#[test]
fn client_libraries_authenticate_with_user_and_password() {
    for_each_core_count(|server| {
        let mut admin = server.client();
        admin.run("ACL SETUSER alice on >secret ~a* &* +@all -@dangerous");
        admin.run("CONFIG SET requirepass main");
        run_script(&python(), "users.py", &server);
        run_script(Path::new("node"), "users.js", &server);

        let port = server.port().to_string();
        for (login, name) in [
            (&["--user", "alice", "--pass", "secret"][..], "alice"),
            (&["-3", "--user", "alice", "-a", "secret"], "alice"),
            (&["-a", "main"], "default"),
        ] {
            let words = [
                &["-p", &port, "--no-auth-warning"],
                login,
                &["ACL", "WHOAMI"],
            ]
            .concat();
            let words: Vec<String> = words.iter().map(ToString::to_string).collect();
            assert_eq!(
                run_program(Path::new("redis-cli"), &words, None),
                format!("{name}\n")
            );
        }

        let connect = |login: &str| {
            let client = redis::Client::open(format!("redis://{login}127.0.0.1:{port}")).unwrap();
            client.get_connection()
        };
        let mut alice = connect("alice:secret@").unwrap();
        let _: () = alice.set("a", 1).unwrap();
        let error = alice.get::<_, i64>("b").unwrap_err();
        assert_eq!(error.code(), Some("NOPERM"));
        assert!(connect("alice:wrong@").is_err());
        assert!(connect(":main@").unwrap().get::<_, i64>("a").is_ok());
        let unauthenticated = connect("").and_then(|mut other| other.get::<_, i64>("a"));
        assert_eq!(unauthenticated.unwrap_err().code(), Some("NOAUTH"));
        admin.run("CONFIG SET requirepass ''");
    });
}
