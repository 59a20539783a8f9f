//! The CPUs that the process may use, and pinning threads to them.

use std::io;

/// The number of words in a CPU affinity mask. libc's `cpu_set_t` holds only 1024 CPUs, and a kernel that supports more
/// CPUs rejects such a small mask.
const MASK_WORDS: usize = 8192 / WORD_BITS;
const WORD_BITS: usize = libc::c_ulong::BITS as usize;

type CpuMask = [libc::c_ulong; MASK_WORDS];

/// The CPUs of the main thread's affinity mask. Never empty.
pub fn allowed_cpus() -> Vec<usize> {
    let Some(mask) = process_affinity_mask() else {
        return vec![0];
    };
    let is_set = |cpu: &usize| mask[cpu / WORD_BITS] >> (cpu % WORD_BITS) & 1 == 1;
    (0..MASK_WORDS * WORD_BITS).filter(is_set).collect()
}

/// Pins the calling thread to `cpu`.
///
/// # Errors
/// As sched_setaffinity(2).
pub fn pin(cpu: usize) -> io::Result<()> {
    let mut mask: CpuMask = [0; _];
    let word = mask.get_mut(cpu / WORD_BITS);
    *word.ok_or(io::ErrorKind::InvalidInput)? = 1 << (cpu % WORD_BITS);
    set_thread_affinity(&mask)
}

/// Resets the calling thread's CPU affinity, which it inherited from a pinned core thread, to that of the process.
pub(super) fn unpin() {
    // SAFETY: the call writes only to `mask`, whose size it is given.
    let get_affinity = |mask: &mut CpuMask| unsafe {
        libc::sched_getaffinity(0, size_of::<CpuMask>(), mask.as_mut_ptr().cast())
    };
    let mut inherited: CpuMask = [0; _];
    // A seccomp filter may forbid `sched_setaffinity`, so it is called only if the thread really is pinned.
    if let Some(mask) = process_affinity_mask()
        && get_affinity(&mut inherited) == 0
        && inherited != mask
    {
        let _ = set_thread_affinity(&mask);
    }
}

fn process_affinity_mask() -> Option<CpuMask> {
    let mut mask: CpuMask = [0; _];
    let main_thread = std::process::id() as libc::pid_t;
    // SAFETY: the call writes only to `mask`, whose size it is given.
    let got = unsafe {
        libc::sched_getaffinity(main_thread, size_of::<CpuMask>(), mask.as_mut_ptr().cast())
    };
    (got == 0).then_some(mask)
}

fn set_thread_affinity(mask: &CpuMask) -> io::Result<()> {
    // SAFETY: the call only reads `mask`, whose size it is given.
    match unsafe { libc::sched_setaffinity(0, size_of::<CpuMask>(), mask.as_ptr().cast()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_of_a_pinned_thread_can_unpin_itself() {
        let count = || {
            // SAFETY: all zeros is a valid, empty `cpu_set_t`, which the call fills.
            unsafe {
                let mut set: libc::cpu_set_t = std::mem::zeroed();
                libc::sched_getaffinity(0, size_of_val(&set), &mut set);
                libc::CPU_COUNT(&set) as usize
            }
        };
        let pinned = std::thread::spawn(move || {
            assert!(pin(usize::MAX).is_err());
            pin(allowed_cpus()[0]).unwrap();
            let child = std::thread::spawn(move || (count(), unpin(), count()));
            child.join().unwrap()
        });
        assert_eq!(pinned.join().unwrap(), (1, (), allowed_cpus().len()));
    }
}
