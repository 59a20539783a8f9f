//! Counts subscribers before a script that may publish is proposed. What the counts are for:
//! [`census`].
//!
//! The request stays in its connection's input until the other cores and nodes have answered, so the counts
//! cover every subscription that was confirmed before it was sent.

use crate::catalog::version;
use crate::client::{Client, Clients, PendingCensus};
use crate::command::{Group, Spec, by_id, census, mutation, queued_command};
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Purpose, Question};
use crate::pubsub::{Audience, Kind, Query, Which};
use crate::resp::Args;
use crate::session::Transaction;

/// Is called with each script of a request.
type Visit<'v> = &'v mut dyn FnMut(&Spec, Args<'_>);

impl Engine {
    /// [`Engine::take_census`] for one script.
    pub(super) fn take_script_census(
        &mut self,
        client: &mut Client,
        id: u64,
        spec: &Spec,
        args: Args<'_>,
    ) -> bool {
        self.take_census(client, id, |each: Visit<'_>| each(spec, args))
    }

    /// The same for the scripts of a transaction. Those in eventual databases wait for no other node.
    pub(super) fn take_transaction_census(
        &mut self,
        client: &mut Client,
        id: u64,
        transaction: &Transaction,
    ) -> bool {
        let eventual = self.catalog.eventual_databases();
        self.take_census(client, id, |each: Visit<'_>| {
            let mut spans = Vec::new();
            for queued in &transaction.queued {
                let spec = mutation::head(queued).and_then(|head| by_id(head.id));
                if spec.is_some_and(|spec| spec.group == Group::Scripting)
                    && let Some((spec, db, args)) = queued_command(queued, &mut spans)
                    && eventual >> db & 1 == 0
                {
                    each(spec, args);
                }
            }
        })
    }

    /// Leaves the counts for `scripts` in [`Client::census`], if they need any. False while they are not there.
    fn take_census(&mut self, client: &mut Client, id: u64, scripts: impl Fn(Visit<'_>)) -> bool {
        if let Some(census) = &client.census {
            return census.counts.is_some();
        }
        if self.catalog.version() < version::SECOND {
            return true;
        }
        let mut is_needed = false;
        scripts(&mut |spec, args| {
            is_needed |= self.publishing.needs_census(&self.catalog, spec, args);
        });
        if !is_needed {
            return true;
        }
        let mut channels = Vec::new();
        scripts(&mut |_, args| channels.extend(census::channels(args).map(<[u8]>::to_vec)));
        channels.sort_unstable();
        channels.dedup();
        let query = Query {
            kind: Kind::Channel,
            which: Which::Census(channels),
        };
        let census = self.ask_for_census(id, query);
        client.census.insert(census.into()).counts.is_some()
    }

    fn ask_for_census(&mut self, id: u64, query: Query) -> PendingCensus {
        let cores: Vec<usize> = self.out.pubsub.filter().subscribed_cores().collect();
        let has_peers = self.stand.has_peers();
        if !has_peers && cores.iter().all(|core| *core == self.core) {
            let counts = Some(census::encode(self.out.pubsub.audience(&query).iter()));
            return PendingCensus { number: 0, counts };
        }
        let asked = cores.len() + usize::from(has_peers);
        let number = self.gathers.begin(id, 0, Purpose::Census, asked);
        for core in cores {
            self.out
                .ask(core, number, Question::Audience(query.clone()));
        }
        if has_peers {
            let question = Question::PeersAudience(query);
            self.out.ask(self.layout.raft_core, number, question);
        }
        PendingCensus {
            number,
            counts: None,
        }
    }
}

/// Gives a connection the answer to its question `number`.
pub(super) fn counted(id: u64, number: u64, audience: &Audience, clients: &mut impl Clients) {
    let census = clients.client(id).and_then(|client| client.census.as_mut());
    if let Some(census) = census.filter(|census| census.number == number) {
        census.counts = Some(census::encode(audience.iter()));
    }
}
