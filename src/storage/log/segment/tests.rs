//! Recovery tests of the segment log, in which a *frame* holds the records of one write: torn tails, bit flips, stale
//! frames, missing files and machine crashes.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::super::fault::DiskAccess;
use super::super::tests::{
    Random, ScratchDir, append, append_and_wait, kill, open_log, read_all, record,
    small_log_options,
};
use super::super::{Backend, Log, Options, Recovery};
use super::format::{FrameHeader, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::base::error::Fatal;
use crate::base::limits::LOG_EXTENSION_BYTES;
use crate::rt::file::run_test;

type OpenResult = Result<(Rc<dyn Log>, Recovery), Fatal>;

fn open(directory: &Path) -> OpenResult {
    open_log(directory, Backend::Segment, small_log_options())
}

/// Opens the log with a different boot id.
fn open_after_reboot(directory: &Path) -> OpenResult {
    let options = Options {
        boot_id: Some("another boot".to_owned()),
        ..small_log_options()
    };
    open_log(directory, Backend::Segment, options)
}

fn segment_paths(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|suffix| suffix == "segment"))
        .collect();
    paths.sort();
    paths
}

/// Offset, length and sequence number of every frame of a segment.
fn list_frames(path: &Path) -> Vec<(u64, u64, u64)> {
    let bytes = fs::read(path).expect("a segment");
    let seed = SegmentHeader::decode(&bytes).expect("a header").seed();
    let mut found = Vec::new();
    let mut offset = SEGMENT_HEADER_BYTES;
    while offset < bytes.len() as u64 {
        match FrameHeader::decode_at(&bytes, offset, seed) {
            Some(header) => {
                found.push((offset, header.frame_bytes(), header.sequence));
                offset += header.frame_bytes();
            }
            None => offset += 8,
        }
    }
    found
}

fn copy_directory(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name");
        fs::copy(&path, to.join(name)).expect("a copy");
    }
}

/// Copies `directory` and applies `change` to the copy of segment `path`.
fn modified_copy(directory: &Path, path: &Path, change: impl FnOnce(&mut Vec<u8>)) -> ScratchDir {
    let target = ScratchDir::new("changed");
    copy_directory(directory, &target);
    let path = target.join(path.file_name().expect("a name"));
    let mut bytes = fs::read(&path).expect("a segment");
    change(&mut bytes);
    fs::write(&path, bytes).expect("a write");
    target
}

/// Writes `count` records, one frame each, and drops the log without a clean shutdown.
async fn write_and_kill(directory: &Path, count: u64, sync: impl Fn(u64) -> bool) {
    let (log, _) = open(directory).expect("open");
    for index in 1..=count {
        let payload = format!("payload {index}").repeat(1 + index as usize % 3);
        append_and_wait(
            &*log,
            vec![record(1, index, payload.as_bytes(), sync(index))],
        )
        .await;
    }
    kill(log).await;
}

fn expect_corrupt(result: OpenResult) -> String {
    match result {
        Err(Fatal::Corrupt { what: message }) => message,
        Err(other) => panic!("unexpected error: {other}"),
        Ok((_, recovery)) => panic!("opened, with {recovery:?}"),
    }
}

#[test]
fn a_tail_torn_at_any_byte_keeps_all_earlier_records() {
    for (sync, by_zeros) in [(true, true), (false, true), (false, false)] {
        run_test(async {
            let directory = ScratchDir::new("cut");
            write_and_kill(&directory, 6, |_| sync).await;
            let path = segment_paths(&directory)[0].clone();
            let frames = list_frames(&path);
            assert_eq!(frames.len(), 6);
            let (start, bytes, _) = frames[4];
            let (last, last_bytes, _) = frames[5];
            let cuts = (start..=start + bytes)
                .step_by(5)
                .chain(last..last + last_bytes);
            for cut in cuts {
                let target = modified_copy(&directory, &path, |bytes| {
                    if by_zeros {
                        bytes[cut as usize..].fill(0);
                    } else {
                        bytes.truncate(cut as usize);
                    }
                });
                let (log, recovery) = open(&target).expect("a log with a torn tail opens");
                let intact = frames
                    .iter()
                    .filter(|(offset, bytes, _)| offset + bytes <= cut);
                // Zeroing bytes that were already zero leaves the frame intact.
                let lost = 6 - recovery.record_count;
                assert!(
                    recovery.record_count >= intact.count() as u64,
                    "cut at {cut}"
                );
                assert!(lost <= 2);
                let records = read_all(&*log).await;
                assert_eq!(records.len() as u64, recovery.record_count);
                if cut % 8 != 0 {
                    kill(log).await;
                    continue;
                }
                let next = recovery.record_count + 1;
                append_and_wait(&*log, vec![record(2, next, b"after", true)]).await;
                kill(log).await;
                let (log, recovery) = open(&target).expect("opens again");
                assert_eq!(
                    recovery.truncated_tail, None,
                    "the tail torn at {cut} is truncated only once"
                );
                let after = read_all(&*log).await;
                assert_eq!(after[..records.len()], records[..]);
                assert_eq!(after.len() as u64, next);
                assert_eq!(after[next as usize - 1].2, "after");
            }
        });
    }
}

