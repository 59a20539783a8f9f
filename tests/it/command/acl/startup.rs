//! ACL users that are defined in files and command-line options, and which users survive a restart.

use std::fs;

use crate::kit::{
    SERVER_CORES, Server, TestClient, Value, bulk, error, format_reply, free_port, ok, run_to_exit,
};

fn acl_list(client: &mut TestClient) -> String {
    let list = client.run("ACL LIST");
    let lines: Vec<String> = list.elements().iter().map(Value::text).collect();
    lines.join("\n")
}

const FOO_SHA256: &str = "2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";

#[test]
fn users_survive_a_restart_without_user_options() {
    let mut server = Server::start(&[]);
    server.client().run("ACL SETUSER alice on >foo +@all ~*");
    let before = acl_list(&mut server.client());
    server.stop(libc::SIGTERM);
    server.launch_with_cores(3);
    assert_eq!(acl_list(&mut server.client()), before);
    assert_eq!(server.client().run("AUTH alice foo"), ok());
}

#[test]
fn aclfile_is_applied_by_acl_load_and_at_each_start() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("users.acl");
    let path = file.to_str().expect("a path");
    let alice =
        format!("user alice on sanitize-payload #{FOO_SHA256} ~a:* resetchannels -@all +get");
    fs::write(&file, "\nuser alice on >foo ~a:* +get\n").expect("a file");
    let mut server = Server::start(&["--aclfile", path]);
    let default = "user default on nopass sanitize-payload ~* &* +@all";
    let mut client = server.client();
    assert_eq!(acl_list(&mut client), format!("{alice}\n{default}"));
    // `ACL SAVE` writes the file, and `ACL LOAD` reads it again.
    client.run("ACL SETUSER bob on");
    assert_eq!(client.run("ACL SAVE"), ok());
    let bob = "user bob on sanitize-payload resetchannels -@all";
    let saved = fs::read_to_string(&file).expect("the file");
    assert_eq!(saved, format!("{alice}\n{bob}\n{default}\n"));
    let mut as_alice = server.client();
    assert_eq!(as_alice.run("AUTH alice foo"), ok());
    fs::write(&file, format!("{alice}\n")).expect("a file");
    client.run("ACL SETUSER default >foo");
    assert_eq!(client.run("ACL LOAD"), ok());
    // Users missing from the file are deleted, except the default user, which is unchanged.
    let locked = format!("user default on sanitize-payload #{FOO_SHA256} ~* &* +@all");
    assert_eq!(acl_list(&mut client), format!("{alice}\n{locked}"));
    assert_eq!(as_alice.run("GET a:1"), Value::Nil);
    fs::write(&file, "user alice +nosuch >s3cret <other\nnonsense\n").expect("a file");
    let refused = format_reply(&client.run("ACL LOAD"));
    assert!(
        refused.contains("users.acl:1: ") && refused.contains("users.acl:2 "),
        "{refused}"
    );
    assert!(
        !refused.contains("s3cret") && !refused.contains("other"),
        "{refused}"
    );
    assert_eq!(acl_list(&mut client), format!("{alice}\n{locked}"));
    fs::write(
        &file,
        format!("user default on >foo ~* &* +@all\n{alice}\n"),
    )
    .expect("a file");
    client.run("ACL SETUSER bob on");
    server.stop(libc::SIGTERM);
    server.launch();
    let mut client = server.client();
    assert_eq!(client.run("AUTH foo"), ok());
    assert_eq!(acl_list(&mut client), format!("{alice}\n{locked}"));
}

#[test]
fn config_file_users_are_loaded_and_rewritten() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("quorate.conf");
    fs::write(
        &file,
        "durability low\nuser alice on >foo ~a\nuser bob off\n",
    )
    .expect("a file");
    let server = Server::start_with_config(&file, SERVER_CORES);
    let mut client = server.client();
    assert_eq!(
        client.run("ACL USERS"),
        Value::Array(["alice", "bob", "default"].map(bulk).to_vec())
    );
    assert!(
        client
            .run("ACL SAVE")
            .is_error("ERR This Redis instance is not configured")
    );
    assert_eq!(client.run("ACL DELUSER bob"), Value::Int(1));
    assert_eq!(client.run("CONFIG SET requirepass foo"), ok());
    assert_eq!(client.run("CONFIG REWRITE"), ok());
    let text = fs::read_to_string(&file).expect("the file");
    let expected = format!(
        "durability low\n\
         user alice on sanitize-payload \"#{FOO_SHA256}\" ~a resetchannels -@all\n\
         user default on sanitize-payload \"#{FOO_SHA256}\" ~* &* +@all\n"
    );
    // Only a prefix is compared, because the rewritten file continues with the settings from the command line.
    assert!(text.starts_with(&expected), "{text}");
    assert!(!text.contains("requirepass"), "{text}");
}

#[test]
fn reset_default_user_recovers_from_a_lockout() {
    let mut server = Server::start(&[]);
    let mut client = server.client();
    client.run("ACL SETUSER alice on >foo ~* +@all");
    client.run("ACL SETUSER default off");
    assert_eq!(
        server.client().run("PING"),
        error("NOAUTH Authentication required.")
    );
    server.stop(libc::SIGTERM);
    server.add_arguments(&["--reset-default-user", "yes", "--requirepass", "foo"]);
    server.launch();
    let mut client = server.client();
    assert_eq!(client.run("AUTH foo"), ok());
    assert_eq!(client.run("ACL SETUSER default nopass"), ok());
    assert_eq!(server.client().run("ACL USERS").elements().len(), 2);
}

#[test]
fn invalid_user_settings_abort_startup() {
    let directory = tempfile::tempdir().expect("a directory");
    for (args, message) in [
        (
            ["--user", "alice >s3cret +nosuch"],
            "'+nosuch': Unknown command",
        ),
        (
            ["--aclfile", "/nowhere/users"],
            "opening file '/nowhere/users'",
        ),
    ] {
        let exit = run_to_exit(directory.path(), free_port(), &args);
        assert!(
            !exit.status.success() && exit.output.contains(message),
            "{}",
            exit.output
        );
        assert!(!exit.output.contains("s3cret"), "{}", exit.output);
    }
}
