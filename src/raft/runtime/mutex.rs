//! openraft's mutex, implemented with tokio's mutex, which needs no tokio runtime and wakes its waiters in FIFO order.
//!
//! openraft locks it once per replication request, not once per client command, and it is rarely contended.

pub(in crate::raft) struct Mutex<T>(tokio::sync::Mutex<T>);

impl<T: 'static> openraft_rt::Mutex<T> for Mutex<T> {
    type Guard<'a> = tokio::sync::MutexGuard<'a, T>;

    fn new(value: T) -> Self {
        Mutex(tokio::sync::Mutex::new(value))
    }

    fn lock(&self) -> impl Future<Output = Self::Guard<'_>> {
        self.0.lock()
    }
}
