//! The shutdown marker, a file in the log's directory. It records the kernel's boot id at the time when the log was
//! last open, whether the log was closed cleanly, and whether it held records that were acknowledged before fsync (the
//! `relaxed` flag).
//!
//! The marker is a text file, replaced by rename and synced. Only the `relaxed` flag is overwritten in place, which
//! needs neither a new file descriptor nor disk space. Those writes may stall, so they run in order on the executor's
//! helper thread for blocking I/O.
//! ```text
//! version 2
//! boot 6f1c0f3e-...        the kernel's boot id
//! relaxed 0|1              set to 1 before a record is acknowledged without fsync; cleared once the log has
//!                          had no unsynced records for a while (the quiet period)
//! clean 0|<n>              nonzero after a clean shutdown: the log's end, as the next frame number (segment log)
//!                          or the next log index (fjall log)
//! lost 0|1                 1 if a crash may have lost acknowledged records, and the node has not yet
//!                          persisted that fact elsewhere
//! ```
//!
//! Version 1 has no `lost` line.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::error::Fatal;
use crate::base::limits::{SHUTDOWN_MARKER_QUIET_S_MAX, SHUTDOWN_MARKER_QUIET_S_MIN};
use crate::rt;

use super::directory;

const FILE_NAME: &str = "mark";

#[derive(Debug, Clone, PartialEq, Eq)]
struct MarkerContent {
    boot_id: String,
    /// The file's `relaxed` flag.
    has_unsynced_acks: bool,
    clean_shutdown_end: u64,
    /// The file's `lost` flag.
    has_unreported_loss: bool,
}

/// How the previous process left the log, according to the marker that was found on opening it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PreviousShutdown {
    /// Whether the page cache may have lost data: the machine has rebooted, or (set by the caller) a write has failed.
    pub(crate) rebooted_or_write_failed: bool,
    pub(crate) had_unsynced_acks: bool,
    /// The log's next frame number (segment log) or next log index (fjall log), if it was closed cleanly.
    pub(crate) clean_shutdown_end: Option<u64>,
    /// An earlier open detected a possible loss of acknowledged records, which is not yet persisted elsewhere.
    has_unreported_loss: bool,
}

/// The shutdown marker of an open log.
pub(crate) struct ShutdownMarker {
    directory: PathBuf,
    content: MarkerContent,
    /// The open file and the offset of its `relaxed` flag, once the file has been written.
    relaxed_flag_location: Option<(Arc<File>, u64)>,
    quiet_period: QuietPeriod,
}

/// The time without unsynced writes after which `relaxed` is cleared. Setting the flag again delays a write by an
/// fsync, so the period doubles each time unsynced writes resume.
struct QuietPeriod {
    /// Seconds since the last unsynced record.
    elapsed_s: u32,
    required_s: u32,
}

impl QuietPeriod {
    const INITIAL: QuietPeriod = QuietPeriod {
        elapsed_s: SHUTDOWN_MARKER_QUIET_S_MAX,
        required_s: SHUTDOWN_MARKER_QUIET_S_MIN,
    };

    #[inline]
    fn restart(&mut self) {
        let elapsed_s = std::mem::take(&mut self.elapsed_s);
        if elapsed_s >= SHUTDOWN_MARKER_QUIET_S_MAX {
            self.required_s = SHUTDOWN_MARKER_QUIET_S_MIN;
        } else if elapsed_s >= self.required_s {
            self.required_s = (2 * self.required_s).min(SHUTDOWN_MARKER_QUIET_S_MAX);
        }
    }

    /// Advances the period by one second. Returns whether it is over.
    fn tick(&mut self) -> bool {
        self.elapsed_s = self.elapsed_s.saturating_add(1);
        self.elapsed_s >= self.required_s
    }
}

impl ShutdownMarker {
    /// Reads the previous process's marker. A missing or unparsable marker (the log is new, or the file was deleted) is
    /// treated as a machine crash with unsynced records.
    pub(crate) fn read(
        directory: &Path,
        boot_id: Option<&str>,
    ) -> Result<(Self, PreviousShutdown), Fatal> {
        let boot = match boot_id {
            Some(id) => id.to_owned(),
            None => kernel_boot_id(),
        };
        let path = directory.join(FILE_NAME);
        let previous = match fs::read_to_string(&path) {
            Ok(text) => match parse(&text) {
                Some(last) => PreviousShutdown {
                    rebooted_or_write_failed: last.boot_id != boot,
                    had_unsynced_acks: last.has_unsynced_acks,
                    clean_shutdown_end: (last.clean_shutdown_end > 0)
                        .then_some(last.clean_shutdown_end),
                    has_unreported_loss: last.has_unreported_loss,
                },
                None => {
                    tracing::warn!(file = %path.display(), "unreadable shutdown marker: assuming an unclean shutdown");
                    PreviousShutdown::ASSUMED_MACHINE_CRASH
                }
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                PreviousShutdown::ASSUMED_MACHINE_CRASH
            }
            Err(error) => return Err(Fatal::io("reading", path, error)),
        };
        let content = MarkerContent {
            boot_id: boot,
            // The marker is first written only after all recovered records are synced.
            has_unsynced_acks: false,
            clean_shutdown_end: 0,
            has_unreported_loss: false,
        };
        let marker = ShutdownMarker {
            directory: directory.to_owned(),
            content,
            relaxed_flag_location: None,
            quiet_period: QuietPeriod::INITIAL,
        };
        Ok((marker, previous))
    }

