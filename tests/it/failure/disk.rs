//! Disks that fill, fail, or cannot be written.

use std::ffi::CString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{
    BASE_NODE_ARGS, check_keys, check_restarted, is_root_or_skip, set_key, set_until_refused,
};
use crate::kit::{Node, Value, eventually, free_port, ok, run_to_exit, skip};

/// A file system mounted on a temporary directory.
pub struct MountedFs {
    mount_point: PathBuf,
    _directory: tempfile::TempDir,
    /// The file system that holds the loop device's image.
    backing: Option<Box<MountedFs>>,
}

fn run_program(program: &str, args: &[&str]) -> bool {
    let status = Command::new(program).args(args).status();
    status.is_ok_and(|status| status.success())
}

fn path_str(mount_point: &Path) -> &str {
    mount_point.to_str().expect("a path in UTF-8")
}

impl MountedFs {
    /// Mounts a tmpfs of `kib` KiB. Returns `None` if mounting is not permitted.
    pub fn tmpfs(kib: usize) -> Option<MountedFs> {
        let directory = tempfile::tempdir().expect("a directory");
        let mount_point = directory.path().to_path_buf();
        let size = format!("size={kib}k");
        let done = run_program(
            "mount",
            &["-t", "tmpfs", "-o", &size, "tmpfs", path_str(&mount_point)],
        );
        if !done {
            skip("cannot mount a tmpfs");
        }
        done.then_some(MountedFs {
            mount_point,
            _directory: directory,
            backing: None,
        })
    }

    /// Mounts an ext4 loop device whose sparse image is on the smaller tmpfs `backing`.
    fn loop_device(kib: usize, backing: MountedFs) -> Option<MountedFs> {
        let image = backing.mount_point.join("image");
        let file = fs::File::create(&image).expect("an image");
        file.set_len(kib as u64 * 1024).expect("an image");
        let directory = tempfile::tempdir().expect("a directory");
        let mount_point = directory.path().to_path_buf();
        let done = run_program("mkfs.ext4", &["-q", "-O", "^has_journal", path_str(&image)])
            && run_program(
                "mount",
                &["-o", "loop", path_str(&image), path_str(&mount_point)],
            );
        if !done {
            skip("cannot create and mount an ext4 loop device");
        }
        done.then_some(MountedFs {
            mount_point,
            _directory: directory,
            backing: Some(backing.into()),
        })
    }

    /// Makes all writes to a [`MountedFs::loop_device`] fail, including overwrites: deallocates the blocks of its image
    /// file, and then fills the backing file system.
    fn fail_writes(&self) {
        let backing = &self
            .backing
            .as_ref()
            .expect("a loop device with a backing file system")
            .mount_point;
        let image = backing.join("image");
        assert!(run_program(
            "fallocate",
            &["-p", "-o", "0", "-l", "48m", path_str(&image)]
        ));
        drop(fs::write(backing.join("junk"), vec![1; 48 << 20]));
    }

    /// Resizes a tmpfs so that only `kib` KiB are free. Unlike growing a filler file, this is atomic, so the node never
    /// sees the disk partly filled.
    pub fn fill(&self, kib: u64) {
        let mount_point = CString::new(path_str(&self.mount_point)).expect("a path");
        // Retry, because the remount fails if the node has meanwhile written more than the new size allows.
        eventually("the tmpfs is resized", || {
            // SAFETY: all zeros is a valid `statvfs`, and both pointers outlive the call.
            let found = unsafe {
                let mut found: libc::statvfs = std::mem::zeroed();
                assert_eq!(libc::statvfs(mount_point.as_ptr(), &mut found), 0);
                found
            };
            let bytes = (found.f_blocks - found.f_bfree) * found.f_frsize + kib * 1024;
            let options = format!("remount,size={bytes}");
            run_program("mount", &["-o", &options, path_str(&self.mount_point)])
        });
    }

    /// Undoes [`MountedFs::fill`].
    pub fn free(&self) {
        self.fill(64 * 1024);
    }

    fn remount(&self, options: &str) {
        let options = format!("remount,{options}");
        assert!(run_program(
            "mount",
            &["-o", &options, path_str(&self.mount_point)]
        ));
    }

    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    pub fn data_dir(&self) -> PathBuf {
        self.mount_point.join("data")
    }
}

impl Drop for MountedFs {
    fn drop(&mut self) {
        // Lazy unmount: completes when the last node that uses it exits.
        run_program("umount", &["-l", path_str(&self.mount_point)]);
    }
}

/// Writes until the disk is full and checks that reads still work. Returns the node, the number of acknowledged keys,
/// and the error for further writes.
fn write_until_full(disk: &MountedFs, durability: &str) -> (Node, usize, String) {
    let args = [&BASE_NODE_ARGS[..], &["--durability", durability]].concat();
    let mut node = Node::start(&disk.data_dir(), &args);
    let mut connection = node.connect();
    let (mut count, mut write_error) = (0, String::new());
    // While a slow checkpoint runs, a write can be rejected although the checkpoint then frees space. Retry until the
    // disk stays full.
    eventually("a disk that stays full", || {
        let (written, refusal) = set_until_refused(&mut connection, 10_000);
        count = count.max(written);
        let Some(Value::Error(refusal)) = refusal else {
            panic!("{durability}: {count} writes of 8 KB, then {refusal:?}");
        };
        assert!(count > 100, "{durability}: only {count} writes: {refusal}");
        // The outcome of a write that was already in flight is unknown.
        let is_expected = ["UNCERTAIN", "MISCONF"].map(|code| refusal.starts_with(code));
        assert!(is_expected.contains(&true), "{durability}: {refusal}");
        check_keys(&mut connection, count);
        let Value::Error(reply) = connection.run("SET a b") else {
            eventually("the recovery is logged", || {
                node.output().contains("log writes resumed")
            });
            return false;
        };
        write_error = reply;
        !write_error.contains("reserved for a checkpoint")
    });
    check_keys(&mut connection, count);
    (node, count, write_error)
}

