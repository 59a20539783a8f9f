//! Disks that fill, fail, or cannot be written.

use std::ffi::CString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{ARGS, check, check_restarted, is_root, set, set_until_refused};
use crate::kit::{Node, Value, eventually, free_port, ok, run_to_end, skip};

/// Something mounted below a directory of the test.
pub struct Mounted {
    place: PathBuf,
    _directory: tempfile::TempDir,
    /// What it lies on.
    below: Option<Box<Mounted>>,
}

fn run(program: &str, args: &[&str]) -> bool {
    let status = Command::new(program).args(args).status();
    status.is_ok_and(|status| status.success())
}

fn path(place: &Path) -> &str {
    place.to_str().expect("a path in UTF-8")
}

impl Mounted {
    /// A file system in memory of so many KiB; none where that is not allowed.
    pub fn memory(kib: usize) -> Option<Mounted> {
        let directory = tempfile::tempdir().expect("a directory");
        let place = directory.path().to_path_buf();
        let size = format!("size={kib}k");
        let done = run(
            "mount",
            &["-t", "tmpfs", "-o", &size, "tmpfs", path(&place)],
        );
        if !done {
            skip("cannot mount a tmpfs");
        }
        done.then_some(Mounted {
            place,
            _directory: directory,
            below: None,
        })
    }

    /// A disk whose blocks come from a file system in memory that is smaller than it.
    fn disk(kib: usize, below: Mounted) -> Option<Mounted> {
        let image = below.place.join("image");
        let file = fs::File::create(&image).expect("an image");
        file.set_len(kib as u64 * 1024).expect("an image");
        let directory = tempfile::tempdir().expect("a directory");
        let place = directory.path().to_path_buf();
        let done = run("mkfs.ext4", &["-q", "-O", "^has_journal", path(&image)])
            && run("mount", &["-o", "loop", path(&image), path(&place)]);
        if !done {
            skip("cannot create and mount an ext4 loop device");
        }
        done.then_some(Mounted {
            place,
            _directory: directory,
            below: Some(below.into()),
        })
    }

    /// Has a disk of [`Mounted::disk`] take no more writes, also where it took some before.
    fn fail(&self) {
        let below = &self.below.as_ref().expect("a disk on another one").place;
        let image = below.join("image");
        assert!(run(
            "fallocate",
            &["-p", "-o", "0", "-l", "48m", path(&image)]
        ));
        drop(fs::write(below.join("junk"), vec![1; 48 << 20]));
    }

    /// Resizes a tmpfs so that only `kib` are free. A node cannot react half-way, as it could to a growing file.
    pub fn fill(&self, kib: u64) {
        let place = CString::new(path(&self.place)).expect("a path");
        // It fails if the node has written meanwhile.
        eventually("the tmpfs is resized", || {
            // SAFETY: all zeros is a valid `statvfs`, and both pointers outlive the call.
            let found = unsafe {
                let mut found: libc::statvfs = std::mem::zeroed();
                assert_eq!(libc::statvfs(place.as_ptr(), &mut found), 0);
                found
            };
            let bytes = (found.f_blocks - found.f_bfree) * found.f_frsize + kib * 1024;
            let options = format!("remount,size={bytes}");
            run("mount", &["-o", &options, path(&self.place)])
        });
    }

    /// Undoes [`Mounted::fill`].
    pub fn free(&self) {
        self.fill(64 * 1024);
    }

    fn remount(&self, options: &str) {
        let options = format!("remount,{options}");
        assert!(run("mount", &["-o", &options, path(&self.place)]));
    }

    pub fn place(&self) -> &Path {
        &self.place
    }

    pub fn data(&self) -> PathBuf {
        self.place.join("data")
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // At the latest when the last node on it is gone.
        run("umount", &["-l", path(&self.place)]);
    }
}

/// A node that wrote until its disk took no more, how many keys it acknowledged, and what
/// it answers to writes since. It goes on reading.
fn filled(disk: &Mounted, durability: &str) -> (Node, usize, String) {
    let args = [&ARGS[..], &["--durability", durability]].concat();
    let mut node = Node::start(&disk.data(), &args);
    let mut connection = node.connect();
    let (mut count, mut again) = (0, String::new());
    // A slow checkpoint can have a write refused, and then free space.
    eventually("a disk that stays full", || {
        let (written, refusal) = set_until_refused(&mut connection, 10_000);
        count = count.max(written);
        let Some(Value::Error(refusal)) = refusal else {
            panic!("{durability}: {count} writes of 8 KB, then {refusal:?}");
        };
        assert!(count > 100, "{durability}: only {count} writes: {refusal}");
        // Where that one had begun, it is open whether it comes back.
        let fits = ["UNCERTAIN", "MISCONF"].map(|code| refusal.starts_with(code));
        assert!(fits.contains(&true), "{durability}: {refusal}");
        check(&mut connection, count);
        let Value::Error(reply) = connection.ask("SET a b") else {
            eventually("the log says so", || {
                node.output().contains("log writes resumed")
            });
            return false;
        };
        again = reply;
        !again.contains("reserved for a checkpoint")
    });
    check(&mut connection, count);
    (node, count, again)
}

