//! Clients whose commands concern all Raft groups of a sharded cluster: they change ACL users, publish, and `WAIT`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::{join, join_all, join3};

use quorate::rt::{self, sim};

use crate::cluster::{ClientSession, Machine};
use crate::nemesis::sleep_random_ms;
use crate::record::History;
use crate::reply::Reply;
use crate::workload::Worker;

/// How long the Raft groups may take to agree once all faults are healed.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a subscriber checks whether the simulation has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub struct GlobalClients {
    worker: Worker,
    /// For each ACL user name, whether that user must exist. Only users whose last change was acknowledged are listed.
    users: RefCell<BTreeMap<String, bool>>,
    /// While set, acknowledged changes to ACL users may be lost, and so are not recorded.
    pub may_lose_user_changes: Cell<bool>,
}

impl GlobalClients {
    pub fn new(worker: Worker) -> Rc<GlobalClients> {
        Rc::new(GlobalClients {
            worker,
            users: RefCell::default(),
            may_lose_user_changes: Cell::new(false),
        })
    }

    /// Runs the user, publisher, subscriber and `WAIT` clients until the workload is stopped.
    pub async fn run(self: Rc<Self>) {
        let subscribers = self
            .worker
            .cluster
            .data_machines()
            .map(|machine| self.subscribe(machine));
        let clients = join3(
            self.repeat_on_random_nodes(Self::change_user),
            self.repeat_on_random_nodes(Self::publish),
            self.repeat_on_random_nodes(Self::check_wait),
        );
        join(clients, join_all(subscribers)).await;
    }

    async fn repeat_on_random_nodes(
        &self,
        once: impl AsyncFn(&Self, &ClientSession) -> Option<()>,
    ) {
        while !self.worker.stop.get() {
            if let Some(session) = self.worker.cluster.random_machine().connect() {
                once(self, &session).await;
            }
            sleep_random_ms(20, 400).await;
        }
    }

    async fn request(&self, session: &ClientSession, request: String) -> Option<Reply> {
        self.worker.request(session, &[request]).await.ok()
    }

    /// Creates or deletes a user. Names are never reused, because a change with an unknown outcome may apply late.
    async fn change_user(&self, session: &ClientSession) -> Option<()> {
        let existing = self
            .users
            .borrow()
            .iter()
            .find(|(_, exists)| **exists)
            .map(|(name, _)| name.clone());
        let (name, exists) = match existing.filter(|_| sim::below(2) == 0) {
            Some(name) => (name, false),
            None => (format!("u{}", self.worker.history.next_unique_id()), true),
        };
        self.users.borrow_mut().remove(&name);
        let verb = if exists { "SETUSER" } else { "DELUSER" };
        self.request(session, format!("ACL {verb} {name}")).await?;
        if !self.may_lose_user_changes.get() {
            self.users.borrow_mut().insert(name, exists);
        }
        Some(())
    }

    /// Tolerates the loss of all ACL user changes so far, and of all further ones until `may_lose_user_changes` is
    /// cleared.
    pub fn allow_loss_of_user_changes(&self) {
        self.may_lose_user_changes.set(true);
        self.users.take();
    }

    async fn publish(&self, session: &ClientSession) -> Option<()> {
        let message = self.worker.history.next_unique_id();
        self.request(session, format!("PUBLISH news {message}"))
            .await
            .map(drop)
    }

    /// Subscribes on `machine` until the workload is stopped, and checks that no message arrives twice on one
    /// connection.
    async fn subscribe(&self, machine: &Rc<Machine>) {
        while !self.worker.stop.get() {
            sleep_random_ms(50, 300).await;
            let Some(session) = machine.connect() else {
                continue;
            };
            let (mut seen, mut next) = (BTreeSet::new(), session.send(&["SUBSCRIBE news".into()]));
            while session.is_alive() && !self.worker.stop.get() {
                next.extend((next.len()..8).map(|_| session.next_message()));
                let Some(reply) = rt::net::with_timeout(POLL_INTERVAL, &mut next[0]).await else {
                    continue;
                };
                drop(next.remove(0));
                let Ok(Reply::Array(parts)) = reply else {
                    break;
                };
                if parts[0] == Reply::Text("message".into())
                    && !seen.insert(parts[2].text().to_string())
                {
                    let reason = format!("node {} delivered {:?} twice", machine.number, parts[2]);
                    self.worker.cluster.report_violation(reason);
                }
            }
        }
    }

