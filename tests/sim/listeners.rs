//! Clients that block, track and subscribe on one node under `keyspace-scope cluster`, while another writes keys of all
//! groups. Each acknowledged write must reach them, however long faults delay it, unless their connections close.

use std::rc::Rc;
use std::time::Duration;

use quorate::rt::{self, sim};

use crate::cluster::{ClientSession, Machine};
use crate::history::EventKind;
use crate::nemesis::sleep_random_ms;
use crate::reply::Reply;
use crate::splitting::SplitDriver;
use crate::workload::{Worker, classify_reply};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How many polls a write may take to arrive after the last fault has begun.
const POLLS_AFTER_STOP_MAX: u32 = 2500;

#[derive(Clone, Copy, Debug)]
pub enum Role {
    Blocked,
    Tracking,
    Subscriber,
}

struct Listener<'w> {
    worker: &'w Worker,
    role: Role,
    session: ClientSession,
}

pub fn connect_to_any_node(worker: &Worker) -> Option<ClientSession> {
    let machines = Vec::from_iter(worker.cluster.data_machines());
    Machine::connect(machines[sim::below(machines.len() as u64) as usize])
}

impl Listener<'_> {
    async fn request(&self, line: &str) -> Option<Reply> {
        self.worker
            .request(&self.session, &[line.into()])
            .await
            .ok()
    }

    /// Repeats a refused write, since those right after a fault matter most.
    async fn write(&self, line: String) -> Option<Reply> {
        while !self.worker.stop.get() {
            if let Some(session) = connect_to_any_node(self.worker) {
                tracing::debug!("{line} through node {}", session.machine.number);
                match self
                    .worker
                    .request(&session, std::slice::from_ref(&line))
                    .await
                {
                    Err(error) if error.kind == EventKind::Fail => {}
                    outcome => return outcome.ok(),
                }
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Polls `arrival` until it returns something, or the connection closes.
    async fn expect<T>(&self, key: &str, mut arrival: impl FnMut() -> Option<T>) -> Option<T> {
        let (cluster, mut polls) = (&self.worker.cluster, 0);
        while self.session.is_open() {
            if let Some(found) = arrival() {
                tracing::debug!(
                    "node {} has an event for {key}",
                    self.session.machine.number
                );
                cluster.listener_check_count.update(|count| count + 1);
                return Some(found);
            }
            polls += u32::from(self.worker.stop.get());
            if polls > POLLS_AFTER_STOP_MAX {
                let (role, node) = (self.role, self.session.machine.number);
                cluster.report_violation(format!(
                    "a {role:?} client of node {node} has missed the write of {key}"
                ));
                break;
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        None
    }

    async fn check_pop(&self, key: &str) -> Option<()> {
        let request = format!("BLPOP {key}a {key} {key}b 0");
        let mut popped = self.session.send(std::slice::from_ref(&request)).pop()?;
        sleep_random_ms(0, 100).await;
        self.write(format!("RPUSH {key} job")).await?;
        let reply = self.expect(key, || popped.try_recv().ok()?).await?;
        let reply = classify_reply(&self.worker.cluster, Ok(reply), &request).ok()?;
        assert_eq!(
            Vec::from_iter(reply.elements().iter().map(Reply::text)),
            [key, "job"]
        );
        Some(())
    }

    async fn check_invalidation(&self, key: &str) -> Option<()> {
        self.session.take_pushes();
        self.request(&format!("GET {key}")).await?;
        self.write(format!("SET {key} 1")).await?;
        let expected = [Reply::Nil, Reply::Array(vec![Reply::Text(key.into())])];
        let is_expected = |push: &Reply| expected.contains(&push.elements()[1]);
        self.expect(key, || {
            self.session.take_pushes().into_iter().find(is_expected)
        })
        .await
        .map(drop)
    }

    async fn check_notification(&self, key: &str) -> Option<()> {
        self.write(format!("SET {key} 1")).await?;
        let pushes = self.next_pushes(key).await?;
        let channels = Vec::from_iter(pushes.iter().map(|push| push.elements()[2].text()));
        assert_eq!(
            channels,
            [format!("__keyspace@0__:{key}")],
            "each write is notified once"
        );
        Some(())
    }

    async fn next_pushes(&self, key: &str) -> Option<Vec<Reply>> {
        self.expect(key, || {
            Some(self.session.take_pushes()).filter(|pushes| !pushes.is_empty())
        })
        .await
    }

    /// Checks writes until one fails, or the connection closes.
    async fn run(&self) -> Option<()> {
        let prefix = format!("event{}:", self.worker.history.next_unique_id());
        self.request("HELLO 3").await?;
        match self.role {
            Role::Blocked => {}
            Role::Tracking => drop(self.request("CLIENT TRACKING ON").await?),
            Role::Subscriber => {
                self.request("CONFIG SET notify-keyspace-events K$").await?;
                // The reply does not wait long for a node that cannot catch up with its log.
                let setting = self.request("CONFIG GET notify-keyspace-events").await?;
                format!("{setting:?}").contains("$K").then_some(())?;
                drop(
                    self.session
                        .send(&[format!("PSUBSCRIBE __keyspace@0__:{prefix}*")]),
                );
                self.next_pushes(&prefix).await?;
            }
        }
        for number in (0..40).take_while(|_| !self.worker.stop.get()) {
            let key = format!("{prefix}{number}");
            match self.role {
                Role::Blocked => self.check_pop(&key).await?,
                Role::Tracking => self.check_invalidation(&key).await?,
                Role::Subscriber => self.check_notification(&key).await?,
            }
            sleep_random_ms(0, 100).await;
        }
        Some(())
    }
}

pub async fn run_client(driver: Rc<SplitDriver>, role: Role) {
    let worker = &(driver.new_worker)(1);
    while !driver.stop.get() {
        if let Some(session) = connect_to_any_node(worker) {
            Listener {
                worker,
                role,
                session,
            }
            .run()
            .await;
        }
        sleep_random_ms(10, 100).await;
    }
}
