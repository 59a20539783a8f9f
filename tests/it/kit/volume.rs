//! An ext4 file system on a loop device that a test can fill up or freeze, and the disk usage of a folder.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The disk space of `path` and everything below it, as `du` counts it. Files may be deleted meanwhile.
pub fn allocated_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let below: u64 = entries.map(|entry| allocated_bytes(&entry.path())).sum();
    below + path.metadata().map_or(0, |file| file.blocks() * 512)
}

/// A mounted volume; unfrozen and unmounted when dropped. Drop it before the nodes that use it, because a process that
/// writes to a frozen file system cannot be killed.
pub struct Volume(tempfile::TempDir);

impl Volume {
    /// Creates and mounts a volume of `mib` MiB. Skips the test if this machine cannot mount one.
    pub fn mount(mib: u64) -> Option<Volume> {
        let volume = Volume(tempfile::tempdir().unwrap());
        let image = File::create(volume.0.path().join("image")).unwrap();
        image.set_len(mib << 20).unwrap();
        fs::create_dir(volume.path()).unwrap();
        let mounted = volume.run("mkfs.ext4 -q -m 0 -b 4096 image");
        match mounted.and_then(|()| volume.run("mount -o loop image mount")) {
            Ok(()) => Some(volume),
            Err(reason) => {
                super::skip(&format!("cannot mount a loop device: {reason}"));
                None
            }
        }
    }

    /// Mounts an overlay file system, as a container has. Skips the test if this machine cannot.
    pub fn mount_overlay() -> Option<Volume> {
        let volume = Volume(tempfile::tempdir().unwrap());
        volume.run("mkdir lower upper work mount").unwrap();
        let line = "mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay mount";
        match volume.run(line) {
            Ok(()) => Some(volume),
            Err(reason) => {
                super::skip(&format!("cannot mount an overlay: {reason}"));
                None
            }
        }
    }

    pub fn path(&self) -> PathBuf {
        self.0.path().join("mount")
    }

    /// Allocates every free block.
    pub fn fill(&self) {
        let Err(full) = self.run("fallocate -l 100g mount/filler") else {
            panic!("the volume did not fill");
        };
        assert!(full.contains("No space left"), "{full}");
    }

    /// Undoes [`Volume::fill`], if it was filled.
    pub fn free(&self) {
        self.run("rm -f mount/filler").unwrap();
    }

    /// Freezes the file system, so that every write to it blocks.
    pub fn freeze(&self) {
        self.run("fsfreeze --freeze mount").unwrap();
    }

    /// Undoes [`Volume::freeze`], if it is frozen.
    pub fn thaw(&self) {
        if self.path().join("lost+found").exists() {
            drop(self.run("fsfreeze --unfreeze mount"));
        }
    }

    fn run(&self, line: &str) -> Result<(), String> {
        let mut words = line.split(' ');
        let mut command = Command::new(words.next().unwrap());
        command
            .args(words)
            .env("LC_ALL", "C")
            .current_dir(self.0.path());
        let output = command
            .output()
            .map_err(|error| format!("{line}: {error}"))?;
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&output.stderr).into()),
        }
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        self.thaw();
        drop(self.run("umount -l mount"));
    }
}
