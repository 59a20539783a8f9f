//! The directory that a restore or an import creates is complete, or no node starts on it.

use std::fs;

use super::{quorate_command, run_to_completion};
use crate::kit::{Node, bulk, eventually, free_port, ok, run_to_exit};

#[test]
fn a_killed_tool_leaves_a_directory_that_only_its_next_run_accepts() {
    let folder = tempfile::tempdir().unwrap();
    let (path, archive) = (
        |name: &str| folder.path().join(name),
        folder.path().join("archive"),
    );
    let command = |line: &str| quorate_command(folder.path(), line);
    let mut source = Node::start(
        &path("source"),
        &[
            "--archive-dir",
            archive.to_str().unwrap(),
            "--archive-every",
            "200ms",
        ],
    );
    source
        .connect()
        .pipeline(&["CONFIG SET requirepass p", "SET k v"])
        .unwrap();
    run_to_completion(&mut command(&format!(
        "backup -p {} -a p backups",
        source.port
    )))
    .expect(0, "");
    run_to_completion(&mut command(&format!(
        "export -p {} -a p keys.rdb",
        source.port
    )))
    .expect(0, "");
    eventually("the write to be archived", || {
        run_to_completion(&mut command("log archive --command set"))
            .stdout
            .contains("SET k v")
    });
    source.stop();
    for (name, line, first_step, has_users) in [
        ("a", "restore backups", "import-keys-loaded", true),
        (
            "b",
            "restore archive --until latest",
            "restore-checkpoint-written",
            true,
        ),
        ("c", "import keys.rdb", "import-keys-loaded", false),
    ] {
        let (directory, line) = (path(name), format!("{line} --dir {name}"));
        fs::create_dir_all(directory.join("lost+found")).unwrap();
        for step in [first_step, "restore-file-moved"] {
            let killed = command(&line)
                .env("QUORATE_KILL_AT", step)
                .env("TMPDIR", folder.path())
                .output()
                .unwrap();
            assert_eq!(killed.status.code(), None, "{killed:?}");
            let exit = run_to_exit(&directory, free_port(), &[]);
            assert!(
                exit.output.contains("unfinished restore or import"),
                "{}",
                exit.output
            );
        }
        fs::write(directory.join("notes"), "").unwrap();
        run_to_completion(&mut command(&line)).expect(1, "directory not empty");
        fs::remove_file(directory.join("notes")).unwrap();
        run_to_completion(&mut command(&line)).expect(0, "start a node with it");
        run_to_completion(&mut command(&line)).expect(1, "directory not empty");
        assert!(directory.join("lost+found").is_dir());
        let mut node = Node::start(&directory, &[]);
        let mut connection = node.connect();
        assert_eq!(connection.run("AUTH p") == ok(), has_users);
        assert_eq!(connection.run("GET k"), bulk("v"));
    }
}
