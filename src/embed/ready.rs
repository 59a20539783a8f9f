//! Readiness: whether a node serves reads in all its databases.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::config::Consistency;
use crate::inprocess::{Error, Reply};
use crate::limits::DATABASES;
use crate::sync::block_on;

use super::node::Node;

/// A node's readiness ([`Node::ready`]): a future of any executor, or [waited for](Ready::wait) by
/// a thread.
///
/// # Errors
/// [`Error::Stopped`] where the node has stopped or failed.
///
/// # Cancel safety
/// Dropping it changes nothing for the node.
#[must_use = "nothing is waited for until it is awaited"]
pub struct Ready(Pin<Box<dyn Future<Output = Result<(), Error>> + Send + Sync>>);

impl Ready {
    pub(super) fn of(node: Node) -> Ready {
        Ready(Box::pin(node.become_ready()))
    }

    /// Waits for it on this thread.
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
        self.0.as_mut().poll(context)
    }
}

impl Node {
    /// Reads in a replicated database at `level`, and in an eventual one if there is any.
    ///
    /// # Errors
    /// Those of the reads.
    pub(crate) async fn probe(&self, level: Consistency) -> Result<(), Error> {
        // First, so that the setting is as fresh as `level`.
        self.execute(["DBSIZE"])
            .ignoring_renames()
            .at(level)
            .await?;
        let setting = self
            .execute(["CONFIG", "GET", "eventual-databases"])
            .ignoring_renames()
            .await?;
        let eventual = match &setting {
            Reply::Map(pairs) => pairs.first().and_then(|(_, value)| value.as_str()),
            _ => None,
        };
        let eventual: Vec<&str> = eventual
            .expect("the setting exists")
            .split_whitespace()
            .collect();
        let is_eventual = |db: &String| eventual.contains(&db.as_str());
        let mut databases = (0..DATABASES).map(|db| db.to_string());
        let is_first_eventual = databases.next().as_ref().is_some_and(is_eventual);
        if let Some(db) = databases.find(|db| is_eventual(db) != is_first_eventual) {
            let session = self.session().at(level);
            session.execute(["SELECT", &db]).ignoring_renames().await?;
            session.execute(["DBSIZE"]).ignoring_renames().await?;
        }
        Ok(())
    }

    async fn become_ready(self) -> Result<(), Error> {
        loop {
            match self.probe(Consistency::Linearizable).await {
                Ok(()) => return Ok(()),
                // The engine has waited for a leader as long as it does. If the node has stopped
                // meanwhile, the next probe says so.
                Err(Error::Uncertain(_)) => {}
                Err(error) if error.text().starts_with("CLUSTERDOWN") => {}
                Err(error) if error.text().starts_with("LOADING") => self.next_view().await,
                Err(error) => return Err(self.failure().unwrap_or(error)),
            }
        }
    }

    /// Waits until the node next publishes its view of the cluster, or has ended.
    async fn next_view(&self) {
        let (mut ended, mut is_registered) = (self.ended(), false);
        poll_fn(|context| {
            if std::mem::replace(&mut is_registered, true) {
                return Poll::Ready(());
            }
            self.wake_at_next_view(context.waker());
            Pin::new(&mut ended).poll(context).map(drop)
        })
        .await;
    }
}
