//! Tests the order in which a core accepts deliveries (committed entries), and how many of them one event-loop
//! iteration applies.

use std::sync::Arc;

use crossbeam::channel::unbounded;

use crate::base::config::Config;
use crate::base::layout::Layout;
use crate::base::limits::{CROSS_SHARD_KEY_NS, ITERATION_BUDGET_NS};
use crate::base::slot::{shard_of, slot_of};
use crate::command::{by_name, mutation};
use crate::node::*;
use crate::rt::Doorbell;
use crate::rt::mesh::create_mesh;
use crate::shard::{DeliveredBatch, Delivery, Shard};

use super::engine_tests::NoClients;

/// Creates the engine of the first of two cores.
fn engine() -> Engine {
    let mesh = create_mesh(&[(); 2].map(|()| Doorbell::new().unwrap())).remove(0);
    let (layout, shard) = (Layout::new(2, false), Some(Shard::new(0, 2, 7)));
    Engine::new(
        layout,
        mesh,
        shard,
        None,
        Config::default(),
        unbounded().0,
        SharedState::new(2),
    )
}

fn shard(engine: &mut Engine) -> &mut Shard {
    engine.shard.as_mut().unwrap()
}

fn deliver(engine: &mut Engine, id: u64, index: u64, commands: &[u8]) {
    let delivery = Delivery {
        id,
        index,
        now_ms: 1,
        seed: 1,
        payload: commands.to_vec().into(),
        batches: vec![DeliveredBatch::new(0..commands.len(), None)],
        snapshot_sink: None,
        digest: None,
        snapshot_to_install: None,
    };
    engine
        .outbox
        .mailbox
        .to_self
        .push_back(Message::Deliver(Arc::new(delivery)));
}

/// Each `MSETNX` has keys on both shards, and is executed by the other shard. This shard only scans the arguments for
/// its own key and hands that key over temporarily, which still counts towards the iteration's time budget.
#[test]
fn one_iteration_applies_only_as_many_deliveries_as_fit_its_time_budget() {
    const KEYS: u64 = 1000;
    const ENTRIES: u64 = 40;
    assert_eq!(shard_of(slot_of(b"x"), 2), 1);
    assert_eq!(shard_of(slot_of(b"b"), 2), 0);
    let mut engine = engine();
    for id in 1..=ENTRIES {
        let (local_key, mut command) = (format!("{{b}}{id}"), Vec::new());
        let mut arguments = [&b"x"[..]; 2 * KEYS as usize];
        arguments[2] = local_key.as_bytes();
        let msetnx = by_name(b"msetnx").unwrap().id;
        mutation::write_slices(
            &mut command,
            msetnx,
            mutation::NO_SINGLE_SLOT,
            0,
            &arguments,
        );
        deliver(&mut engine, id, id, &command);
    }
    let per_iteration = ITERATION_BUDGET_NS / (KEYS * CROSS_SHARD_KEY_NS);
    for iteration in 1..=ENTRIES / per_iteration {
        engine.start_iteration();
        if iteration == 3 {
            // Client requests have used up the iteration's time budget.
            engine
                .metrics
                .iteration_budget
                .charge_estimated(ITERATION_BUDGET_NS);
        }
        engine.renew_budget_for_lagging_shard();
        engine.receive(&mut NoClients);
        // The delivery during which the budget ran out is finished only in the next iteration.
        assert_eq!(
            shard(&mut engine).applied_index(),
            iteration * per_iteration - 1
        );
        assert!(engine.has_work());
    }
}

#[test]
#[should_panic(expected = "delivery 2 received after 3")]
fn out_of_order_delivery_panics() {
    let mut engine = engine();
    deliver(&mut engine, 3, 1, &[]);
    deliver(&mut engine, 2, 2, &[]);
    engine.receive(&mut NoClients);
}

#[test]
#[should_panic(expected = "log index 4 delivered after 5")]
fn shard_panics_on_decreasing_log_index() {
    let mut engine = engine();
    for (id, index) in [(1, 5), (2, 5), (3, 4)] {
        deliver(&mut engine, id, index, &[]);
    }
    engine.receive(&mut NoClients);
}

#[test]
#[should_panic(expected = "log index 8 delivered after 9")]
fn shard_panics_on_a_log_index_older_than_its_loaded_checkpoint() {
    let mut engine = engine();
    shard(&mut engine).mark_loaded(9);
    deliver(&mut engine, 1, 8, &[]);
    engine.receive(&mut NoClients);
}

#[test]
#[should_panic(expected = "applied index moves back from 9 to 8")]
fn shard_panics_on_loading_an_older_checkpoint() {
    let mut engine = engine();
    deliver(&mut engine, 1, 9, &[]);
    engine.receive(&mut NoClients);
    shard(&mut engine).mark_loaded(8);
}
