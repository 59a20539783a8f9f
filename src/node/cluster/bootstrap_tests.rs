//! Concurrent bootstrap in any interleaving: a model of `bootstrap.rs` that uses its real decision logic.

use super::*;

/// A node's persistent state and its current round.
#[derive(Clone, Default)]
struct Node {
    promised_to: u64,
    grant_count: u64,
    /// The id of the node that bootstrapped this node's cluster, or 0.
    member_of: u64,
    attempts: u32,
    /// The current round: the promise and grant count at its start, the peers still to query, and the responses.
    round: Option<(u64, u64, Vec<usize>, Vec<PromiseResponse>)>,
}

struct World {
    nodes: Vec<Node>,
    expected: usize,
    rng_state: u64,
    /// Percentage of steps that fail, by a lost request or a restart.
    fault_percent: u64,
    bootstrapper_ids: Vec<u64>,
}

const fn node_id(index: usize) -> u64 {
    index as u64 + 1
}

impl World {
    fn random_below(&mut self, bound: u64) -> u64 {
        self.rng_state = self
            .rng_state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.rng_state >> 33) % bound
    }

    fn step(&mut self) {
        let count = self.nodes.len();
        let index = self.random_below(count as u64) as usize;
        let is_lost = self.random_below(100) < self.fault_percent;
        if self.nodes[index].member_of != 0 {
            return;
        }
        let Some((promised, grants, mut remaining, mut responses)) = self.nodes[index].round.take()
        else {
            let node = &self.nodes[index];
            let mut others: Vec<usize> = (0..count).filter(|other| *other != index).collect();
            let (promised, grants) = (node.promised_to, node.grant_count);
            let rotation = self.random_below(count as u64) as usize;
            others.rotate_left(rotation % (count - 1).max(1));
            self.nodes[index].round = Some((promised, grants, others, Vec::new()));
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
            self.nodes[index].round = Some((promised, grants, remaining, responses));
            return;
        }
        self.nodes[index].attempts += 1;
        if is_lost {
            // The node restarts from its persistent state.
            return;
        }
        let step = next_step(
            node_id(index),
            promised,
            &responses,
            self.expected,
            self.nodes[index].attempts,
        );
        self.apply_step(index, promised, grants, step);
    }

    fn respond(&mut self, index: usize, candidate: u64) -> PromiseResponse {
        let node = &mut self.nodes[index];
        if candidate != 0 && node.member_of == 0 && node.promised_to == 0 {
            node.promised_to = candidate;
        }
        if candidate != 0 && node.promised_to == candidate {
            node.grant_count += 1;
        }
        PromiseResponse {
            node: Member::new(node_id(index), ""),
            is_member: node.member_of != 0,
            promised_to: node.promised_to,
        }
    }

    fn apply_step(&mut self, index: usize, promised: u64, grants: u64, step: BootstrapStep) {
        let may_change =
            self.nodes[index].promised_to == promised && self.nodes[index].grant_count == grants;
        match step {
            BootstrapStep::BecomeCandidate if may_change => {
                self.nodes[index].promised_to = node_id(index)
            }
            BootstrapStep::Release if may_change => self.nodes[index].promised_to = 0,
            BootstrapStep::Wait | BootstrapStep::BecomeCandidate | BootstrapStep::Release => {}
            BootstrapStep::Bootstrap(others) => {
                self.bootstrapper_ids.push(node_id(index));
                self.nodes[index].member_of = node_id(index);
                for other in others {
                    let other = &mut self.nodes[other.node.id as usize - 1];
                    assert_eq!(
                        other.member_of, 0,
                        "node {} is in two clusters",
                        other.promised_to
                    );
                    other.member_of = node_id(index);
                }
            }
            BootstrapStep::Join(_) if promised == 0 && !may_change => {}
            BootstrapStep::Join(members) => {
                if promised == 0 {
                    self.nodes[index].promised_to = JOINING;
                }
                let cluster = self.nodes[members[0].node.id as usize - 1].member_of;
                self.nodes[index].member_of = cluster;
            }
        }
    }
}

/// With fewer than `2 * expected` nodes, exactly one cluster forms despite faults. With any number of nodes, none joins
/// two clusters.
#[test]
fn no_node_joins_two_clusters() {
    for seed in 0..3000u64 {
        let mut world = World {
            nodes: Vec::new(),
            expected: 0,
            rng_state: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
            fault_percent: [0, 5, 30][seed as usize % 3],
            bootstrapper_ids: Vec::new(),
        };
        world.expected = 1 + world.random_below(4) as usize;
        let count = world.expected + world.random_below(world.expected as u64 + 2) as usize;
        world.nodes = vec![Node::default(); count];
        for _ in 0..100_000 {
            world.step();
            if world.nodes.iter().all(|node| node.member_of != 0) {
                break;
            }
        }
        let must_be_unique = count < 2 * world.expected;
        assert!(
            !must_be_unique || world.bootstrapper_ids.len() == 1,
            "seed {seed}: {:?}",
            world.bootstrapper_ids
        );
        let all_joined = world.nodes.iter().all(|node| node.member_of != 0);
        assert!(
            all_joined,
            "seed {seed}: {count} nodes, {} expected: a node never joined",
            world.expected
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