    /// Marks the log as open in this boot. Call after the recovered records are synced and before the first write. This
    /// overwrites the evidence of a crash, so `lost`, which says whether that crash may have lost acknowledged records,
    /// stays in the file until [`ShutdownMarker::clear_loss_flag`] is called.
    pub(crate) fn mark_open(&mut self, lost: bool) -> io::Result<()> {
        self.content.has_unreported_loss = lost;
        self.store()
    }

    /// Clears the `lost` flag. Call this once the possible loss of acknowledged records is persisted elsewhere.
    pub(crate) fn clear_loss_flag(&mut self) -> io::Result<()> {
        if !self.content.has_unreported_loss {
            return Ok(());
        }
        self.content.has_unreported_loss = false;
        self.store()
    }

    /// Whether a record may be acknowledged without fsync. If so, the quiet period restarts.
    #[inline]
    pub(crate) fn can_ack_unsynced(&mut self) -> bool {
        if self.content.has_unsynced_acks {
            self.quiet_period.restart();
        }
        self.content.has_unsynced_acks
    }

    /// Sets the `relaxed` flag, so that records may be acknowledged before fsync. Returns `None` if it was set already.
    /// Otherwise the log must not write until the returned future resolves.
    pub(crate) fn allow_unsynced_acks(
        &mut self,
    ) -> Option<impl Future<Output = io::Result<()>> + use<>> {
        self.quiet_period.restart();
        let write = (!self.content.has_unsynced_acks).then(|| self.prepare_flag_write(true))?;
        Some(rt::file::blocking(move || write()?.sync_data()))
    }

    /// Counts one second in which all records were synced; see [`Log::on_sync_tick`](super::Log::on_sync_tick).
    /// Clears `relaxed` once the quiet period is over. Best effort: it is safe for the flag to stay set.
    pub(crate) fn tick_quiet_period(&mut self) {
        if self.quiet_period.tick() && self.content.has_unsynced_acks {
            let (write, path) = (
                self.prepare_flag_write(false),
                self.directory.join(FILE_NAME),
            );
            // Use a separate descriptor, so that this sync cannot consume a writeback error that a later
            // `allow_unsynced_acks` must see.
            rt::file::run_in_background(move || {
                drop(write().and_then(|_| File::open(path)?.sync_data()))
            });
        }
    }

    /// Changes `relaxed` in memory, and returns a blocking closure that writes it to the file.
    fn prepare_flag_write(
        &mut self,
        relaxed: bool,
    ) -> impl FnOnce() -> io::Result<Arc<File>> + use<> {
        let (file, offset) = self
            .relaxed_flag_location
            .clone()
            .expect("the marker is open");
        self.content.has_unsynced_acks = relaxed;
        move || {
            file.write_all_at(&[b'0' + u8::from(relaxed)], offset)?;
            Ok(file)
        }
    }

    /// Records a clean shutdown. `end` is the log's next frame number or log index. It is stored as at least 1, because
    /// 0 means an unclean shutdown.
    pub(crate) fn mark_clean_shutdown(&mut self, end: u64) -> io::Result<()> {
        self.content.clean_shutdown_end = end.max(1);
        self.store()
    }

    fn store(&mut self) -> io::Result<()> {
        let partial = self.directory.join("mark.partial");
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(false)
            .open(&partial)?;
        let MarkerContent {
            boot_id,
            has_unsynced_acks: relaxed,
            clean_shutdown_end,
            has_unreported_loss: lost,
        } = &self.content;
        let (relaxed, lost) = (u8::from(*relaxed), u8::from(*lost));
        let head = format!("version 2\nboot {boot_id}\nrelaxed ");
        let text = format!("{head}{relaxed}\nclean {clean_shutdown_end}\nlost {lost}\n");
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)?;
        file.sync_all()?;
        fs::rename(&partial, self.directory.join(FILE_NAME))?;
        self.relaxed_flag_location = Some((Arc::new(file), head.len() as u64));
        directory::sync(&self.directory)?;
        // Reserve a block for the next update, which may happen on a full disk. Best effort.
        let _ = fs::write(partial, "\n");
        Ok(())
    }
}

