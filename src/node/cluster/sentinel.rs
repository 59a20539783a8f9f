//! Replies of `SENTINEL`: pure functions of a [`ClusterView`], in the formats of Redis' Sentinel.
//!
//! To a Sentinel client, the leader is the only master, named by `sentinel-master-name`. The other members are its
//! replicas, and every member is a Sentinel. Any other name is unknown: some clients query a name and others search the
//! list of masters, and both must get the same result.
//!
//! While no leader is known or reachable, the last one is reported and flagged as down, as Redis Sentinel does during a
//! failover. Clients expect an address, and ioredis 5 gives up permanently if it is notified of a new master while it
//! gets none.

use crate::net::resp::{Error, Reply};
use crate::raft::Role;

use super::reply::{format_node_id, map_reply, offset, text};
use super::view::{ClusterView, MemberView};

/// A `SENTINEL` subcommand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SentinelQuery {
    /// `GET-MASTER-ADDR-BY-NAME`
    Address,
    Master,
    Masters,
    /// `REPLICAS`, `SLAVES`
    Replicas,
    Sentinels,
    /// `CKQUORUM`
    Quorum,
    MyId,
}

impl SentinelQuery {
    /// Builds the reply. `name` is the master name.
    pub fn reply(self, view: &ClusterView, name: &str) -> Reply<'static> {
        match self {
            SentinelQuery::Address => match last_leader(view) {
                Some(leader) => Reply::bulks(endpoint(leader)),
                None => Reply::NullArray,
            },
            SentinelQuery::Master => master(view, name),
            SentinelQuery::Masters => Reply::Array(vec![master(view, name)]),
            SentinelQuery::Replicas => {
                let leader = last_leader(view).map(|leader| leader.id);
                let replicas = view.members_with_data();
                let replicas = replicas.filter(|one| Some(one.id) != leader);
                Reply::Array(replicas.map(|one| replica(view, one)).collect())
            }
            SentinelQuery::Sentinels => {
                let others = view.members.iter().filter(|one| one.id != view.node_id);
                Reply::Array(others.map(sentinel).collect())
            }
            SentinelQuery::Quorum => quorum(view),
            SentinelQuery::MyId => text(format_node_id(view.node_id)),
        }
    }
}

/// The leader, or the last one that was known.
fn last_leader(view: &ClusterView) -> Option<&MemberView> {
    let last = view.last_leader_id.and_then(|id| view.member(id));
    view.leader().or(last)
}

/// A member's client host and port.
fn endpoint(member: &MemberView) -> [String; 2] {
    [member.address.host.clone(), member.address.port.to_string()]
}

/// Builds an entry from the common fields and `more`. As in Redis, all values are strings.
fn entry(name: &str, member: &MemberView, kind: &str, more: &[(&str, String)]) -> Reply<'static> {
    let [host, port] = endpoint(member);
    let down = if member.reachable {
        ""
    } else {
        ",s_down,disconnected"
    };
    let contact_ms = member.last_contact_ms.unwrap_or(0).to_string();
    let first = [
        ("name", name.to_string()),
        ("ip", host),
        ("port", port),
        ("runid", format_node_id(member.id)),
        ("flags", format!("{kind}{down}")),
        ("link-pending-commands", "0".to_string()),
        ("link-refcount", "1".to_string()),
        ("last-ping-sent", "0".to_string()),
        ("last-ok-ping-reply", contact_ms.clone()),
        ("last-ping-reply", contact_ms),
    ];
    let fields = first.iter().chain(more);
    Reply::Map(
        fields
            .flat_map(|(name, value)| [text(*name), text(value)])
            .collect(),
    )
}

fn voters(view: &ClusterView) -> usize {
    view.members.iter().filter(|member| member.voter).count()
}

/// The leader's entry. Without a leader, that of the last known one or of this node, flagged as down.
fn master(view: &ClusterView, name: &str) -> Reply<'static> {
    let Some(member) = last_leader(view).or_else(|| view.own()) else {
        return map_reply([
            ("name", text(name)),
            ("flags", text("master,s_down,o_down")),
        ]);
    };
    let is_up = view.leader().is_some();
    let kind = if is_up {
        "master"
    } else {
        "master,s_down,o_down"
    };
    let replicas = view.members_with_data().count().saturating_sub(1);
    let sentinels = view.members.len() - 1;
    let more = [
        ("role-reported", "master".to_string()),
        ("config-epoch", view.term.to_string()),
        ("num-slaves", replicas.to_string()),
        ("num-other-sentinels", sentinels.to_string()),
        ("quorum", (voters(view) / 2 + 1).to_string()),
    ];
    let member = MemberView {
        reachable: true,
        ..member.clone()
    };
    entry(name, &member, kind, &more)
}

