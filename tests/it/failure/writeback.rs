//! A node restarts after a failed page cache writeback, while the page cache still holds data that never reached the
//! disk.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use super::MountedFs;
use crate::kit::{Node, Value, bulk, ok, skip};

const BLOCK_BYTES: usize = 4096;

/// An ext4 file system in which writes to free blocks can be made to fail, while metadata and existing files stay
/// writable.
///
/// The file system's image file is on a tmpfs, with holes where the free blocks are. When the tmpfs is full, a write to
/// a hole fails.
struct FlakyDisk(MountedFs);

impl FlakyDisk {
    fn mount() -> Option<FlakyDisk> {
        let disk = FlakyDisk(MountedFs::tmpfs(40 * 1024)?);
        fs::create_dir(disk.0.mount_point().join("mount")).unwrap();
        let mounted = disk.run_shell(
            "truncate -s 32m image && mkfs.ext4 -q -m 0 -b 4096 -E lazy_itable_init=0 image && \
             fallocate -l 32m image && mount -o loop image mount",
        );
        if !mounted {
            skip("cannot mount an ext4 loop device");
        }
        mounted.then_some(disk)
    }

    fn run_shell(&self, script: &str) -> bool {
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .current_dir(self.0.mount_point());
        command.status().is_ok_and(|status| status.success())
    }

    fn data_dir(&self) -> PathBuf {
        self.0.mount_point().join("mount/data")
    }

    /// Makes writes to all free blocks fail. Finds those blocks by filling them with a pattern, and then punches holes
    /// in the image where the pattern is. ext4 reserves 2 % of the blocks (650 KiB), which no file can fill, so those
    /// stay writable.
    fn fail_writes_to_free_blocks(&self) {
        let (pattern, path) = (
            [0xa5; BLOCK_BYTES],
            self.0.mount_point().join("mount/pattern"),
        );
        let mut file = File::create(&path).unwrap();
        while file.write_all(&pattern).is_ok() {}
        file.sync_all().unwrap();
        drop(file);
        fs::remove_file(path).unwrap();
        assert!(self.run_shell("sync -f mount"));
        let image = fs::read(self.0.mount_point().join("image")).unwrap();
        let is_free: Vec<bool> = image
            .chunks(BLOCK_BYTES)
            .map(|block| block == pattern)
            .collect();
        let mut offset = 0;
        for run in is_free.chunk_by(|one, other| one == other) {
            let bytes = run.len() * BLOCK_BYTES;
            assert!(
                !run[0] || self.run_shell(&format!("fallocate -p -o {offset} -l {bytes} image"))
            );
            offset += bytes;
        }
        self.0.fill(0);
    }

    fn repair(&self) {
        self.0.free();
    }

    /// Empties the page cache, as a reboot does.
    fn remount(&self) {
        crate::kit::eventually("the file system is unmounted", || {
            self.run_shell("umount mount")
        });
        assert!(self.run_shell("mount -o loop image mount"));
    }
}

impl Drop for FlakyDisk {
    fn drop(&mut self) {
        self.run_shell("umount -l mount");
    }
}

/// Runs `fail`, which must cause a disk write to fail, and restarts the node. Writes acknowledged after that restart
/// must survive a reboot.
fn expect_writes_survive_reboot(backend: &str, fail: impl FnOnce(&mut Node)) {
    let Some(disk) = FlakyDisk::mount() else {
        return;
    };
    let args = [&super::BASE_NODE_ARGS[..], &["--log-backend", backend]].concat();
    let mut node = Node::start(&disk.data_dir(), &args);
    assert_eq!(node.connect().run("SET before 1"), ok());
    // The full disk would start a checkpoint, whose blocks could be taken for free ones and punched out.
    node.pause();
    disk.fail_writes_to_free_blocks();
    node.signal(libc::SIGCONT);
    fail(&mut node);
    node.kill();
    disk.repair();

    let mut node = Node::start(&disk.data_dir(), &args);
    let mut connection = node.connect();
    for number in 1..=5 {
        assert_eq!(connection.run("INCR after"), Value::Int(number));
    }
    node.stop();
    disk.remount();
    let mut node = Node::start(&disk.data_dir(), &args);
    let mut connection = node.connect();
    assert_eq!(connection.run("GET before"), bulk("1"));
    assert_eq!(connection.run("GET after"), bulk("5"));
    node.stop();
}

/// Makes an fsync fail: sends an unsynced write that needs new blocks, and then a synced write.
fn cause_fsync_failure(node: &mut Node) {
    let mut connection = node.connect();
    // More than the preallocated segment (1 MiB) and the blocks that stay writable together.
    let large = "x".repeat(3_000_000);
    let reply = connection.run(&format!("WITH DURABILITY low SET large {large}"));
    let synced = connection.run("SET synced 1");
    assert_ne!(synced, ok(), "after {reply:?}:\n{}", node.output());
}

#[test]
fn the_segment_log_keeps_writes_acknowledged_after_a_failed_fsync_and_restart() {
    expect_writes_survive_reboot("segment", cause_fsync_failure);
}

#[test]
fn the_fjall_log_keeps_writes_acknowledged_after_a_failed_fsync_and_restart() {
    expect_writes_survive_reboot("fjall", cause_fsync_failure);
}

#[test]
fn a_failed_checkpoint_leaves_a_directory_that_survives_a_reboot() {
    expect_writes_survive_reboot("segment", |node| {
        // A small checkpoint can land in the blocks that stay writable. This script fits into the preallocated segment,
        // and stores 2 MB that do not compress.
        let script = "for key = 1, 32 do local numbers = {} \
                      for i = 1, 16384 do numbers[i] = struct.pack('i4', math.random(2147483647)) end \
                      redis.call('SET', 'random' .. key, table.concat(numbers)) end";
        let mut connection = node.connect();
        let reply = connection.call(&["EVAL", script, "0"]);
        assert_ne!(connection.run("SAVE"), ok(), "after {reply:?}");
    });
}
