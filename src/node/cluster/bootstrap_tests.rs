//! Tests concurrent bootstrap under random interleavings, with model nodes that use the real decision logic of
//! `bootstrap.rs`. In one *round*, a node queries every peer and then acts on the responses.

use super::*;

/// A node's persistent state and its current round.
#[derive(Clone, Default)]
struct ModelNode {
    promised_to: u64,
    confirmation_count: u64,
    /// The id of the node that bootstrapped this node's cluster, or 0.
    cluster_founder_id: u64,
    attempts: u32,
    /// The current round: `promised_to` and `confirmation_count` at its start, the peers still to query, and the
    /// responses so far.
    round: Option<(u64, u64, Vec<usize>, Vec<PromiseResponse>)>,
}

struct Simulation {
    nodes: Vec<ModelNode>,
    expected: usize,
    rng_state: u64,
    /// The percentage of simulation steps that lose a message or restart the node.
    fault_percent: u64,
    /// The ids of the nodes that have bootstrapped a cluster.
    founder_ids: Vec<u64>,
}

const fn node_id(index: usize) -> u64 {
    index as u64 + 1
}

impl Simulation {
    fn random_below(&mut self, bound: u64) -> u64 {
        self.rng_state = self
            .rng_state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.rng_state >> 33) % bound
    }

    /// Advances one random node: it starts a round, queries one peer, or acts on its round's responses.
    fn step(&mut self) {
        let count = self.nodes.len();
        let index = self.random_below(count as u64) as usize;
        let is_lost = self.random_below(100) < self.fault_percent;
        if self.nodes[index].cluster_founder_id != 0 {
            return;
        }
        let Some((promised, confirmations, mut remaining, mut responses)) =
            self.nodes[index].round.take()
        else {
            let node = &self.nodes[index];
            let mut others: Vec<usize> = (0..count).filter(|other| *other != index).collect();
            let (promised, confirmations) = (node.promised_to, node.confirmation_count);
            let rotation = self.random_below(count as u64) as usize;
            others.rotate_left(rotation % (count - 1).max(1));
            self.nodes[index].round = Some((promised, confirmations, others, Vec::new()));
            return;
        };
        if let Some(other) = remaining.pop() {
            let candidate = if promised == node_id(index) {
                promised
            } else {
                0
            };
            if !is_lost {
                let response = self.respond(other, candidate);
                // The response may be lost too.
                if self.random_below(100) >= self.fault_percent {
                    responses.push(response);
                }
            }
            self.nodes[index].round = Some((promised, confirmations, remaining, responses));
            return;
        }
        self.nodes[index].attempts += 1;
        if is_lost {
            // The node restarts from its persistent state.
            return;
        }
        let action = next_action(
            node_id(index),
            promised,
            &responses,
            self.expected,
            self.nodes[index].attempts,
        );
        self.apply_action(index, promised, confirmations, action);
    }

    fn respond(&mut self, index: usize, candidate: u64) -> PromiseResponse {
        let node = &mut self.nodes[index];
        if candidate != 0 && node.cluster_founder_id == 0 && node.promised_to == 0 {
            node.promised_to = candidate;
        }
        if candidate != 0 && node.promised_to == candidate {
            node.confirmation_count += 1;
        }
        PromiseResponse {
            node: Member::new(node_id(index), ""),
            is_member: node.cluster_founder_id != 0,
            promised_to: node.promised_to,
        }
    }

    fn apply_action(
        &mut self,
        index: usize,
        promised: u64,
        confirmations: u64,
        action: BootstrapAction,
    ) {
        let may_change = self.nodes[index].promised_to == promised
            && self.nodes[index].confirmation_count == confirmations;
        match action {
            BootstrapAction::BecomeCandidate if may_change => {
                self.nodes[index].promised_to = node_id(index)
            }
            BootstrapAction::WithdrawPromise if may_change => self.nodes[index].promised_to = 0,
            BootstrapAction::Wait
            | BootstrapAction::BecomeCandidate
            | BootstrapAction::WithdrawPromise => {}
            BootstrapAction::Bootstrap(others) => {
                self.founder_ids.push(node_id(index));
                self.nodes[index].cluster_founder_id = node_id(index);
                for other in others {
                    let other = &mut self.nodes[other.node.id as usize - 1];
                    assert_eq!(
                        other.cluster_founder_id, 0,
                        "node {} is in two clusters",
                        other.promised_to
                    );
                    other.cluster_founder_id = node_id(index);
                }
            }
            BootstrapAction::Join(_) if promised == 0 && !may_change => {}
            BootstrapAction::Join(members) => {
                if promised == 0 {
                    self.nodes[index].promised_to = JOINING_SENTINEL;
                }
                let cluster = self.nodes[members[0].node.id as usize - 1].cluster_founder_id;
                self.nodes[index].cluster_founder_id = cluster;
            }
        }
    }
}

/// With fewer than `2 * expected` nodes, exactly one cluster forms despite faults. With any number of nodes, none joins
/// two clusters.
#[test]
fn no_node_joins_two_clusters() {
    for seed in 0..3000u64 {
        let mut simulation = Simulation {
            nodes: Vec::new(),
            expected: 0,
            rng_state: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
            fault_percent: [0, 5, 30][seed as usize % 3],
            founder_ids: Vec::new(),
        };
        simulation.expected = 1 + simulation.random_below(4) as usize;
        let count =
            simulation.expected + simulation.random_below(simulation.expected as u64 + 2) as usize;
        simulation.nodes = vec![ModelNode::default(); count];
        for _ in 0..100_000 {
            simulation.step();
            if simulation
                .nodes
                .iter()
                .all(|node| node.cluster_founder_id != 0)
            {
                break;
            }
        }
        let must_be_unique = count < 2 * simulation.expected;
        assert!(
            !must_be_unique || simulation.founder_ids.len() == 1,
            "seed {seed}: {:?}",
            simulation.founder_ids
        );
        let all_joined = simulation
            .nodes
            .iter()
            .all(|node| node.cluster_founder_id != 0);
        assert!(
            all_joined,
            "seed {seed}: {count} nodes, {} expected: a node never joined",
            simulation.expected
        );
    }
}

#[test]
fn truncated_promise_response_is_rejected() {
    let node = Member::new(7, "a:1@2");
    let mut response = rpc::ok().to_vec();
    response.push(1);
    response.extend(9u64.to_le_bytes());
    let header_len = response.len() + encode_join_request(&node, true, Default::default()).len()
        - node.address.len();
    response.extend(&encode_join_request(&node, true, Default::default())[..]);
    let other = PromiseResponse::decode(&response).unwrap();
    assert_eq!((other.is_member, other.promised_to), (true, 9));
    assert_eq!(other.node, node);
    for len in 0..=header_len {
        assert!(PromiseResponse::decode(&response[..len]).is_none(), "{len}");
    }
}
