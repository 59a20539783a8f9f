//! `SUBSCRIBE`, `PUBLISH`, `PUBSUB` and their variants.
//!
//! - A subscription changes only once all earlier replies on the connection are written, so no message precedes the
//!   confirmation of `SUBSCRIBE` or follows that of `UNSUBSCRIBE`.
//! - `PUBLISH` waits for the connection's earlier writes and reads, since a subscriber may react to the message by reading
//!   or changing their keys.

use crate::base::clock;
use crate::base::glob::Pattern;
use crate::base::limits::SUBSCRIBE_REPLAY_WAIT_MS;
use crate::client::{Client, Flow, Request, reply_now};
use crate::command::session::{Role, SubscriptionUsage};
use crate::data::acl::User;
use crate::net::resp::{Error, Reply};

use super::channel_counts::{CountsQuery, NameFilter};
use super::exchange::{PubSub, PublishScope};
use super::late_starts::LogPoint;
use super::pending::Publisher;
use super::subscriptions::SubscriptionKind;

impl PubSub {
    /// `PUBLISH channel message`, `SPUBLISH shardchannel message`
    pub fn handle_publish_command(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { id, spec, args, .. } = request;
        if client.has_ordered_request_in_flight()
            || client.direct_reads.is_any_in_flight()
            || !self.has_publish_capacity()
        {
            return Flow::Retry;
        }
        client.has_published = true;
        let publisher = || Publisher::Client {
            id,
            seq: client.reserve_remote_reply(),
        };
        match self.publish(spec, args, PublishScope::Cluster, Some(publisher)) {
            Some(receivers) => reply_now(client, Ok(Reply::Int(receivers as i64))),
            // The reply is sent once the other cores and nodes have reported their receiver counts.
            None => Flow::Continue,
        }
    }

    /// `(P|S)SUBSCRIBE name ..`
    ///
    /// # Errors
    /// Fails at a pattern that is too complex. The names before that pattern stay subscribed.
    pub fn subscribe(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        kind: SubscriptionKind,
    ) -> Result<Flow, Error> {
        if !self.can_change_subscriptions(client) || self.must_wait_for_replay_end(client) {
            return Ok(Flow::Retry);
        }
        let late_start = client.subscribe_start.as_ref().and_then(|start| {
            Some(LogPoint {
                group_changes: start.group_changes,
                index: start.read_index?,
            })
        });
        for name in request.args.iter_from(1) {
            if self.subscriptions.subscribe(request.id, kind, name)? {
                update_subscription_usage(client, kind, name, true);
                if let Some(start) = late_start {
                    (self.subscriptions.late_starts).insert(request.id, kind, name, start);
                }
            }
            confirm_subscription_change(client, request, kind, Reply::bulk(name));
        }
        Ok(Flow::Continue)
    }

    /// `(P|S)UNSUBSCRIBE [name ..]`
    pub fn unsubscribe(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        kind: SubscriptionKind,
    ) -> Flow {
        if !self.can_change_subscriptions(client) {
            return Flow::Retry;
        }
        let Request { id, args, .. } = request;
        let all = match args.len() {
            1 => self.subscriptions.subscribed_names(id, kind),
            _ => Vec::new(),
        };
        let named = args.iter_from(1).chain(all.iter().map(|name| &**name));
        for name in named {
            if self.subscriptions.unsubscribe(id, kind, name) {
                update_subscription_usage(client, kind, name, false);
            }
            confirm_subscription_change(client, request, kind, Reply::bulk(name));
        }
        if args.len() == 1 && all.is_empty() {
            confirm_subscription_change(client, request, kind, Reply::Null);
        }
        Flow::Continue
    }