fn replica(view: &ClusterView, member: &MemberView) -> Reply<'static> {
    let leader = view.leader().map(endpoint);
    let status = if leader.is_some() { "ok" } else { "err" };
    let [host, port] = leader.unwrap_or(["?".to_string(), "0".to_string()]);
    let more = [
        ("role-reported", "slave".to_string()),
        ("master-link-down-time", "0".to_string()),
        ("master-link-status", status.to_string()),
        ("master-host", host),
        ("master-port", port),
        ("slave-priority", "100".to_string()),
        ("slave-repl-offset", offset(view, member).to_string()),
        ("replica-announced", "1".to_string()),
    ];
    entry(&member.address.client(), member, "slave", &more)
}

fn sentinel(member: &MemberView) -> Reply<'static> {
    let more = [
        ("last-hello-message", "0".to_string()),
        ("voted-leader", "?".to_string()),
        ("voted-leader-epoch", "0".to_string()),
    ];
    entry(&format_node_id(member.id), member, "sentinel", &more)
}

fn quorum(view: &ClusterView) -> Reply<'static> {
    let reachable = |member: &&MemberView| member.voter && member.reachable;
    let usable = view.members.iter().filter(reachable).count();
    let status = match view.has_quorum && view.role != Role::Down {
        true => format!(
            "+OK {usable} usable Sentinels. Quorum and failover authorization can be reached\r\n"
        ),
        false => {
            return Reply::Error(Error::new(format!(
                "NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the \
                 specified quorum for this master. Not enough available Sentinels to reach the \
                 majority and authorize a failover"
            )));
        }
    };
    Reply::Raw(status.into_bytes().into())
}

#[cfg(test)]
mod tests {
    use super::super::reply::tests::{follower_view, leader_view, leaderless_view};
    use super::*;
    use crate::net::resp::{Protocol, encode};

    /// Encodes a reply in RESP2 and joins its lines with spaces, without the bulk lengths.
    fn render(query: SentinelQuery, view: &ClusterView) -> String {
        let mut bytes = Vec::new();
        encode(&query.reply(view, "mymaster"), Protocol::Resp2, &mut bytes);
        let reply = String::from_utf8(bytes).unwrap();
        let lines = reply.split("\r\n").filter(|line| !line.starts_with('$'));
        lines.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn every_member_names_the_leader() {
        for view in [leader_view(), follower_view()] {
            assert_eq!(render(SentinelQuery::Address, &view), "*2 10.0.0.1 6379 ");
            let masters = render(SentinelQuery::Masters, &view);
            let prefix = "*1 *30 name mymaster ip 10.0.0.1 port 6379 runid ";
            assert!(masters.starts_with(prefix), "{masters}");
            assert!(masters.contains(" flags master link"), "{masters}");
            assert!(masters.ends_with("num-slaves 3 num-other-sentinels 3 quorum 2 "));
            assert!(render(SentinelQuery::Quorum, &view).starts_with("+OK "));
        }
        let replicas = render(SentinelQuery::Replicas, &leader_view());
        assert!(replicas.starts_with("*3 *36 name 10.0.0.2:6379 ip 10.0.0.2 port 6379 "));
        assert!(replicas.contains("flags slave,s_down,disconnected"));
        let sentinels = render(SentinelQuery::Sentinels, &follower_view());
        assert!(sentinels.starts_with("*3 *26 name 0000000000000000000000000000000000000001 ip"));
    }

    #[test]
    fn without_a_leader_the_last_one_is_named() {
        let mut view = leaderless_view();
        assert_eq!(render(SentinelQuery::Address, &view), "*2 10.0.0.1 6379 ");
        let masters = render(SentinelQuery::Masters, &view);
        assert!(masters.contains("flags master,s_down,o_down"), "{masters}");
        assert!(render(SentinelQuery::Quorum, &view).starts_with("-NOQUORUM "));
        view.last_leader_id = None;
        assert_eq!(render(SentinelQuery::Address, &view), "*-1 ");
    }
}
