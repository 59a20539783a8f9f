//! Removal detection. A node without a leader may have been removed, or its cluster recovered without it. Or a
//! witness has seen entries that no reachable node has, so none can be elected. The node queries its peers and
//! logs the cause, which nothing else would reveal.
//!
//! | first byte of a call | then | answer |
//! |---|---|---|
//! | 23 am I a member | node id u64, cluster id u64 | 0, 1 if the node is a member; or an error as in `rpc` |

use std::rc::Weak;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::raft::Role;
use crate::rt;

use super::membership::Cluster;
use super::rpc;

pub const BELONGS: u8 = 23;

/// How often a node looks whether it hears a leader.
const LOOK_EVERY: Duration = Duration::from_secs(4);

/// Says once why this node hears no leader, where the others know it. A node that has stopped is not kept by
/// this.
pub async fn watch(cluster: Weak<Cluster>) {
    let mut told = None;
    loop {
        rt::sleep(LOOK_EVERY).await;
        let Some(cluster) = cluster.upgrade() else {
            return;
        };
        let state = cluster.rpc.group.state();
        match state.role {
            Role::Down => return,
            _ if state.has_quorum => told = None,
            _ => {
                let why = match cluster.why_estranged().await {
                    None => cluster.what_nobody_has().await,
                    why => why,
                };
                if let Some(text) = &why
                    && why != told
                {
                    tracing::warn!("{text}");
                }
                told = why.or(told);
            }
        }
    }
}

impl Cluster {
    /// What the first of the others says that knows why this one hears no leader.
    async fn why_estranged(&self) -> Option<String> {
        let mut question = BytesMut::new();
        question.put_u8(BELONGS);
        question.put_u64_le(self.own.id);
        question.put_u64_le(self.cluster_id.known());
        let question = question.freeze();
        for member in self.rpc.group.state().members {
            let address = member.member.address.parse().ok();
            let Some(mut asked) = address.filter(|address| *address != self.address) else {
                continue;
            };
            let mut answer = self.rpc.transport.call(&asked, question.clone()).await;
            if let Some(leader) = answer.as_deref().ok().and_then(rpc::leader_named) {
                answer = self.rpc.transport.call(&leader, question.clone()).await;
                asked = leader;
            }
            let Ok(answer) = answer else {
                continue;
            };
            match (rpc::done(&answer), rpc::text_of(&answer)) {
                (Some([0]), _) => {
                    let own = &self.own.address;
                    return Some(format!(
                        "this node was removed from the cluster, according to {asked}: add it again with RAFT \
                         ADDPEER {own}"
                    ));
                }
                (_, Some(why)) => {
                    return Some(format!(
                        "{asked} {why}: to join it, start this node with an empty directory and --join {asked}"
                    ));
                }
                _ => {}
            }
        }
        None
    }

    /// Whether a witness knows of more than all who are there and have data, in words.
    async fn what_nobody_has(&self) -> Option<String> {
        let group = &self.rpc.group;
        let (mut of_witness, mut of_others) = (None, None);
        for member in group.state().members {
            let member = member.member;
            let end = match member.id == self.own.id {
                true => group.log_end(),
                false => self.log_end_of(&member).await.flatten(),
            };
            match member.is_witness {
                true => of_witness = of_witness.max(end.map(|end| (end, member.address))),
                false => of_others = of_others.max(end),
            }
        }
        let (end, witness) = of_witness.filter(|(end, _)| Some(*end) > of_others)?;
        let known = of_others.map_or(0, |end| end.index);
        Some(format!(
            "no reachable node can be elected: the witness {witness} has seen entries up to {}, but the \
             reachable data nodes only up to {known}. The rest is on an unreachable node; if that is \
             permanently lost, see --cluster-recover",
            end.index
        ))
    }

    /// The answer to [`BELONGS`].
    pub(super) fn belongs(&self, request: &[u8]) -> Bytes {
        let mut numbers = request.get(1..).unwrap_or_default();
        let (Ok(node), Ok(cluster)) = (numbers.try_get_u64_le(), numbers.try_get_u64_le()) else {
            return rpc::text("cannot parse the membership query");
        };
        let (group, own) = (&self.rpc.group, self.cluster_id.known());
        let state = group.state();
        if own != 0 && cluster != 0 && own != cluster {
            return rpc::text("belongs to another cluster now");
        }
        if !group.is_leader() || !state.has_quorum || own != cluster {
            let leader = group.leader().filter(|_| state.has_quorum);
            return rpc::not_leader(leader.as_ref().map(|leader| &leader.address[..]));
        }
        let is_member = state.members.iter().any(|one| one.member.id == node);
        let mut answer = BytesMut::from(&rpc::ok()[..]);
        answer.put_u8(is_member.into());
        answer.freeze()
    }
}