#[test]
fn a_bit_flip_mid_log_fails_recovery_and_reports_the_frame() {
    for sync in [true, false] {
        run_test(async {
            let directory = ScratchDir::new("flip");
            write_and_kill(&directory, 60, |_| sync).await;
            let mut random = Random::new(3);
            for path in segment_paths(&directory) {
                let frames = list_frames(&path);
                let frames: Vec<_> = frames.into_iter().filter(|(_, _, n)| *n < 60).collect();
                if frames.is_empty() {
                    continue;
                }
                for _ in 0..150 {
                    let (offset, bytes, number) =
                        frames[random.below(frames.len() as u64) as usize];
                    let flip = offset + random.below(bytes);
                    let bit = 1u8 << random.below(8);
                    let target =
                        modified_copy(&directory, &path, |bytes| bytes[flip as usize] ^= bit);
                    let message = expect_corrupt(open(&target));
                    let name = path.file_name().expect("a name").to_string_lossy();
                    assert!(message.contains(&*name), "{message}");
                    assert!(
                        message.contains(&format!("frame {number},")),
                        "{number}: {message}"
                    );
                    let good = format!("the last valid record is index {}", number - 1);
                    assert!(number == 1 || message.contains(&good), "{message}");
                    if sync {
                        // A corrupt durable frame is an error even after a reboot.
                        expect_corrupt(open_after_reboot(&target));
                    }
                }
            }
        });
    }
}

#[test]
fn a_bit_flip_in_a_segment_header_fails_recovery() {
    run_test(async {
        let directory = ScratchDir::new("header");
        write_and_kill(&directory, 3, |_| true).await;
        let path = segment_paths(&directory)[0].clone();
        for offset in 0..32 {
            let target = modified_copy(&directory, &path, |bytes| bytes[offset] ^= 4);
            assert!(open(&target).is_err(), "byte {offset}");
        }
    });
}

#[test]
fn after_a_reboot_a_torn_unsynced_tail_is_truncated_and_reported() {
    run_test(async {
        let directory = ScratchDir::new("reboot");
        // Records 1 to 10 are synced, and records 11 to 20 are not.
        write_and_kill(&directory, 20, |index| index <= 10).await;
        let path = segment_paths(&directory)[0].clone();
        let (offset, bytes, _) = list_frames(&path)[14];
        let target = modified_copy(&directory, &path, |content| {
            content[offset as usize..(offset + bytes) as usize].fill(0);
        });
        expect_corrupt(open(&target));
        let (log, recovery) = open_after_reboot(&target).expect("opens");
        assert_eq!(recovery.record_count, 14);
        assert!(recovery.acked_records_may_be_lost);
        assert!(
            recovery
                .truncated_tail
                .expect("a truncated tail")
                .machine_crash
        );
        // The truncated frames must not reappear after new ones.
        append_and_wait(&*log, vec![record(2, 15, b"new", false)]).await;
        kill(log).await;
        let (log, recovery) = open_after_reboot(&target).expect("opens");
        assert_eq!((recovery.record_count, recovery.truncated_tail), (15, None));
        assert_eq!(read_all(&*log).await[14].2, "new");
    });
}

#[test]
fn a_reboot_after_synced_writes_or_a_clean_shutdown_reports_no_loss() {
    run_test(async {
        let directory = ScratchDir::new("synced");
        write_and_kill(&directory, 5, |_| true).await;
        let (log, recovery) = open_after_reboot(&directory).expect("opens");
        assert!(recovery.rebooted_or_write_failed && !recovery.acked_records_may_be_lost);
        append_and_wait(&*log, vec![record(1, 6, b"low", false)]).await;
        log.close().await.expect("close");
        kill(log).await;
        let (_, recovery) = open(&directory).expect("opens");
        assert!(
            recovery.rebooted_or_write_failed
                && recovery.was_clean_shutdown
                && !recovery.acked_records_may_be_lost
        );
    });
}