    /// Whether a `SUBSCRIBE` has to wait until this restarted node knows the index at which its Raft log replay ends,
    /// so that the subscriber gets no messages from replayed entries.
    fn must_wait_for_replay_end(&self, client: &mut Client) -> bool {
        let progress = &self.progress;
        if progress.knows_replay_end() {
            return false;
        }
        let now_ms = clock::monotonic_ms();
        let since_ms = *client.first_subscribe_ms.get_or_insert(now_ms);
        let waits = now_ms - since_ms < SUBSCRIBE_REPLAY_WAIT_MS;
        if !waits {
            progress.admit_early_subscriber();
        }
        waits
    }

    /// Whether a connection may change its subscriptions now, which requires that all pending replies and messages have
    /// been written to its output buffer.
    pub fn can_change_subscriptions(&self, client: &Client) -> bool {
        client.is_idle() && self.pushes.is_empty()
    }

    /// Whether the ACL rules of `user` permit every current subscription of connection `id`.
    pub fn are_subscriptions_permitted(&self, id: u64, user: &User) -> bool {
        let kinds = [
            SubscriptionKind::Channel,
            SubscriptionKind::Pattern,
            SubscriptionKind::ShardChannel,
        ];
        kinds.into_iter().all(|kind| {
            self.subscriptions
                .subscribed_names(id, kind)
                .iter()
                .all(|name| {
                    let mut selectors = user.selectors().iter();
                    selectors.any(|selector| {
                        selector.may_use_channel(name, kind == SubscriptionKind::Pattern)
                    })
                })
        })
    }
}

impl CountsQuery {
    /// Parses a `PUBSUB` subcommand.
    ///
    /// # Errors
    /// Too many arguments, or a pattern that is too complex.
    pub fn parse(request: Request<'_>) -> Result<CountsQuery, Error> {
        let (name, args) = (request.spec.name, request.args);
        let kind = match name {
            "pubsub|numpat" => SubscriptionKind::Pattern,
            "pubsub|shardchannels" | "pubsub|shardnumsub" => SubscriptionKind::ShardChannel,
            _ => SubscriptionKind::Channel,
        };
        let filter = if name.ends_with("numsub") {
            NameFilter::ChannelList(args.iter_from(2).map(<[u8]>::to_vec).collect())
        } else if args.len() > 3 {
            let name = String::from_utf8_lossy(args.get(1));
            return Err(Error::new(format!(
                "ERR unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."
            )));
        } else if let Some(pattern) = args.try_get(2) {
            Pattern::new(pattern, false)?;
            NameFilter::Glob(pattern.to_vec())
        } else {
            NameFilter::All
        };
        Ok(CountsQuery { kind, filter })
    }
}

/// Updates a connection's subscription counts, their memory use, and its role, after a subscription was added or
/// removed.
fn update_subscription_usage(
    client: &mut Client,
    kind: SubscriptionKind,
    name: &[u8],
    is_added: bool,
) {
    let session = &mut client.session;
    let usage = &mut session.subscriptions;
    let count = match kind {
        SubscriptionKind::Channel => &mut usage.channels,
        SubscriptionKind::Pattern => &mut usage.patterns,
        SubscriptionKind::ShardChannel => &mut usage.shard_channels,
    };
    if is_added {
        *count += 1;
        usage.bytes += SubscriptionUsage::bytes_of(name);
    } else {
        *count -= 1;
        usage.bytes -= SubscriptionUsage::bytes_of(name);
    }
    if !matches!(session.role, Role::Monitor | Role::Replica) {
        session.role = match usage.has_any() {
            true => Role::Subscriber,
            false => Role::Normal,
        };
    }
    client.needs_cleanup = true;
}

/// Sends the confirmation of a subscription change, with the connection's new number of subscriptions.
fn confirm_subscription_change(
    client: &mut Client,
    request: Request<'_>,
    kind: SubscriptionKind,
    name: Reply<'_>,
) {
    let usage = &client.session.subscriptions;
    let count = match kind {
        SubscriptionKind::ShardChannel => usage.shard_channels,
        _ => usage.channels + usage.patterns,
    };
    let command = Reply::bulk(request.spec.name.as_bytes());
    client.reply_unmuted(&Reply::Push(vec![command, name, Reply::count(count)]));
}