#[test]
fn a_full_disk_rejects_writes_and_loses_no_acknowledged_write() {
    if !is_root_or_skip("a_full_disk_rejects_writes_and_loses_no_acknowledged_write") {
        return;
    }
    for durability in ["low", "high"] {
        let Some(disk) = MountedFs::tmpfs(12 * 1024) else {
            return;
        };
        let (mut node, count, write_error) = write_until_full(&disk, durability);
        assert!(
            write_error.contains("No space left"),
            "{durability}: {write_error}"
        );
        check_keys(&mut node.connect(), count);
        assert!(node.output().contains("No space left"), "{}", node.output());
        node.kill();
        // Once there is space, a restart recovers every key.
        disk.remount("size=64m");
        check_restarted(&disk.data_dir(), count);
    }
}

#[test]
fn a_checkpoint_on_a_full_disk_fails_without_losing_data() {
    if !is_root_or_skip("a_checkpoint_on_a_full_disk_fails_without_losing_data") {
        return;
    }
    let Some(disk) = MountedFs::tmpfs(24 * 1024) else {
        return;
    };
    let mut node = Node::start(&disk.data_dir(), &BASE_NODE_ARGS);
    let mut connection = node.connect();
    let (count, refusal) = set_until_refused(&mut connection, 500);
    assert_eq!((count, refusal), (500, None));
    // The log has a preallocated segment; no other file can grow.
    disk.fill(0);
    let reply = connection.run("SAVE");
    assert!(matches!(reply, Value::Error(_)), "{reply:?}");
    check_keys(&mut connection, count);
    assert!(node.output().contains("No space left"), "{}", node.output());
    disk.free();
    assert_eq!(connection.run("SAVE"), ok());
    node.kill();
    check_restarted(&disk.data_dir(), count);
}

#[test]
fn startup_on_a_full_disk_fails_and_reports_no_space() {
    if !is_root_or_skip("startup_on_a_full_disk_fails_and_reports_no_space") {
        return;
    }
    for kib in [4, 64, 512] {
        let Some(disk) = MountedFs::tmpfs(kib) else {
            return;
        };
        let exit = run_to_exit(&disk.data_dir(), free_port(), &BASE_NODE_ARGS);
        assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
        let is_reported = exit.output.contains("No space left");
        assert!(is_reported, "{kib} KiB: {}", exit.output);
    }
}

#[test]
fn startup_on_a_read_only_disk_fails_and_reports_the_cause() {
    if !is_root_or_skip("startup_on_a_read_only_disk_fails_and_reports_the_cause") {
        return;
    }
    let Some(disk) = MountedFs::tmpfs(16 * 1024) else {
        return;
    };
    let mut node = Node::start(&disk.data_dir(), &BASE_NODE_ARGS);
    let (count, _) = set_until_refused(&mut node.connect(), 20);
    node.stop();
    disk.remount("ro");
    let exit = run_to_exit(&disk.data_dir(), free_port(), &BASE_NODE_ARGS);
    assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
    for part in ["Read-only", "writable", "data"] {
        assert!(exit.output.contains(part), "{part}: {}", exit.output);
    }
    disk.remount("rw");
    check_restarted(&disk.data_dir(), count);
}

/// Writes start to fail while the file system still reports free space. This must not be treated as a full disk.
#[test]
fn after_a_disk_io_error_writes_are_rejected_and_reads_still_work() {
    if !is_root_or_skip("after_a_disk_io_error_writes_are_rejected_and_reads_still_work") {
        return;
    }
    for durability in ["low", "high"] {
        let Some(backing) = MountedFs::tmpfs(24 * 1024) else {
            return;
        };
        let Some(disk) = MountedFs::loop_device(48 * 1024, backing) else {
            return;
        };
        let args = [&BASE_NODE_ARGS[..], &["--durability", durability]].concat();
        let mut node = Node::start(&disk.data_dir(), &args);
        let mut connection = node.connect();
        for number in 0..100 {
            assert_eq!(set_key(&mut connection, number), ok(), "{durability}");
        }
        disk.fail_writes();
        // At durability `low`, the failure is detected within a second.
        let mut numbers = 100..10_000;
        let refused = numbers.find_map(|number| {
            std::thread::sleep(Duration::from_millis(5));
            Some((number, set_key(&mut connection, number))).filter(|(_, reply)| *reply != ok())
        });
        let (count, refusal) = refused.expect("a refusal");
        let expected = "MISCONF the log cannot be written";
        let is_expected = refusal.is_error("UNCERTAIN") || refusal.is_error(expected);
        assert!(is_expected, "{durability}: {refusal:?}");
        let write_error = connection.run("SET a b");
        assert!(
            write_error.is_error(expected),
            "{durability}: {write_error:?}"
        );
        check_keys(&mut connection, count);
        node.kill();
    }
}
