//! The shutdown marker, a file in the log's directory. It records the machine boot in which the log was last open,
//! whether the log was closed cleanly, and whether it held records that were acknowledged before fsync (the `relaxed`
//! flag).
//!
//! The marker is a text file, replaced by rename and synced. Only the `relaxed` flag is overwritten in place, which
//! needs neither a descriptor nor disk space. The core's helper thread performs those writes in order, since the disk
//! may stall.
//! ```text
//! version 2
//! boot 6f1c0f3e-...        the kernel's boot id
//! relaxed 0|1              set to 1 before a record is acknowledged without fsync; cleared after a quiet period
//! clean 0|<n>              nonzero after a clean shutdown: the log's end, as the next frame number (segment log)
//!                          or the next log index (fjall log)
//! lost 0|1                 1 if a crash may have lost acknowledged records, and the node has not yet
//!                          persisted that fact elsewhere
//! ```
//!
//! Version 1 lacks the last line.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::error::Fatal;
use crate::base::limits::{MARKER_QUIET_S_MAX, MARKER_QUIET_S_MIN};
use crate::rt;

use super::directory;

const FILE_NAME: &str = "mark";

#[derive(Debug, Clone, PartialEq, Eq)]
struct MarkerContent {
    boot_id: String,
    relaxed: bool,
    clean_end: u64,
    lost: bool,
}

/// The marker's content when the log was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PreviousShutdown {
    pub(crate) boot_changed: bool,
    pub(crate) had_unsynced_acks: bool,
    /// The end of the log, if it was closed cleanly.
    pub(crate) clean_end: Option<u64>,
    /// An earlier open detected a possible loss of acknowledged records, which is not yet persisted elsewhere.
    has_unreported_loss: bool,
}

/// The shutdown marker of an open log.
pub(crate) struct ShutdownMarker {
    directory: PathBuf,
    content: MarkerContent,
    /// The open file and the offset of its `relaxed` flag, once the file has been written.
    flag_location: Option<(Arc<File>, u64)>,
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
    const NEW: QuietPeriod = QuietPeriod {
        elapsed_s: MARKER_QUIET_S_MAX,
        required_s: MARKER_QUIET_S_MIN,
    };

    #[inline]
    fn restart(&mut self) {
        let elapsed_s = std::mem::take(&mut self.elapsed_s);
        if elapsed_s >= MARKER_QUIET_S_MAX {
            self.required_s = MARKER_QUIET_S_MIN;
        } else if elapsed_s >= self.required_s {
            self.required_s = (2 * self.required_s).min(MARKER_QUIET_S_MAX);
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
    /// treated as the worst case.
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
                    boot_changed: last.boot_id != boot,
                    had_unsynced_acks: last.relaxed,
                    clean_end: (last.clean_end > 0).then_some(last.clean_end),
                    has_unreported_loss: last.lost,
                },
                None => {
                    tracing::warn!(file = %path.display(), "unreadable shutdown marker: assuming an unclean shutdown");
                    PreviousShutdown::WORST_CASE
                }
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => PreviousShutdown::WORST_CASE,
            Err(error) => return Err(Fatal::io("reading", path, error)),
        };
        let content = MarkerContent {
            boot_id: boot,
            // `open` is called only after all recovered records are synced.
            relaxed: false,
            clean_end: 0,
            lost: false,
        };
        let marker = ShutdownMarker {
            directory: directory.to_owned(),
            content,
            flag_location: None,
            quiet_period: QuietPeriod::NEW,
        };
        Ok((marker, previous))
    }

    /// Marks the log as open in this boot. Call after the recovered records are synced and before the first write. This
    /// erases the evidence of a crash, so `lost` is stored until [`ShutdownMarker::clear_lost`].
    pub(crate) fn open(&mut self, lost: bool) -> io::Result<()> {
        self.content.lost = lost;
        self.store()
    }

    /// Clears `lost` once the caller has persisted the possible loss elsewhere.
    pub(crate) fn clear_lost(&mut self) -> io::Result<()> {
        if !self.content.lost {
            return Ok(());
        }
        self.content.lost = false;
        self.store()
    }

    /// Whether a record may be acknowledged without fsync. If so, the quiet period restarts.
    #[inline]
    pub(crate) fn admits_unsynced(&mut self) -> bool {
        if self.content.relaxed {
            self.quiet_period.restart();
        }
        self.content.relaxed
    }

    /// Sets the `relaxed` flag, so that records may be acknowledged before fsync. Returns `None` if it was set already.
    /// Otherwise the log must not write until the returned future resolves.
    pub(crate) fn set_relaxed(&mut self) -> Option<impl Future<Output = io::Result<()>> + use<>> {
        self.quiet_period.restart();
        let write = (!self.content.relaxed).then(|| self.prepare_flag_write(true))?;
        Some(rt::file::blocking(move || write()?.sync_data()))
    }

    /// See [`Log::report_synced`](super::Log::report_synced). Clears `relaxed` once the quiet period is over. Best
    /// effort: it is safe for the flag to stay set.
    pub(crate) fn report_synced(&mut self) {
        if self.quiet_period.tick() && self.content.relaxed {
            let (write, path) = (
                self.prepare_flag_write(false),
                self.directory.join(FILE_NAME),
            );
            // Use a separate descriptor, so that this sync cannot consume a writeback error that a later `set_relaxed`
            // must see.
            rt::file::in_background(move || {
                drop(write().and_then(|_| File::open(path)?.sync_data()))
            });
        }
    }

    /// Changes `relaxed` in memory, and returns a blocking closure that writes it to the file.
    fn prepare_flag_write(
        &mut self,
        relaxed: bool,
    ) -> impl FnOnce() -> io::Result<Arc<File>> + use<> {
        let (file, offset) = self.flag_location.clone().expect("the marker is open");
        self.content.relaxed = relaxed;
        move || {
            file.write_all_at(&[b'0' + u8::from(relaxed)], offset)?;
            Ok(file)
        }
    }

    /// Records a clean shutdown at `end`, which is nonzero.
    pub(crate) fn close(&mut self, end: u64) -> io::Result<()> {
        self.content.clean_end = end.max(1);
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
            relaxed,
            clean_end,
            lost,
        } = &self.content;
        let (relaxed, lost) = (u8::from(*relaxed), u8::from(*lost));
        let head = format!("version 2\nboot {boot_id}\nrelaxed ");
        let text = format!("{head}{relaxed}\nclean {clean_end}\nlost {lost}\n");
        file.write_all(text.as_bytes())?;
        file.set_len(text.len() as u64)?;
        file.sync_all()?;
        fs::rename(&partial, self.directory.join(FILE_NAME))?;
        self.flag_location = Some((Arc::new(file), head.len() as u64));
        directory::sync(&self.directory)?;
        // Reserve a block for the next update, which may happen on a full disk. Best effort.
        let _ = fs::write(partial, "\n");
        Ok(())
    }
}

