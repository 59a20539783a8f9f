//! Surveys the cluster from a node, over the peer port. Runs on the Raft core.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{FutureExt, LocalBoxFuture, Shared, WeakShared, join_all};

use crate::base::limits::{SURVEY_ROUNDS, SURVEY_TIMEOUT_MS};
use crate::node::cluster::rpc::{Rpc, parse_ok};
use crate::node::cluster::topology::{GroupView, Topology};
use crate::node::cluster::view::ClusterView;
use crate::raft::{CallError, PeerCall};
use crate::rt::net;

use super::survey::{NodeInfo, ProbeError, Survey, client_address};

type SurveyFuture = LocalBoxFuture<'static, Arc<Survey>>;

/// Runs one survey at a time, however many clients ask for one.
#[derive(Default)]
pub struct SurveyCollector {
    running: RefCell<Option<WeakShared<SurveyFuture>>>,
}

impl SurveyCollector {
    /// Joins the running survey, or starts one from the state that `local` returns. `rpc` is `None` on a node without a
    /// peer port.
    pub fn survey(
        &self,
        rpc: Option<Rc<Rpc>>,
        local: impl FnOnce() -> (NodeInfo, ClusterView, Topology),
    ) -> Shared<SurveyFuture> {
        let mut running = self.running.borrow_mut();
        let joined = running
            .as_ref()
            .and_then(WeakShared::upgrade)
            .filter(|survey| survey.peek().is_none());
        joined.unwrap_or_else(|| {
            let (seed, view, topology) = local();
            let started = collect(rpc, seed, view, topology)
                .map(Arc::new)
                .boxed_local()
                .shared();
            *running = started.downgrade();
            started
        })
    }
}

async fn collect(
    rpc: Option<Rc<Rpc>>,
    mut seed: NodeInfo,
    mut view: ClusterView,
    topology: Topology,
) -> Survey {
    let addresses = |group: &GroupView| {
        group
            .members
            .iter()
            .map(|member| member.address.to_string())
            .collect()
    };
    let group_members = topology
        .others
        .iter()
        .map(|group| (group.id(), addresses(group)))
        .collect();
    let Some(rpc) = rpc else {
        return Survey::new(seed, group_members);
    };
    // These stand in for the report of a leader that runs an earlier release.
    rpc.fetch_member_reachability(&mut view).await;
    let members = view
        .members
        .iter()
        .chain(topology.others.iter().flat_map(|group| &group.members));
    let unreachable_ids = Vec::from_iter(
        members
            .filter(|member| !member.reachable)
            .map(|member| member.id.to_string()),
    );
    seed.unreachable_ids = Some(unreachable_ids.clone());
    let mut survey = Survey::new(seed, group_members);
    for _ in 0..SURVEY_ROUNDS {
        let addresses = survey.missing_addresses();
        let results = join_all(addresses.iter().map(|address| probe(&rpc, address))).await;
        for (address, mut result) in addresses.iter().zip(results) {
            if let Ok(node) = &mut result {
                node.unreachable_ids = Some(unreachable_ids.clone());
            }
            if matches!(result, Err(ProbeError::Unreachable(_))) {
                survey.cut_off.insert(client_address(address).into());
            }
            survey.record(address, result);
        }
    }
    survey
}

async fn probe(rpc: &Rpc, address: &str) -> Result<NodeInfo, ProbeError> {
    let (name, timeout) = (
        client_address(address),
        Duration::from_millis(SURVEY_TIMEOUT_MS),
    );
    let request = Bytes::from_static(&[PeerCall::NodeInfo as u8]);
    let call = rpc
        .transport
        .call(&address.parse().map_err(ProbeError::Unreachable)?, request);
    match net::with_timeout(timeout, call).await {
        Some(Ok(response)) => match parse_ok(&response) {
            Some(text) => Ok(NodeInfo::parse(&String::from_utf8_lossy(text))),
            None => Err(ProbeError::Refused(format!(
                "{name}: it runs an earlier release, or is stopping"
            ))),
        },
        Some(Err(CallError::Refused(reason))) => {
            Err(ProbeError::Refused(format!("{name}: {reason}")))
        }
        Some(Err(CallError::NotSent(reason) | CallError::NoResponse(reason))) => {
            Err(ProbeError::Unreachable(format!("{name} at {reason}")))
        }
        None => Err(ProbeError::Unreachable(format!(
            "{name}: no answer within {timeout:?}"
        ))),
    }
}
