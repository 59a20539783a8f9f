//! The simulator's task table and ready queue, for all simulated processes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Wake, Waker};

use super::Process;

pub(super) type Task = Pin<Box<dyn Future<Output = ()>>>;

/// A task taken out to be polled: its id, process, future and waker.
pub(super) type Runnable = (u64, Process, Task, Waker);

#[derive(Default)]
pub(super) struct Tasks {
    /// Each task's process and future. The future is `None` while the task is being polled.
    by_id: BTreeMap<u64, (Process, Option<Task>)>,
    next_id: u64,
    dead_processes: BTreeSet<Process>,
    /// Suspended processes, with their tasks that were woken meanwhile.
    suspended_processes: BTreeMap<Process, BTreeSet<u64>>,
}

thread_local! {
    /// Ids of the woken tasks, in wake order.
    static READY_TASK_IDS: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

struct TaskWaker(u64);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // An exiting thread has no tasks left to wake.
        let _ = READY_TASK_IDS.try_with(|ready| {
            let mut ready = ready.borrow_mut();
            if !ready.contains(&self.0) {
                ready.push(self.0);
            }
        });
    }
}

impl Tasks {
    /// Adds a task to the ready queue, or returns it if its process is dead.
    pub fn add(&mut self, process: Process, task: Task) -> Option<Task> {
        if self.dead_processes.contains(&process) {
            return Some(task);
        }
        let id = self.next_id;
        self.next_id += 1;
        self.by_id.insert(id, (process, Some(task)));
        READY_TASK_IDS.with(|ready| ready.borrow_mut().push(id));
        None
    }

    /// Whether `process` is neither dead nor suspended.
    pub fn is_running(&self, process: Process) -> bool {
        !self.dead_processes.contains(&process) && !self.suspended_processes.contains_key(&process)
    }

    /// Adds a task that the caller polls at once.
    pub fn add_for_immediate_poll(&mut self, process: Process, task: Task) -> Runnable {
        let id = self.next_id;
        self.next_id += 1;
        self.by_id.insert(id, (process, None));
        (id, process, task, Waker::from(Arc::new(TaskWaker(id))))
    }

    /// Takes a ready task: usually the one that has waited longest, otherwise a random one.
    pub fn take_ready(&mut self, random: u64) -> Option<Runnable> {
        loop {
            let id = READY_TASK_IDS.with(|ready| {
                let mut ready = ready.borrow_mut();
                if ready.is_empty() {
                    return None;
                }
                let index = match (random >> 32) % 4 {
                    0 => (random >> 34) as usize % ready.len(),
                    _ => 0,
                };
                Some(ready.remove(index))
            })?;
            let Some((process, task)) = self.by_id.get_mut(&id) else {
                continue;
            };
            if let Some(woken) = self.suspended_processes.get_mut(process) {
                woken.insert(id);
                continue;
            }
            let Some(task) = task.take() else { continue };
            return Some((id, *process, task, Waker::from(Arc::new(TaskWaker(id)))));
        }
    }

    /// Stores a task again after a poll, or returns it if its process was killed meanwhile.
    pub fn put_back(&mut self, id: u64, task: Task) -> Option<Task> {
        match self.by_id.get_mut(&id) {
            Some((_, entry)) => {
                *entry = Some(task);
                None
            }
            None => Some(task),
        }
    }

    pub fn suspend(&mut self, process: Process) {
        self.suspended_processes.entry(process).or_default();
    }

    pub fn resume(&mut self, process: Process) {
        let woken = self
            .suspended_processes
            .remove(&process)
            .unwrap_or_default();
        READY_TASK_IDS.with(|ready| ready.borrow_mut().extend(woken));
    }

    pub fn remove(&mut self, id: u64) {
        self.by_id.remove(&id);
    }

    /// Removes all tasks of a process, and keeps it from starting new ones.
    pub fn kill(&mut self, process: Process) -> Vec<Task> {
        self.dead_processes.insert(process);
        let ids: Vec<u64> = self
            .by_id
            .iter()
            .filter(|(_, (owner, _))| *owner == process)
            .map(|(id, _)| *id)
            .collect();
        let taken = ids.iter().filter_map(|id| self.by_id.remove(id)?.1);
        taken.collect()
    }

    pub fn take_all(&mut self) -> Vec<Task> {
        READY_TASK_IDS.with(|ready| ready.borrow_mut().clear());
        std::mem::take(&mut self.by_id)
            .into_values()
            .filter_map(|(_, task)| task)
            .collect()
    }
}
