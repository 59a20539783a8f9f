//! The resource limits of the process.

use crate::base::limits::DescriptorBudget;

/// Raises the soft limits of open files and locked memory to the hard ones, because shell defaults are low.
pub fn raise_soft_limits() {
    raise_descriptor_limit();
    raise_soft_limit(libc::RLIMIT_MEMLOCK as i32);
}

/// Raises the soft limit of open files to the hard one, and returns it.
pub fn raise_descriptor_limit() -> usize {
    raise_soft_limit(libc::RLIMIT_NOFILE as i32)
}

/// How many file descriptors the process may spend on each purpose, derived from the current soft `RLIMIT_NOFILE`.
/// Takes one system call. A simulation uses a fixed limit.
pub fn descriptor_budget() -> DescriptorBudget {
    let limit = match cfg!(feature = "sim") {
        true => 1 << 20,
        false => soft_limit(get_rlimit(libc::RLIMIT_NOFILE as i32)),
    };
    DescriptorBudget { limit }
}

/// The soft limit of locked memory.
pub(super) fn locked_bytes_max() -> usize {
    soft_limit(get_rlimit(libc::RLIMIT_MEMLOCK as i32))
}

/// The soft `RLIMIT_AS` and `RLIMIT_DATA` in bytes; `None` if unlimited.
pub(super) fn mapped_bytes_max() -> [Option<u64>; 2] {
    let limits =
        [libc::RLIMIT_AS, libc::RLIMIT_DATA].map(|resource| get_rlimit(resource as i32).rlim_cur);
    limits.map(|limit| (limit != libc::RLIM_INFINITY).then_some(limit))
}

fn raise_soft_limit(resource: i32) -> usize {
    let mut limit = get_rlimit(resource);
    if limit.rlim_cur < limit.rlim_max {
        limit.rlim_cur = limit.rlim_max;
        // SAFETY: the call only reads `limit`, a local.
        unsafe { libc::setrlimit(resource as _, &limit) };
    }
    soft_limit(get_rlimit(resource))
}

fn get_rlimit(resource: i32) -> libc::rlimit {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the call writes only to `limit`, a local.
    unsafe { libc::getrlimit(resource as _, &mut limit) };
    limit
}

fn soft_limit(limit: libc::rlimit) -> usize {
    limit.rlim_cur.try_into().unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raising_the_descriptor_limit_is_idempotent() {
        assert!(raise_descriptor_limit() > 2);
        assert_eq!(raise_descriptor_limit(), raise_descriptor_limit());
    }
}
