//! The threads of a node's cores. Each makes its [`Runtime`] before any gets work, so that all can
//! fall back together.

use std::io;
use std::thread::JoinHandle;

use crossbeam::channel::{Sender, bounded};

use super::backend::{Backend, Runtime, Unavailable, choose};
use super::park::Doorbell;

type Work = Box<dyn FnOnce(Runtime) + Send>;

/// A thread that has a runtime, and waits for work. It ends if this is dropped.
pub struct CoreThread {
    work: Sender<Work>,
    thread: JoinHandle<()>,
}

impl CoreThread {
    /// Starts a thread for each doorbell, on the backend that [`choose`] picks.
    ///
    /// # Errors
    /// When no backend is available, or the process can have no more threads.
    pub fn start_all(
        wanted: Option<Backend>,
        doorbells: &[Doorbell],
    ) -> Result<(Backend, Vec<CoreThread>), String> {
        choose(wanted, |backend| {
            let mut started = Vec::new();
            for (core, doorbell) in doorbells.iter().enumerate() {
                match CoreThread::start(core, backend, doorbell.clone()) {
                    Ok(thread) => started.push(thread),
                    Err(why) => {
                        // The next backend may need their threads and descriptors.
                        started.into_iter().for_each(CoreThread::end);
                        return Err(why);
                    }
                }
            }
            Ok((backend, started))
        })
    }

    /// Has the thread do `work`, and end.
    pub fn run(self, work: impl FnOnce(Runtime) + Send + 'static) -> JoinHandle<()> {
        // The thread waits for it.
        let _ = self.work.send(Box::new(work));
        self.thread
    }

    fn start(core: usize, backend: Backend, doorbell: Doorbell) -> Result<CoreThread, Unavailable> {
        let (made, outcome) = bounded(1);
        let (work, given) = bounded::<Work>(1);
        let main = move || match Runtime::new(backend, doorbell) {
            Err(why) => drop(made.send(Err(why))),
            Ok(runtime) => {
                if made.send(Ok(())).is_ok()
                    && let Ok(work) = given.recv()
                {
                    work(runtime);
                }
            }
        };
        let thread = std::thread::Builder::new().name(format!("core-{core}"));
        let thread = thread.spawn(main);
        let thread = thread.map_err(|error| Unavailable(backend, error))?;
        let panicked = |_| Unavailable(backend, io::Error::other("its thread panicked"));
        let thread = CoreThread { work, thread };
        match outcome.recv().map_err(panicked).flatten() {
            Ok(()) => Ok(thread),
            Err(why) => {
                thread.end();
                Err(why)
            }
        }
    }

    fn end(self) {
        drop(self.work);
        let _ = self.thread.join();
    }
}