#[test]
fn a_missing_tail_after_a_clean_shutdown_is_corruption() {
    run_test(async {
        let directory = ScratchDir::new("clean");
        let (log, _) = open(&directory).expect("open");
        for index in 1..=4 {
            append_and_wait(&*log, vec![record(1, index, b"x", true)]).await;
        }
        log.close().await.expect("close");
        kill(log).await;
        let path = segment_paths(&directory)[0].clone();
        let (offset, bytes, _) = list_frames(&path)[3];
        let target = modified_copy(&directory, &path, |content| {
            content[offset as usize..(offset + bytes) as usize].fill(0);
        });
        assert!(expect_corrupt(open(&target)).contains("closed cleanly after frame 4"));
    });
}

#[test]
fn a_missing_segment_fails_recovery() {
    run_test(async {
        let directory = ScratchDir::new("hole");
        let (log, _) = open(&directory).expect("open");
        for index in 1..=100 {
            append_and_wait(&*log, vec![record(1, index, &[1; 3000], true)]).await;
        }
        kill(log).await;
        let paths = segment_paths(&directory);
        assert!(paths.len() > 4);
        for path in &paths[..paths.len() - 2] {
            let target = ScratchDir::new("missing");
            copy_directory(&directory, &target);
            fs::remove_file(target.join(path.file_name().expect("a name"))).expect("removed");
            let message = expect_corrupt(open(&target));
            assert!(message.contains("missing"), "{message}");
        }
    });
}

#[test]
fn recovery_ignores_stale_frames_in_recycled_segments() {
    run_test(async {
        let directory = ScratchDir::new("stale");
        let mut random = Random::new(9);
        let mut next = 1;
        let mut first = 1;
        for round in 0..30 {
            let (log, recovery) = open(&directory).expect("open");
            assert_eq!(recovery.record_count, next - first, "round {round}");
            assert_eq!(recovery.truncated_tail, None, "round {round}");
            for _ in 0..20 {
                let sync = random.below(2) == 0;
                let payload = vec![round as u8; 4000];
                append_and_wait(&*log, vec![record(1, next, &payload, sync)]).await;
                next += 1;
            }
            let through = record(1, next - 1 - random.below(10), b"", true).position;
            log.purge(through).await.expect("purge");
            first = through.index + 1;
            assert!(
                log.disk_bytes() < 6 * (64 << 10),
                "purged segments are dropped"
            );
            kill(log).await;
        }
        let recycled = segment_paths(&directory).iter().any(|path| {
            SegmentHeader::decode(&fs::read(path).expect("read"))
                .expect("header")
                .recycled
        });
        assert!(recycled, "the test must recycle a segment");
    });
}

#[test]
fn a_segment_stored_as_a_payload_is_not_parsed_as_frames() {
    run_test(async {
        let directory = ScratchDir::new("nested");
        write_and_kill(&directory, 8, |_| true).await;
        let segment_bytes = fs::read(&segment_paths(&directory)[0]).expect("a segment");
        let (log, _) = open(&directory).expect("open");
        append_and_wait(&*log, vec![record(1, 9, &segment_bytes, true)]).await;
        kill(log).await;
        let path = segment_paths(&directory)[0].clone();
        let mut last = (PathBuf::new(), 0, 0);
        for path in segment_paths(&directory) {
            for (offset, bytes, sequence) in list_frames(&path) {
                if sequence == 9 {
                    last = (path.clone(), offset, bytes);
                }
            }
        }
        assert_ne!(last.2, 0, "frame 9 is in {}", path.display());
        let target = modified_copy(&directory, &last.0, |bytes| {
            bytes[(last.1 + last.2 - 20) as usize] ^= 1;
        });
        let (_, recovery) = open(&target).expect("the damaged last frame counts as a torn tail");
        assert_eq!(recovery.record_count, 8);
        assert!(
            recovery
                .truncated_tail
                .is_some_and(|cut| !cut.machine_crash)
        );
    });
}

#[test]
fn appends_queued_during_a_durable_write_share_one_frame() {
    run_test(async {
        let directory = ScratchDir::new("group");
        let (log, _) = open(&directory).expect("open");
        let mut results = vec![append(&*log, vec![record(1, 1, b"x", true)])];
        crate::rt::yield_now().await;
        for index in 2..=50 {
            results.push(append(&*log, vec![record(1, index, b"x", true)]));
        }
        for result in results {
            result.await.expect("done is called").expect("append");
        }
        assert_eq!(list_frames(&segment_paths(&directory)[0]).len(), 2);
    });
}

