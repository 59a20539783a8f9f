//! A node's core threads, each of which runs one event loop. Every thread creates its [`Runtime`] before any of them
//! gets work, so that all can fall back to another I/O backend together.

use std::io;
use std::thread::JoinHandle;

use crossbeam::channel::{Sender, bounded};

use super::backend::{Backend, BackendUnavailable, Runtime, start_with_fallback};
use super::background::spawn_thread;
use super::cpus;
use super::park::Doorbell;

type ThreadMain = Box<dyn FnOnce(Runtime) + Send>;

/// A thread that has a runtime and waits for the function to run ([`CoreThread::run`]). The thread exits if this handle
/// is dropped.
pub struct CoreThread {
    main_sender: Sender<ThreadMain>,
    thread: JoinHandle<()>,
}

impl CoreThread {
    /// Starts one core thread for each doorbell (the eventfd that wakes that core), on the backend that
    /// [`start_with_fallback`] picks. Each is pinned to its entry of `cpus`, if it has one.
    ///
    /// # Errors
    /// When no backend is available, or the process can have no more threads.
    pub fn start_all(
        wanted: Option<Backend>,
        doorbells: &[Doorbell],
        cpus: &[usize],
    ) -> Result<(Backend, Vec<CoreThread>), String> {
        start_with_fallback(wanted, |backend| {
            let mut started = Vec::new();
            for (core, doorbell) in doorbells.iter().enumerate() {
                match CoreThread::start(core, cpus.get(core).copied(), backend, doorbell.clone()) {
                    Ok(thread) => started.push(thread),
                    Err(reason) => {
                        // Stop the cores that have started, because the next backend may need their threads and
                        // descriptors.
                        started.into_iter().for_each(CoreThread::stop);
                        return Err(reason);
                    }
                }
            }
            Ok((backend, started))
        })
    }

    /// Makes the thread run `work` and exit.
    pub fn run(self, work: impl FnOnce(Runtime) + Send + 'static) -> JoinHandle<()> {
        // Cannot fail: the thread is waiting on this channel.
        let _ = self.main_sender.send(Box::new(work));
        self.thread
    }

    fn start(
        core: usize,
        cpu: Option<usize>,
        backend: Backend,
        doorbell: Doorbell,
    ) -> Result<CoreThread, BackendUnavailable> {
        let (result_tx, result_rx) = bounded(1);
        let (main_sender, work_rx) = bounded::<ThreadMain>(1);
        let create_runtime = move || {
            // Pin first: a page is placed on the NUMA node of the CPU that first touches it.
            if let Some(cpu) = cpu
                && let Err(error) = cpus::pin(cpu)
            {
                tracing::warn!("cannot pin core {core} to CPU {cpu}: {error}");
            }
            match core {
                0 => Runtime::new(backend, doorbell),
                _ => Runtime::without_glommio(backend, doorbell),
            }
        };
        let main = move || match create_runtime() {
            Err(reason) => drop(result_tx.send(Err(reason))),
            Ok(runtime) => {
                if result_tx.send(Ok(())).is_ok()
                    && let Ok(work) = work_rx.recv()
                {
                    work(runtime);
                }
            }
        };
        let thread = spawn_thread(&format!("core-{core}"), main);
        let thread = thread.map_err(|error| BackendUnavailable(backend, error))?;
        let panicked = |_| BackendUnavailable(backend, io::Error::other("its thread panicked"));
        let thread = CoreThread {
            main_sender,
            thread,
        };
        match result_rx.recv().map_err(panicked).flatten() {
            Ok(()) => Ok(thread),
            Err(reason) => {
                thread.stop();
                Err(reason)
            }
        }
    }

    fn stop(self) {
        drop(self.main_sender);
        let _ = self.thread.join();
    }
}