    /// Checks that `WAIT` counts no more replicas than have the write.
    async fn check_wait(&self, session: &ClientSession) -> Option<()> {
        let (cluster, marker) = (
            &self.worker.cluster,
            format!("<waited:{}>", self.worker.history.next_unique_id()),
        );
        let sent_at = History::now_ns();
        self.request(session, format!("SET waited{} {marker}", sim::below(8)))
            .await?;
        let Reply::Int(replicas) = self.request(session, "WAIT 2 200".into()).await? else {
            return None;
        };
        // Below durability `high`, or after a membership change, a replica may have lost the write since it was
        // counted.
        let is_checkable = cluster.setup.is_durable()
            && cluster.setup.checks_acks_against_disks
            && !cluster.has_changed_voters.get();
        let position =
            is_checkable.then(|| cluster.entry_tracker.find_marker(&marker, sent_at))??;
        let holders = cluster
            .machines
            .iter()
            .filter(|machine| machine.has_entry(position, false))
            .count();
        // `WAIT` does not count the leader, but `holders` need not exceed `replicas`: the leader's own append may still
        // be in flight.
        if (holders as i64) < replicas {
            cluster.report_violation(format!(
                "WAIT counted {replicas} replicas, but {holders} nodes have {position:?}"
            ));
        }
        Some(())
    }

    /// After all faults are healed, checks that a final user change and a final message reach every node, and that no
    /// change was lost.
    ///
    /// # Errors
    /// The check that still fails after [`CONVERGE_TIMEOUT`].
    pub async fn check_convergence(&self) -> Result<(), String> {
        let (started, cluster) = (Instant::now(), &self.worker.cluster);
        loop {
            let sessions: Vec<ClientSession> = cluster
                .data_machines()
                .filter_map(Machine::connect)
                .collect();
            let checked = match sessions.len() == cluster.data_machines().count() {
                true => self
                    .check_users_agree(&sessions)
                    .await
                    .and(self.check_message_reaches_all_nodes(&sessions).await),
                false => Err("a node is down".into()),
            };
            if checked.is_ok() || started.elapsed() > CONVERGE_TIMEOUT {
                return checked;
            }
            sleep_random_ms(100, 300).await;
        }
    }

    async fn check_users_agree(&self, sessions: &[ClientSession]) -> Result<(), String> {
        let chosen = &sessions[sim::below(sessions.len() as u64) as usize];
        self.change_user(chosen)
            .await
            .ok_or("users cannot be changed")?;
        let mut lists = Vec::new();
        for session in sessions {
            // A linearizable read first makes the node apply all writes that its Raft group has acknowledged.
            self.request(session, "DBSIZE".into()).await;
            lists.push(self.request(session, "ACL USERS".into()).await);
        }
        let Some(Reply::Array(names)) = &lists[0] else {
            return Err("users cannot be listed".into());
        };
        let users = self.users.borrow();
        let is_wrong = |(name, exists): &(&String, &bool)| {
            names.contains(&Reply::Text((*name).clone())) != **exists
        };
        match users.iter().find(is_wrong) {
            Some(change) => Err(format!("a change of users was lost: {change:?}")),
            None if lists.iter().any(|list| *list != lists[0]) => {
                Err(format!("users differ: {lists:?}"))
            }
            None => Ok(()),
        }
    }

    async fn check_message_reaches_all_nodes(
        &self,
        sessions: &[ClientSession],
    ) -> Result<(), String> {
        let mut messages = Vec::new();
        for session in sessions {
            self.request(session, "SUBSCRIBE last".into()).await;
            messages.push((session.machine.number, session.next_message()));
        }
        let publisher = sessions[sim::below(sessions.len() as u64) as usize]
            .machine
            .connect();
        self.request(
            &publisher.ok_or("a node is down")?,
            "PUBLISH last word".into(),
        )
        .await;
        for (number, message) in messages {
            let received = rt::net::with_timeout(POLL_INTERVAL, message)
                .await
                .and_then(Result::ok);
            received.ok_or(format!("a message does not reach node {number}"))?;
        }
        Ok(())
    }
}
