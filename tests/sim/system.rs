//! Routes `std`'s clocks and randomness to the simulation.
//!
//! These functions override libc's in this binary. On a thread that runs no simulation, they make the real system call.

use quorate::rt::sim;

fn timespec(ns: u64) -> libc::timespec {
    libc::timespec {
        tv_sec: (ns / 1_000_000_000) as i64,
        tv_nsec: (ns % 1_000_000_000) as i64,
    }
}

/// Replaces clock_gettime(2): returns the simulated monotonic, boot or wall-clock time.
#[unsafe(no_mangle)]
extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let ns = match clock {
        libc::CLOCK_MONOTONIC => sim::now_ns(),
        libc::CLOCK_BOOTTIME => sim::boot_clock_ns(),
        libc::CLOCK_REALTIME => sim::wall_clock_ns(),
        _ => None,
    };
    match ns {
        // SAFETY: the caller passes a valid pointer, as clock_gettime(2) requires.
        Some(ns) => unsafe {
            *time = timespec(ns);
            0
        },
        // SAFETY: the caller's arguments are passed on unchanged.
        None => unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as libc::c_int },
    }
}

/// Replaces getrandom(2): returns bytes from the simulation's seeded generator.
#[unsafe(no_mangle)]
extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: libc::c_uint) -> isize {
    if sim::now_ns().is_none() {
        // SAFETY: the caller's arguments are passed on unchanged.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize };
    }
    // SAFETY: the caller passes a valid buffer, as getrandom(2) requires.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
    for chunk in bytes.chunks_mut(8) {
        let random = sim::random_u64().to_le_bytes();
        chunk.copy_from_slice(&random[..chunk.len()]);
    }
    length as isize
}

#[test]
fn clocks_and_randomness_are_deterministic() {
    let sample = || {
        std::thread::spawn(|| {
            sim::run(7, async {
                let (started, wall) = (std::time::Instant::now(), std::time::SystemTime::now());
                quorate::rt::sleep(std::time::Duration::from_secs(3600)).await;
                let hour = started.elapsed().as_secs();
                assert!((3600..3610).contains(&hour), "{hour}");
                let hash = std::hash::BuildHasher::hash_one(
                    &std::hash::RandomState::new(),
                    rand::random::<u64>(),
                );
                (wall, started.elapsed(), hash)
            })
        })
        .join()
        .unwrap()
    };
    assert_eq!(sample(), sample());
}