#[test]
fn a_full_disk_refuses_writes_and_loses_none() {
    if !is_root("a_full_disk_refuses_writes_and_loses_none") {
        return;
    }
    for durability in ["low", "high"] {
        let Some(disk) = Mounted::memory(12 * 1024) else {
            return;
        };
        let (mut node, count, again) = filled(&disk, durability);
        assert!(again.contains("No space left"), "{durability}: {again}");
        check(&mut node.connect(), count);
        assert!(node.output().contains("No space left"), "{}", node.output());
        node.kill();
        // Without room it says so; with room it has everything.
        disk.remount("size=64m");
        check_restarted(&disk.data(), count);
    }
}

#[test]
fn a_checkpoint_without_room_leaves_the_node_as_it_was() {
    if !is_root("a_checkpoint_without_room_leaves_the_node_as_it_was") {
        return;
    }
    let Some(disk) = Mounted::memory(24 * 1024) else {
        return;
    };
    let mut node = Node::start(&disk.data(), &ARGS);
    let mut connection = node.connect();
    let (count, refusal) = set_until_refused(&mut connection, 500);
    assert_eq!((count, refusal), (500, None));
    // The log has a segment ahead; nothing is left for anybody else.
    disk.fill(0);
    let reply = connection.ask("SAVE");
    assert!(matches!(reply, Value::Error(_)), "{reply:?}");
    check(&mut connection, count);
    assert!(node.output().contains("No space left"), "{}", node.output());
    disk.free();
    assert_eq!(connection.ask("SAVE"), ok());
    node.kill();
    check_restarted(&disk.data(), count);
}

#[test]
fn a_start_on_a_full_disk_is_refused() {
    if !is_root("a_start_on_a_full_disk_is_refused") {
        return;
    }
    for kib in [4, 64, 512] {
        let Some(disk) = Mounted::memory(kib) else {
            return;
        };
        let ended = run_to_end(&disk.data(), free_port(), &ARGS);
        assert_eq!(ended.status.code(), Some(1), "{}", ended.output);
        let named = ended.output.contains("No space left");
        assert!(named, "{kib} KiB: {}", ended.output);
    }
}

#[test]
fn a_read_only_disk_is_named() {
    if !is_root("a_read_only_disk_is_named") {
        return;
    }
    let Some(disk) = Mounted::memory(16 * 1024) else {
        return;
    };
    let mut node = Node::start(&disk.data(), &ARGS);
    let (count, _) = set_until_refused(&mut node.connect(), 20);
    node.stop();
    disk.remount("ro");
    let ended = run_to_end(&disk.data(), free_port(), &ARGS);
    assert_eq!(ended.status.code(), Some(1), "{}", ended.output);
    for part in ["Read-only", "writable", "data"] {
        assert!(ended.output.contains(part), "{part}: {}", ended.output);
    }
    disk.remount("rw");
    check_restarted(&disk.data(), count);
}

/// A disk that has taken writes and takes none any more, while the file system believes in room: that is no
/// full disk.
#[test]
fn a_failing_disk_is_told_and_nothing_is_acknowledged_after_it() {
    if !is_root("a_failing_disk_is_told_and_nothing_is_acknowledged_after_it") {
        return;
    }
    for durability in ["low", "high"] {
        let Some(below) = Mounted::memory(24 * 1024) else {
            return;
        };
        let Some(disk) = Mounted::disk(48 * 1024, below) else {
            return;
        };
        let args = [&ARGS[..], &["--durability", durability]].concat();
        let mut node = Node::start(&disk.data(), &args);
        let mut connection = node.connect();
        for number in 0..100 {
            assert_eq!(set(&mut connection, number), ok(), "{durability}");
        }
        disk.fail();
        // At `low` it is seen within a second.
        let mut numbers = 100..10_000;
        let refused = numbers.find_map(|number| {
            std::thread::sleep(Duration::from_millis(5));
            Some((number, set(&mut connection, number))).filter(|(_, reply)| *reply != ok())
        });
        let (count, refusal) = refused.expect("a refusal");
        let told = "MISCONF the log cannot be written";
        let fits = refusal.is_error("UNCERTAIN") || refusal.is_error(told);
        assert!(fits, "{durability}: {refusal:?}");
        let again = connection.ask("SET a b");
        assert!(again.is_error(told), "{durability}: {again:?}");
        check(&mut connection, count);
        node.kill();
    }
}
