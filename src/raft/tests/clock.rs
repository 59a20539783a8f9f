//! A test fixture: a monotonic clock that does not count the time in which the test's thread is stalled.
//!
//! The members of a test cluster share one thread. If a busy host stalls it for a lease period, the leader rightly
//! loses its quorum, and a test would fail for a fault that it did not inject.

use std::cell::Cell;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::future::select;
use openraft::AsyncRuntime;

use super::nodes::{Cluster, LEASE, propose};
use crate::base::clock::monotonic_ms;
use crate::raft::runtime::Glommio;

/// How often the clock is read at least, unless the thread is stalled.
const TICK: Duration = Duration::from_millis(2);

/// The most that the clock advances between two readings.
const STEP_MAX: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
struct Reading {
    real: Duration,
    reported: Duration,
}

thread_local! {
    /// The last reading, while this thread is in [`ignore_stalls`].
    static LAST_READING: Cell<Option<Reading>> = const { Cell::new(None) };
}

/// Returns the thread to the real clock when it is dropped.
struct RestoreClock;

impl Drop for RestoreClock {
    fn drop(&mut self) {
        LAST_READING.set(None);
    }
}

/// Runs `test` on a new executor, with this clock.
pub fn run(test: impl Future<Output = ()>) {
    Glommio::run(ignore_stalls(test));
}

/// Awaits `test` with this clock.
pub async fn ignore_stalls(test: impl Future<Output = ()>) {
    let real = Duration::from_millis(monotonic_ms());
    LAST_READING.set(Some(Reading {
        real,
        reported: real,
    }));
    let _restore = RestoreClock;
    let ticks = async {
        loop {
            Glommio::sleep(TICK).await;
        }
    };
    select(pin!(test), pin!(ticks)).await;
}

/// Replaces clock_gettime(2) in the unit tests' binary. Outside [`ignore_stalls`], it returns the real time.
/// Inside, the boot clock equals the monotonic one.
#[unsafe(no_mangle)]
extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let clock = match (clock, LAST_READING.get()) {
        (libc::CLOCK_BOOTTIME, Some(_)) => libc::CLOCK_MONOTONIC,
        _ => clock,
    };
    // SAFETY: the caller's pointer is passed on unchanged.
    let result = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as libc::c_int };
    if let (0, libc::CLOCK_MONOTONIC, Some(last)) = (result, clock, LAST_READING.get()) {
        // SAFETY: the kernel has just written a `timespec` there.
        let time = unsafe { &mut *time };
        let real = Duration::new(time.tv_sec as u64, time.tv_nsec as u32);
        let reported = last.reported + (real - last.real).min(STEP_MAX);
        LAST_READING.set(Some(Reading { real, reported }));
        time.tv_sec = reported.as_secs() as i64;
        time.tv_nsec = reported.subsec_nanos().into();
    }
    result
}

#[test]
fn a_stall_of_the_test_thread_does_not_expire_the_lease() {
    run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..1).await;
        let started = Instant::now();
        std::thread::sleep(2 * LEASE);
        assert_eq!(started.elapsed(), STEP_MAX);
        assert!(leader.group.has_quorum());
        cluster.stop().await;
    });
}
