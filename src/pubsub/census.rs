//! Counts subscribers before a script that may publish is proposed. What the counts are for: [`census`].
//!
//! The request stays in its connection's input until the other cores and nodes have answered, so the counts
//! cover every subscription that was confirmed before it was sent.

use crate::catalog::{Catalog, version};
use crate::client::{Client, PendingCensus};
use crate::command::{Group, Spec, by_id, census, mutation, queued_command};
use crate::resp::Args;
use crate::session::Transaction;

use super::audience::{Audience, Query, Which};
use super::exchange::PubSub;
use super::listeners::Kind;

/// The scripts of a request.
#[derive(Clone, Copy)]
pub enum Scripts<'s> {
    One(&'s Spec, Args<'s>),
    /// Those of a transaction, except in eventual databases, which wait for no other node.
    Queued(&'s Transaction),
}

impl Scripts<'_> {
    fn each(self, catalog: &Catalog, mut visit: impl FnMut(&Spec, Args<'_>)) {
        let transaction = match self {
            Scripts::One(spec, args) => return visit(spec, args),
            Scripts::Queued(transaction) => transaction,
        };
        let mut spans = Vec::new();
        for queued in &transaction.queued {
            let spec = mutation::head(queued).and_then(|head| by_id(head.id));
            if spec.is_some_and(|spec| spec.group == Group::Scripting)
                && let Some((spec, db, args)) = queued_command(queued, &mut spans)
                && !catalog.is_eventual(db.into())
            {
                visit(spec, args);
            }
        }
    }
}

impl PubSub {
    /// Leaves the counts for `scripts` in [`Client::census`], if they need any. False while they are missing.
    ///
    /// `ask` sends a query to the given cores and to the other nodes, and returns its number for
    /// [`Audience::complete_census`].
    pub fn take_census(
        &mut self,
        client: &mut Client,
        scripts: Scripts<'_>,
        (catalog, has_peers): (&Catalog, bool),
        ask: impl FnOnce(Query, Vec<usize>) -> u64,
    ) -> bool {
        if let Some(census) = &client.census {
            return census.counts.is_some();
        }
        if catalog.version() < version::SECOND {
            return true;
        }
        let mut is_needed = false;
        scripts.each(catalog, |spec, args| {
            is_needed |= self.detector.needs_census(catalog, spec, args);
        });
        if !is_needed {
            return true;
        }
        let mut channels = Vec::new();
        scripts.each(catalog, |_, args| {
            channels.extend(census::channels(args).map(<[u8]>::to_vec))
        });
        channels.sort_unstable();
        channels.dedup();
        let query = Query {
            kind: Kind::Channel,
            which: Which::Census(channels),
        };
        let cores: Vec<usize> = self.listeners.filter().subscribed_cores().collect();
        let is_local = !has_peers && cores.iter().all(|core| *core == self.core);
        let (number, counts) = match is_local {
            true => (0, Some(census::encode(self.audience(&query).iter()))),
            false => (ask(query, cores), None),
        };
        client.census = Some(PendingCensus { number, counts }.into());
        is_local
    }

    /// The catalog has changed, and with it perhaps its scripts.
    pub fn forget_scripts(&mut self) {
        self.detector.forget();
    }
}

impl Audience {
    /// Gives these counts to a client that waits for the answer to query `number`.
    pub fn complete_census(&self, client: &mut Client, number: u64) {
        if let Some(census) = client
            .census
            .as_mut()
            .filter(|census| census.number == number)
        {
            census.counts = Some(census::encode(self.iter()));
        }
    }
}