#[test]
fn opening_an_unwritable_directory_reports_its_path() {
    let result = run_test(async { open(Path::new("/proc/quorate-cannot")) });
    let Err(Fatal::Setup(text)) = result else {
        panic!("expected a setup error");
    };
    assert!(text.contains("/proc/quorate-cannot"), "{text}");
}

#[test]
fn a_buffered_write_never_leaves_the_rest_of_a_block_to_be_read() {
    run_test(async {
        let directory = ScratchDir::new("padding");
        let (log, _) = open(&directory).expect("opens");
        let path = &segment_paths(&directory)[0];
        // Stale bytes, as in a recycled segment.
        let file = fs::OpenOptions::new().write(true).open(path).unwrap();
        file.write_all_at(&[0xEE; 32 << 10], SEGMENT_HEADER_BYTES)
            .unwrap();
        for (index, bytes) in (1..).zip([10, 10, 5000, 9000]) {
            append_and_wait(&*log, vec![record(1, index, &vec![1; bytes], false)]).await;
            let (offset, length, _) = *list_frames(path).last().unwrap();
            let end = (offset + length) as usize;
            let rest = &fs::read(path).unwrap()[end..=end.next_multiple_of(4096)];
            assert!(matches!(rest, [zeros @ .., 0xEE] if zeros.iter().all(|byte| *byte == 0)));
        }
    });
}

#[test]
fn appends_extend_the_last_segment_while_the_next_one_is_late() {
    run_test(async {
        let directory = ScratchDir::new("late");
        let gate = Arc::new(std::sync::Mutex::new(()));
        let hook_gate = gate.clone();
        let options = Options {
            segment_bytes: 2 * LOG_EXTENSION_BYTES,
            fault_hook: Some(Arc::new(move |access| {
                if access == DiskAccess::Preallocate {
                    drop(hook_gate.lock());
                }
                Ok(())
            })),
            ..Options::default()
        };
        let (log, _) = open_log(&directory, Backend::Segment, options).expect("opens");
        let payload = vec![7; 1 << 20];
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (lock, locked) = std::sync::mpsc::channel();
        let holder = std::thread::spawn(move || {
            let _closed = gate.lock();
            lock.send(()).unwrap();
            let _ = released.recv_timeout(std::time::Duration::from_secs(60));
        });
        locked.recv().unwrap();
        for index in 1..=30 {
            append_and_wait(&*log, vec![record(1, index, &payload, index == 20)]).await;
        }
        assert_eq!(segment_paths(&directory).len(), 1);
        drop(release);
        holder.join().unwrap();
        for index in 31..=40 {
            append_and_wait(&*log, vec![record(1, index, &payload, false)]).await;
        }
        let written = read_all(&*log).await;
        kill(log).await;
        let (log, recovery) = open(&directory).expect("reopens");
        assert!(recovery.truncated_tail.is_none());
        assert!(written.len() == 40 && read_all(&*log).await == written);
    });
}

#[test]
fn an_unsynced_append_does_not_wait_for_the_sync_of_a_purge() {
    run_test(async {
        let directory = ScratchDir::new("purge");
        let syncs = Arc::new(AtomicUsize::new(0));
        let counted = syncs.clone();
        let options = Options {
            fault_hook: Some(Arc::new(move |access| {
                counted.fetch_add(usize::from(access == DiskAccess::Sync), Ordering::Relaxed);
                Ok(())
            })),
            ..small_log_options()
        };
        let (log, _) = open_log(&directory, Backend::Segment, options).expect("opens");
        let records: Vec<_> = (1..=3).map(|index| record(1, index, b"x", false)).collect();
        append_and_wait(&*log, records[..2].to_vec()).await;
        let purge = log.purge(records[0].position);
        while syncs.load(Ordering::Relaxed) == 0 {
            crate::rt::yield_now().await;
        }
        let mut appended = append(&*log, records[2..].to_vec());
        assert!(matches!(appended.try_recv(), Ok(Some(Ok(())))));
        purge.await.expect("a purge");
        assert_eq!(log.synced_index(), 2, "the sync began before the append");
        kill(log).await;
        let (log, _) = open(&directory).expect("reopens");
        assert_eq!(read_all(&*log).await.len(), 2);
    });
}
