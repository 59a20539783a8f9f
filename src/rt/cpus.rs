//! The CPUs that the process may use, and the CPU affinity of its threads.
//!
//! A new thread inherits the affinity of the thread that starts it. So that no other thread ends up on the CPU of a
//! pinned core, the core remembers the affinity that it had before it was pinned: its *background CPUs*.
//! [`spawn_thread`](super::spawn_thread) moves a new thread there, and [`unpin`] covers the threads of libraries.
//!
//! A node that is not pinned never calls sched_setaffinity(2), which a seccomp filter may forbid.

use std::cell::RefCell;
use std::io;
use std::marker::PhantomData;

/// The number of CPUs in an affinity mask. libc's `cpu_set_t` holds only 1024, and a kernel that supports more CPUs
/// rejects such a small mask.
pub(super) const MASK_BITS: usize = 8192;
const WORD_BITS: usize = libc::c_ulong::BITS as usize;

type CpuMask = [libc::c_ulong; MASK_BITS / WORD_BITS];

/// The thread id that means the calling thread.
const THIS_THREAD: libc::pid_t = 0;

thread_local! {
    static BACKGROUND_CPUS: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

/// The CPUs of the main thread's affinity mask, in ascending order. Never empty.
pub fn allowed_cpus() -> Vec<usize> {
    affinity(std::process::id() as libc::pid_t).unwrap_or_else(|_| vec![0])
}

/// Whether threads can be pinned to each of `cpus`. That takes a CPU that is online and in the process' cpuset, but
/// not one of [`allowed_cpus`], which omits isolated CPUs.
pub fn can_pin_to(cpus: &[usize]) -> bool {
    // The kernel drops the CPUs that are not available from the mask.
    let guard = confine(cpus);
    let is_granted = |granted: Vec<usize>| cpus.iter().all(|cpu| granted.contains(cpu));
    guard.previous.is_some() && affinity(THIS_THREAD).is_ok_and(is_granted)
}

/// Restores its thread's CPU affinity when it is dropped.
#[must_use]
pub struct AffinityGuard {
    previous: Option<Vec<usize>>,
    not_send: PhantomData<*const ()>,
}

impl Drop for AffinityGuard {
    fn drop(&mut self) {
        if let Some(previous) = &self.previous {
            // This fails only if all of those CPUs have been taken from the process.
            let _ = set_affinity(previous);
        }
    }
}

/// Runs the calling thread on `cpus` until the guard is dropped. Threads that it starts meanwhile stay there. Has no
/// effect if `cpus` is empty, or the kernel refuses them.
pub fn confine(cpus: &[usize]) -> AffinityGuard {
    let previous = (!cpus.is_empty()).then(|| replace_affinity(cpus));
    AffinityGuard {
        previous: previous.and_then(Result::ok),
        not_send: PhantomData,
    }
}

/// Moves a pinned core to its background CPUs until the guard is dropped, for a call into a library that starts
/// threads. Has no effect on other threads.
pub fn unpin() -> AffinityGuard {
    confine(&background_cpus())
}

/// Pins the calling thread to `cpu`. Its affinity until now becomes its background CPUs.
///
/// # Errors
/// As sched_setaffinity(2).
pub(super) fn pin(cpu: usize) -> io::Result<()> {
    BACKGROUND_CPUS.set(replace_affinity(&[cpu])?);
    Ok(())
}

/// The CPUs for the threads that the calling thread starts. Empty unless it is pinned.
pub(super) fn background_cpus() -> Vec<usize> {
    // The destructor of another thread-local may start a thread.
    let cpus = BACKGROUND_CPUS.try_with(|cpus| cpus.borrow().clone());
    cpus.unwrap_or_default()
}

/// The CPUs for the calling thread's io_uring workers. Empty unless it is pinned. They omit the thread's own CPU: since
/// Linux 6.2, a worker gets only the part of its mask that overlaps with its creator's affinity, if any part does.
pub(super) fn kernel_worker_cpus() -> Vec<usize> {
    let mut cpus = background_cpus();
    if cpus.len() > 1 {
        let pinned = affinity(THIS_THREAD).unwrap_or_default();
        cpus.retain(|cpu| !pinned.contains(cpu));
    }
    cpus
}

/// Formats CPUs in their order as the kernel and `core-list` write them, such as `8,0-3`.
pub fn format_list(cpus: &[usize]) -> String {
    let format_range = |range: &[usize]| match range {
        [first, .., last] => format!("{first}-{last}"),
        _ => range[0].to_string(),
    };
    let ranges = cpus.chunk_by(|cpu, next| cpu + 1 == *next);
    ranges.map(format_range).collect::<Vec<_>>().join(",")
}

fn replace_affinity(cpus: &[usize]) -> io::Result<Vec<usize>> {
    let previous = affinity(THIS_THREAD)?;
    set_affinity(cpus)?;
    Ok(previous)
}

fn affinity(thread: libc::pid_t) -> io::Result<Vec<usize>> {
    let mut mask: CpuMask = [0; _];
    // SAFETY: the call writes only to `mask`, whose size it is given.
    if unsafe { libc::sched_getaffinity(thread, size_of_val(&mask), mask.as_mut_ptr().cast()) } != 0
    {
        return Err(io::Error::last_os_error());
    }
    let is_set = |cpu: &usize| mask[cpu / WORD_BITS] >> (cpu % WORD_BITS) & 1 == 1;
    Ok((0..MASK_BITS).filter(is_set).collect())
}

/// Sets the calling thread's affinity.
pub(super) fn set_affinity(cpus: &[usize]) -> io::Result<()> {
    let mut mask: CpuMask = [0; _];
    for cpu in cpus {
        let word = mask.get_mut(cpu / WORD_BITS);
        *word.ok_or(io::ErrorKind::InvalidInput)? |= 1 << (cpu % WORD_BITS);
    }
    // SAFETY: the call only reads `mask`, whose size it is given.
    match unsafe { libc::sched_setaffinity(THIS_THREAD, size_of_val(&mask), mask.as_ptr().cast()) }
    {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::spawn_thread;

    fn current() -> Vec<usize> {
        affinity(THIS_THREAD).unwrap()
    }

    #[test]
    fn threads_started_by_a_pinned_thread_get_its_background_cpus() {
        let pinned = std::thread::spawn(|| {
            let background = current();
            assert!(pin(usize::MAX).is_err());
            pin(background[0]).unwrap();
            let child = spawn_thread("child", current).unwrap();
            assert_eq!(child.join().unwrap(), background);
            let of_library = {
                let _unpinned = unpin();
                std::thread::spawn(current)
            };
            assert_eq!(of_library.join().unwrap(), background);
            assert_eq!(current(), [background[0]]);
        });
        pinned.join().unwrap();
    }

    #[test]
    fn a_cpu_outside_the_affinity_can_be_pinned_to_but_not_an_absent_one() {
        let confined = std::thread::spawn(|| {
            let all = current();
            let _confined = confine(&all[..1]);
            assert!(can_pin_to(&all));
            assert!(!can_pin_to(&[all[0], MASK_BITS - 1]));
            assert!(!can_pin_to(&[MASK_BITS - 1]));
            assert_eq!(current(), all[..1]);
        });
        confined.join().unwrap();
    }

    #[test]
    fn a_formatted_list_keeps_its_order() {
        assert_eq!(format_list(&[8, 0, 1, 2, 3, 5, 10, 11]), "8,0-3,5,10-11");
        assert_eq!(format_list(&[]), "");
    }
}
