//! Counts subscribers before a script or transaction that may publish is proposed to Raft. See [`subscriber_counts`] for how the
//! counts are used.
//!
//! The request stays in its connection's input buffer until the other cores and nodes have answered, so the counts
//! cover every subscription that was confirmed before the client sent the request.

use crate::catalog::{Catalog, Feature};
use crate::client::{Client, PendingSubscriberCounts};
use crate::command::session::Transaction;
use crate::command::subscriber_counts::{Listing, NeededCounts};
use crate::command::{Group, Spec, by_id, decode_queued_command, mutation, subscriber_counts};
use crate::net::resp::Args;

use super::channel_counts::{ChannelCounts, CountsQuery, NameFilter};
use super::exchange::PubSub;
use super::subscriptions::SubscriptionKind;

/// The script calls that a client request contains.
#[derive(Clone, Copy)]
pub enum Scripts<'s> {
    Single(&'s Spec, Args<'s>),
    /// The script calls queued in a transaction, and its logged messages. Those in eventually consistent databases are
    /// skipped, because commands there never wait for other nodes.
    InTransaction(&'s Transaction),
}

impl Scripts<'_> {
    fn for_each(self, catalog: &Catalog, mut visit: impl FnMut(&Spec, Args<'_>)) {
        let transaction = match self {
            Scripts::Single(spec, args) => return visit(spec, args),
            Scripts::InTransaction(transaction) => transaction,
        };
        let mut spans = Vec::new();
        for queued in &transaction.queued_commands {
            let spec = mutation::parse_header(queued).and_then(|head| by_id(head.id));
            let may_publish = |spec: &Spec| {
                spec.group == Group::Scripting
                    || transaction.logs_messages && spec.is_publish_command()
            };
            if spec.is_some_and(may_publish)
                && let Some((spec, db, args)) = decode_queued_command(queued, &mut spans)
                && !catalog.is_eventually_consistent(db.into())
            {
                visit(spec, args);
            }
        }
    }
}

impl PubSub {
    /// Collects the subscriber counts that `scripts` need, if any, into [`Client::subscriber_counts`]. Returns false
    /// while the counts are pending.
    ///
    /// `send_query` sends a query to the given cores and to the other nodes. It returns the query's id, which is later
    /// passed to [`ChannelCounts::complete_script_counts`].
    pub fn collect_script_counts(
        &mut self,
        client: &mut Client,
        scripts: Scripts<'_>,
        (catalog, has_peers): (&Catalog, bool),
        send_query: impl FnOnce(CountsQuery, Vec<usize>) -> u64,
    ) -> bool {
        if let Some(pending) = &client.subscriber_counts {
            return pending.counts.is_some();
        }
        if !catalog.supports(Feature::ScriptExtensions) {
            return true;
        }
        let mut needed = NeededCounts::None;
        scripts.for_each(catalog, |spec, args| {
            needed = needed.max(match spec.is_publish_command() {
                true => NeededCounts::Named,
                false => self.publish_detector.needed_counts(catalog, spec, args),
            });
        });
        if needed == NeededCounts::None {
            return true;
        }
        let mut channels = client.script.channels_to_recount.clone();
        scripts.for_each(catalog, |spec, args| match spec.is_publish_command() {
            true => channels.push(args.get(1).to_vec()),
            false => {
                channels.extend(subscriber_counts::candidate_channels(args).map(<[u8]>::to_vec))
            }
        });
        channels.sort_unstable();
        channels.dedup();
        let listing = match client.script.is_encoding && needed < NeededCounts::AllInFirstRun {
            true => Listing::Short,
            false => Listing::Full,
        };
        let query = CountsQuery {
            kind: SubscriptionKind::Channel,
            filter: match needed {
                NeededCounts::None | NeededCounts::Named => NameFilter::ForScript(channels),
                _ => NameFilter::WithListing(channels, listing),
            },
        };
        let cores: Vec<usize> = self.subscriptions.filter().subscribed_cores().collect();
        let is_local = !has_peers && cores.iter().all(|core| *core == self.core);
        let (query_id, counts) = match is_local {
            true => (
                0,
                Some(subscriber_counts::encode(
                    self.channel_counts(&query).iter(),
                    &client.script.channels_to_recount,
                    listing,
                )),
            ),
            false => (send_query(query, cores), None),
        };
        client.subscriber_counts = Some(
            PendingSubscriberCounts {
                query_id,
                listing,
                counts,
            }
            .into(),
        );
        is_local
    }

    /// Whether a script uses the count of a channel that it computes.
    pub fn uses_computed_channel(
        &mut self,
        catalog: &Catalog,
        spec: &Spec,
        args: Args<'_>,
    ) -> bool {
        self.publish_detector.needed_counts(catalog, spec, args) >= NeededCounts::All
    }

    /// Whether any core of this node has a subscriber.
    #[inline]
    pub fn node_has_subscribers(&self) -> bool {
        let mut cores = self.subscriptions.filter().subscribed_cores();
        cores.next().is_some()
    }

    /// Clears the cache of which scripts publish, after the stored scripts or functions may have changed.
    pub fn clear_publish_detector_cache(&mut self) {
        self.publish_detector.invalidate();
    }
}

impl ChannelCounts {
    /// Stores these subscriber counts in the client, if the client's script is waiting for the response to `query_id`.
    pub fn complete_script_counts(&self, client: &mut Client, query_id: u64) {
        if let Some(pending) = client
            .subscriber_counts
            .as_mut()
            .filter(|pending| pending.query_id == query_id)
        {
            let recounted = &client.script.channels_to_recount;
            pending.counts = Some(subscriber_counts::encode(
                self.iter(),
                recounted,
                pending.listing,
            ));
        }
    }
}
