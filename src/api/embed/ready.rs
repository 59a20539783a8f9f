//! Readiness: whether a node serves reads in all its databases.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::mpsc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::future::{Either, select};

use crate::base::config::Consistency;
use crate::base::error::{ErrorCode, Unavailable};
use crate::base::limits::DATABASES;
use crate::base::sync::block_on;
use crate::command::session::TOOL_CLIENT_NAME;
use crate::raft::Role;
use crate::rt;
use crate::server::inprocess::{Error, Reply};

use super::node::Node;
use super::session::Session;

/// Resolves when the node is ready ([`Node::ready`]). Await it on any executor, or block with [`wait`](Ready::wait).
///
/// # Errors
/// [`Error::Stopped`] if the node has stopped or failed. [`Error::Unavailable`] after a [timeout](Ready::timeout).
///
/// # Cancel safety
/// Dropping the future does not affect the node.
#[must_use = "nothing is waited for until it is awaited"]
pub struct Ready {
    probe: Pin<Box<dyn Future<Output = Result<(), Error>> + Send + Sync>>,
    node: Node,
}

/// How often a pending [`Ready`] logs its reason.
const REASON_LOG_INTERVAL: Duration = Duration::from_secs(10);

impl Ready {
    pub(super) fn new(node: Node) -> Ready {
        Ready {
            probe: Box::pin(node.clone().probe_until_ready()),
            node,
        }
    }

    /// Gives up after `timeout`, counted from now, with an [`Error::Unavailable`] that says why the node is not ready.
    /// The node keeps running.
    pub fn timeout(self, timeout: Duration) -> Ready {
        let Ready { probe, node } = self;
        // No executor's timer can be assumed, so a thread keeps the time. Dropping `cancel` ends it early.
        let (cancel, cancelled) = mpsc::channel::<!>();
        let (expire, expired) = oneshot::channel::<!>();
        let timer = rt::spawn_thread("ready-timeout", move || {
            let _ = cancelled.recv_timeout(timeout);
            drop(expire);
        });
        let waiting = node.clone();
        let probe = Box::pin(async move {
            let _cancel = cancel;
            timer.map_err(|error| {
                Error::from_unavailable(
                    &ErrorCode::Busy.with(format!("cannot start a timer thread: {error}")),
                )
            })?;
            match select(probe, expired).await {
                Either::Left((result, _)) => result,
                Either::Right(_) => Err(Error::from_unavailable(&waiting.not_ready_reason())),
            }
        });
        Ready { probe, node }
    }

    /// Blocks until the node is ready.
    ///
    /// # Errors
    /// See [`Ready`].
    pub fn wait(self) -> Result<(), Error> {
        block_on(self)
    }
}

impl Future for Ready {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.probe.as_mut().poll(context)
    }
}

impl Node {
    /// Checks readiness with a read at consistency `level` in a Raft-replicated database, and with a read in an
    /// eventually consistent database if there is one.
    ///
    /// # Errors
    /// Returns the first error of a read.
    pub(crate) async fn probe_readiness(&self, level: Consistency) -> Result<(), Error> {
        let mut eventual = self.eventually_consistent_databases().await?;
        while let Some(db) = (0..DATABASES).find(|db| !eventual.contains(db)) {
            let probed = probe_database(&self.session().at(level), db).await;
            // A restarted node may have applied the `eventual-databases` setting only during that read, so read the
            // setting again.
            eventual = self.eventually_consistent_databases().await?;
            if !eventual.contains(&db) {
                probed?;
                break;
            }
        }
        if let Some(db) = eventual.first() {
            // Each shard is notified separately that the eventually consistent databases have finished their initial
            // sync from other nodes, so probe every shard.
            for session in self.session_per_shard() {
                probe_database(&session, *db).await?;
            }
        }
        Ok(())
    }

    async fn eventually_consistent_databases(&self) -> Result<Vec<usize>, Error> {
        let get = self.execute(["CONFIG", "GET", "eventual-databases"]);
        let setting = get.ignoring_renames().await?;
        let numbers = match &setting {
            Reply::Map(pairs) => pairs.first().and_then(|(_, value)| value.as_str()),
            _ => None,
        };
        let numbers = numbers.expect("the setting exists").split_whitespace();
        let listed: Vec<usize> = numbers.map(|db| db.parse().expect("a number")).collect();
        // A new cluster serves reads before its first settings are in the log.
        let is_eventual = |db: &usize| listed.contains(db) || self.is_eventual_database(*db as u8);
        Ok((0..DATABASES).filter(is_eventual).collect())
    }

    fn not_ready_reason(&self) -> Unavailable {
        let view = self.cluster();
        let voters = view.members.iter().filter(|member| member.voter);
        let voters: Vec<_> = voters.map(|member| member.address.to_string()).collect();
        match (view.role, view.has_quorum) {
            (_, true) => ErrorCode::Loading.with("the node is catching up with its cluster"),
            (Role::Down, _) => ErrorCode::Loading.with("the node is starting"),
            _ if voters.is_empty() => ErrorCode::ClusterDown.with(
                "the node has not bootstrapped or joined a cluster: check that its peers run, with the same peer list \
                 and secret",
            ),
            _ => ErrorCode::ClusterDown.with(format!("no leader has a quorum of the voters {}", voters.join(", "))),
        }
    }

    async fn probe_until_ready(self) -> Result<(), Error> {
        let has_code =
            |text: &str, wanted| ErrorCode::split(text).is_some_and(|(code, _)| code == wanted);
        let mut last_logged = Instant::now();
        loop {
            if last_logged.elapsed() >= REASON_LOG_INTERVAL {
                last_logged = Instant::now();
                tracing::warn!("not ready: {}", self.not_ready_reason());
            }
            match self.probe_readiness(Consistency::Linearizable).await {
                Ok(()) => return Ok(()),
                // The read timed out waiting for a leader. If the node has stopped meanwhile, the next probe reports
                // it.
                Err(Error::Uncertain(_)) => {}
                Err(Error::Unavailable(text)) if has_code(&text, ErrorCode::ClusterDown) => {}
                Err(error) if has_code(&error.to_string(), ErrorCode::Loading) => {
                    self.wait_for_next_cluster_view().await
                }
                Err(error) => return Err(self.fatal_error().unwrap_or(error)),
            }
        }
    }

    /// Waits until the node next publishes its view of the cluster, or has stopped.
    async fn wait_for_next_cluster_view(&self) {
        let (mut ended, mut is_registered) = (self.ended(), false);
        poll_fn(|context| {
            if std::mem::replace(&mut is_registered, true) {
                return Poll::Ready(());
            }
            self.wake_on_next_cluster_view(context.waker());
            Pin::new(&mut ended).poll(context).map(drop)
        })
        .await;
    }
}

async fn probe_database(session: &Session, db: usize) -> Result<(), Error> {
    let select = session.execute(["SELECT", &db.to_string()]);
    select.ignoring_renames().await?;
    // Under this name, `DBSIZE` does not depend on other groups.
    let name = session.execute(["CLIENT", "SETNAME", TOOL_CLIENT_NAME]);
    name.ignoring_renames().await?;
    session.execute(["DBSIZE"]).ignoring_renames().await?;
    Ok(())
}
