//! Recovery of a fjall log from corrupted files.

use std::fs;
use std::path::Path;

use super::super::tests::{
    ScratchDir, append_and_wait, kill, open_log, read_all, record, small_log_options,
};
use super::super::{Backend, Options};
use crate::base::error::Fatal;
use crate::rt::file::run_test;

async fn write_and_kill(directory: &Path, count: u64, sync: bool) {
    let (log, _) = open_log(directory, Backend::Fjall, small_log_options()).expect("open");
    for index in 1..=count {
        append_and_wait(&*log, vec![record(1, index, &[index as u8; 700], sync)]).await;
    }
    kill(log).await;
}

fn journal_path(directory: &Path) -> std::path::PathBuf {
    fs::read_dir(directory.join("rows"))
        .expect("the database")
        .map(|entry| entry.expect("an entry").path())
        .find(|path| path.extension().is_some_and(|suffix| suffix == "jnl"))
        .expect("a journal")
}

#[test]
fn open_fails_on_journal_corruption_that_looks_like_a_torn_tail() {
    run_test(async {
        for sync in [true, false] {
            for tenths in [3, 5, 8] {
                let directory = ScratchDir::new("rows-flip");
                write_and_kill(&directory, 40, sync).await;
                let path = journal_path(&directory);
                let mut bytes = fs::read(&path).expect("the journal");
                let used = 40 * 700;
                let offset = used * tenths / 10;
                bytes[offset..offset + 4]
                    .iter_mut()
                    .for_each(|byte| *byte ^= 0x55);
                fs::write(&path, bytes).expect("a write");
                let result = open_log(&directory, Backend::Fjall, small_log_options());
                assert!(
                    matches!(result, Err(Fatal::Corrupt { .. })),
                    "sync {sync}, byte {offset}: {:?}",
                    result.map(|(_, recovery)| recovery)
                );
            }
        }
    });
}

#[test]
fn a_missing_unsynced_tail_is_accepted_only_after_a_reboot() {
    run_test(async {
        let directory = ScratchDir::new("rows-reboot");
        write_and_kill(&directory, 40, false).await;
        let path = journal_path(&directory);
        let file = fs::OpenOptions::new()
            .write(true)
            .open(&path)
            .expect("open");
        file.set_len(20 * 700).expect("truncate the journal");
        drop(file);
        let refused = open_log(&directory, Backend::Fjall, small_log_options());
        assert!(matches!(refused, Err(Fatal::Corrupt { .. })));
        let options = Options {
            boot_id: Some("another boot".to_owned()),
            ..small_log_options()
        };
        let (log, recovery) = open_log(&directory, Backend::Fjall, options).expect("open");
        assert!(recovery.record_count > 10 && recovery.record_count < 21);
        assert!(recovery.acked_records_may_be_lost);
        assert!(
            recovery
                .truncated_tail
                .is_some_and(|tail| tail.machine_crash)
        );
        assert_eq!(read_all(&*log).await.len() as u64, recovery.record_count);
    });
}