impl PreviousShutdown {
    const WORST_CASE: PreviousShutdown = PreviousShutdown {
        boot_changed: true,
        had_unsynced_acks: true,
        clean_end: None,
        has_unreported_loss: false,
    };

    /// Whether records acknowledged before fsync may be lost: the machine crashed during the last run, or during an
    /// earlier one whose loss was never persisted. Always false for a new log.
    pub(crate) fn acknowledged_may_be_lost(&self, is_new: bool) -> bool {
        let crashed = self.boot_changed && self.had_unsynced_acks && self.clean_end.is_none();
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
        relaxed: field("relaxed")? == "1",
        clean_end: field("clean")?.parse().ok()?,
        lost: version > 1 && field("lost")? == "1",
    })
}

/// The kernel's boot id. If it is unreadable, every start conservatively counts as a new boot.
fn kernel_boot_id() -> String {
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
        let mut quiet = QuietPeriod::NEW;
        let mut seconds_after_write = |idle_s: u32| {
            for _ in 0..idle_s {
                quiet.tick();
            }
            quiet.restart();
            (1..).find(|_| quiet.tick()).unwrap()
        };
        let periods = [0; 7].map(&mut seconds_after_write);
        assert_eq!(periods[..6], [2, 4, 8, 16, 32, 60]);
        assert_eq!(periods[6], MARKER_QUIET_S_MIN);
        assert_eq!(seconds_after_write(10), 4);
        assert_eq!(seconds_after_write(60), MARKER_QUIET_S_MIN);
    }

    #[test]
    fn helper_thread_writes_the_relaxed_flag_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let read = || ShutdownMarker::read(directory.path(), Some("boot")).unwrap();
        let (mut marker, _) = read();
        marker.open(false).unwrap();
        rt::file::run_test(async {
            assert!(!marker.admits_unsynced());
            marker.set_relaxed().unwrap().await.unwrap();
            assert!(marker.admits_unsynced() && marker.set_relaxed().is_none());

            let (resume, resumed) = crossbeam::channel::bounded::<()>(1);
            rt::file::in_background(move || resumed.recv().unwrap());
            (0..MARKER_QUIET_S_MAX).for_each(|_| marker.report_synced());
            assert!(!marker.admits_unsynced());
            assert!(read().1.had_unsynced_acks, "the helper thread is blocked");
            let set = marker.set_relaxed().unwrap();
            resume.send(()).unwrap();
            set.await.unwrap();
            assert!(read().1.had_unsynced_acks);

            (0..MARKER_QUIET_S_MAX).for_each(|_| marker.report_synced());
            rt::file::blocking(|| ()).await;
            assert!(!read().1.had_unsynced_acks);
        });
    }

    #[test]
    fn a_version_1_marker_is_parsed() {
        let first = "version 1\nboot abc\nrelaxed 1\nclean 7\n";
        let content = MarkerContent {
            boot_id: "abc".to_owned(),
            relaxed: true,
            clean_end: 7,
            lost: false,
        };
        assert_eq!(parse(first), Some(content.clone()));
        let second = first.replace("version 1", "version 2") + "lost 1\n";
        let lost = true;
        assert_eq!(parse(&second), Some(MarkerContent { lost, ..content }));
        for invalid in [
            "version 2\nboot abc\nrelaxed 1\nclean 7\n",
            "version 3\n",
            "",
        ] {
            assert_eq!(parse(invalid), None);
        }
    }
}