impl PreviousShutdown {
    const ASSUMED_MACHINE_CRASH: PreviousShutdown = PreviousShutdown {
        rebooted_or_write_failed: true,
        had_unsynced_acks: true,
        clean_shutdown_end: None,
        has_unreported_loss: false,
    };

    /// Whether records acknowledged before fsync may be lost: the machine crashed while the log was last open, or an
    /// earlier open detected a possible loss that the node has not yet persisted elsewhere. Always false for a new log.
    pub(crate) fn acked_records_may_be_lost(&self, is_new: bool) -> bool {
        let crashed = self.rebooted_or_write_failed
            && self.had_unsynced_acks
            && self.clean_shutdown_end.is_none();
        !is_new && (crashed || self.has_unreported_loss)
    }
}

fn parse(text: &str) -> Option<MarkerContent> {
    let mut lines = text.lines();
    let mut field = |name: &str| -> Option<String> {
        let (key, value) = lines.next()?.split_once(' ')?;
        (key == name).then(|| value.to_owned())
    };
    let version: u8 = field("version")?.parse().ok()?;
    if !(1..=2).contains(&version) {
        return None;
    }
    Some(MarkerContent {
        boot_id: field("boot")?,
        has_unsynced_acks: field("relaxed")? == "1",
        clean_shutdown_end: field("clean")?.parse().ok()?,
        has_unreported_loss: version > 1 && field("lost")? == "1",
    })
}

/// The kernel's boot id. If it is unreadable, every start conservatively counts as a new boot.
pub(crate) fn kernel_boot_id() -> String {
    match fs::read_to_string("/proc/sys/kernel/random/boot_id") {
        Ok(id) => id.trim().to_owned(),
        Err(_) => format!("unknown-{}", crate::base::clock::now_us()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quiet_period_doubles_when_unsynced_writes_resume() {
        let mut quiet = QuietPeriod::INITIAL;
        let mut seconds_after_write = |idle_s: u32| {
            for _ in 0..idle_s {
                quiet.tick();
            }
            quiet.restart();
            (1..).find(|_| quiet.tick()).unwrap()
        };
        let periods = [0; 7].map(&mut seconds_after_write);
        assert_eq!(periods[..6], [2, 4, 8, 16, 32, 60]);
        assert_eq!(periods[6], SHUTDOWN_MARKER_QUIET_S_MIN);
        assert_eq!(seconds_after_write(10), 4);
        assert_eq!(seconds_after_write(60), SHUTDOWN_MARKER_QUIET_S_MIN);
    }

    #[test]
    fn unsynced_acks_flag_writes_stay_in_order_while_the_helper_thread_is_blocked() {
        let directory = tempfile::tempdir().unwrap();
        let read = || ShutdownMarker::read(directory.path(), Some("boot")).unwrap();
        let (mut marker, _) = read();
        marker.mark_open(false).unwrap();
        rt::file::run_test(async {
            assert!(!marker.can_ack_unsynced());
            marker.allow_unsynced_acks().unwrap().await.unwrap();
            assert!(marker.can_ack_unsynced() && marker.allow_unsynced_acks().is_none());

            let (resume, resumed) = crossbeam::channel::bounded::<()>(1);
            rt::file::run_in_background(move || resumed.recv().unwrap());
            (0..SHUTDOWN_MARKER_QUIET_S_MAX).for_each(|_| marker.tick_quiet_period());
            assert!(!marker.can_ack_unsynced());
            assert!(read().1.had_unsynced_acks, "the helper thread is blocked");
            let set = marker.allow_unsynced_acks().unwrap();
            resume.send(()).unwrap();
            set.await.unwrap();
            assert!(read().1.had_unsynced_acks);

            (0..SHUTDOWN_MARKER_QUIET_S_MAX).for_each(|_| marker.tick_quiet_period());
            rt::file::blocking(|| ()).await;
            assert!(!read().1.had_unsynced_acks);
        });
    }

    #[test]
    fn a_version_1_marker_is_parsed() {
        let first = "version 1\nboot abc\nrelaxed 1\nclean 7\n";
        let content = MarkerContent {
            boot_id: "abc".to_owned(),
            has_unsynced_acks: true,
            clean_shutdown_end: 7,
            has_unreported_loss: false,
        };
        assert_eq!(parse(first), Some(content.clone()));
        let second = first.replace("version 1", "version 2") + "lost 1\n";
        let has_unreported_loss = true;
        assert_eq!(
            parse(&second),
            Some(MarkerContent {
                has_unreported_loss,
                ..content
            })
        );
        for invalid in [
            "version 2\nboot abc\nrelaxed 1\nclean 7\n",
            "version 3\n",
            "",
        ] {
            assert_eq!(parse(invalid), None);
        }
    }
}
