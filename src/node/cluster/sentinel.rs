//! Builds the replies to `SENTINEL` in Redis Sentinel's formats. All are pure functions of a [`ClusterView`].
//!
//! To a Sentinel client, the leader is the only master, named by `sentinel-master-name`. The other members are its
//! replicas, and every member is a Sentinel. Any other master name is treated as unknown, because some clients query by
//! name and others search the list of masters, and both must get the same result.
//!
//! If the wait for a leader has timed out (`referral.rs`), the last one is reported and flagged as down, as Redis
//! Sentinel does during a failover. Clients expect an address, and ioredis 5 gives up permanently if it is notified of
//! a new master while its queries return no address.

use crate::net::resp::{Error, Reply};
use crate::raft::Role;

use super::reply::{bulk_string, format_node_id, map_reply, replication_offset};
use super::view::{ClusterView, MemberView};

/// A `SENTINEL` subcommand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SentinelQuery {
    /// `GET-MASTER-ADDR-BY-NAME`
    MasterAddress,
    Master,
    Masters,
    /// `REPLICAS`, `SLAVES`
    Replicas,
    Sentinels,
    /// `CKQUORUM`
    CheckQuorum,
    MyId,
}

impl SentinelQuery {
    /// Builds the reply. `name` is the master name.
    pub fn reply(self, view: &ClusterView, name: &str) -> Reply<'static> {
        match self {
            SentinelQuery::MasterAddress => match last_leader(view) {
                Some(leader) => Reply::bulks(endpoint(leader)),
                None => Reply::NullArray,
            },
            SentinelQuery::Master => master_entry(view, name),
            SentinelQuery::Masters => Reply::Array(vec![master_entry(view, name)]),
            SentinelQuery::Replicas => {
                let leader = last_leader(view).map(|leader| leader.id);
                let replicas = view.members_with_data();
                let replicas = replicas.filter(|member| Some(member.id) != leader);
                Reply::Array(replicas.map(|member| replica_entry(view, member)).collect())
            }
            SentinelQuery::Sentinels => {
                let others = view
                    .members
                    .iter()
                    .filter(|member| member.id != view.node_id);
                Reply::Array(others.map(sentinel_entry).collect())
            }
            SentinelQuery::CheckQuorum => ckquorum_reply(view),
            SentinelQuery::MyId => bulk_string(format_node_id(view.node_id)),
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

/// Builds the map that describes one master, replica or Sentinel, from the common fields and `extra_fields`. As in
/// Redis, all values are strings.
fn instance_entry(
    name: &str,
    member: &MemberView,
    kind: &str,
    extra_fields: &[(&str, String)],
) -> Reply<'static> {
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
    let fields = first.iter().chain(extra_fields);
    Reply::Map(
        fields
            .flat_map(|(name, value)| [bulk_string(*name), bulk_string(value)])
            .collect(),
    )
}

fn voter_count(view: &ClusterView) -> usize {
    view.members.iter().filter(|member| member.voter).count()
}

/// Describes the leader as the master. If there is no leader, describes the last known leader, or else this node,
/// flagged as down.
fn master_entry(view: &ClusterView, name: &str) -> Reply<'static> {
    let Some(member) = last_leader(view).or_else(|| view.own()) else {
        return map_reply([
            ("name", bulk_string(name)),
            ("flags", bulk_string("master,s_down,o_down")),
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
    let extra_fields = [
        ("role-reported", "master".to_string()),
        ("config-epoch", view.term.to_string()),
        ("num-slaves", replicas.to_string()),
        ("num-other-sentinels", sentinels.to_string()),
        ("quorum", (voter_count(view) / 2 + 1).to_string()),
    ];
    let member = MemberView {
        reachable: true,
        ..member.clone()
    };
    instance_entry(name, &member, kind, &extra_fields)
}

fn replica_entry(view: &ClusterView, member: &MemberView) -> Reply<'static> {
    let leader = view.leader().map(endpoint);
    let status = if leader.is_some() { "ok" } else { "err" };
    let [host, port] = leader.unwrap_or(["?".to_string(), "0".to_string()]);
    let extra_fields = [
        ("role-reported", "slave".to_string()),
        ("master-link-down-time", "0".to_string()),
        ("master-link-status", status.to_string()),
        ("master-host", host),
        ("master-port", port),
        ("slave-priority", "100".to_string()),
        (
            "slave-repl-offset",
            replication_offset(view, member).to_string(),
        ),
        ("replica-announced", "1".to_string()),
    ];
    instance_entry(&member.address.client(), member, "slave", &extra_fields)
}

fn sentinel_entry(member: &MemberView) -> Reply<'static> {
    let extra_fields = [
        ("last-hello-message", "0".to_string()),
        ("voted-leader", "?".to_string()),
        ("voted-leader-epoch", "0".to_string()),
    ];
    instance_entry(
        &format_node_id(member.id),
        member,
        "sentinel",
        &extra_fields,
    )
}

fn ckquorum_reply(view: &ClusterView) -> Reply<'static> {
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
    fn every_member_reports_the_leader_as_master() {
        for view in [leader_view(), follower_view()] {
            assert_eq!(
                render(SentinelQuery::MasterAddress, &view),
                "*2 10.0.0.1 6379 "
            );
            let masters = render(SentinelQuery::Masters, &view);
            let prefix = "*1 *30 name mymaster ip 10.0.0.1 port 6379 runid ";
            assert!(masters.starts_with(prefix), "{masters}");
            assert!(masters.contains(" flags master link"), "{masters}");
            assert!(masters.ends_with("num-slaves 3 num-other-sentinels 3 quorum 2 "));
            assert!(render(SentinelQuery::CheckQuorum, &view).starts_with("+OK "));
        }
        let replicas = render(SentinelQuery::Replicas, &leader_view());
        assert!(replicas.starts_with("*3 *36 name 10.0.0.2:6379 ip 10.0.0.2 port 6379 "));
        assert!(replicas.contains("flags slave,s_down,disconnected"));
        let sentinels = render(SentinelQuery::Sentinels, &follower_view());
        assert!(sentinels.starts_with("*3 *26 name 0000000000000000000000000000000000000001 ip"));
    }

    #[test]
    fn last_known_leader_is_reported_as_down_while_there_is_no_leader() {
        let mut view = leaderless_view();
        assert_eq!(
            render(SentinelQuery::MasterAddress, &view),
            "*2 10.0.0.1 6379 "
        );
        let masters = render(SentinelQuery::Masters, &view);
        assert!(masters.contains("flags master,s_down,o_down"), "{masters}");
        assert!(render(SentinelQuery::CheckQuorum, &view).starts_with("-NOQUORUM "));
        view.last_leader_id = None;
        assert_eq!(render(SentinelQuery::MasterAddress, &view), "*-1 ");
    }
}
