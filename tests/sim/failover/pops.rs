//! Faults after which popped elements reach no client, and must go back.

use futures::future::join;
use quorate::rt::sim::storage::{Device, Health};
use quorate::rt::sim::{Bug, net};

use super::{Scenario, Stage, expect, expect_bug_detected, lose_responses};
use crate::cluster::Machine;
use crate::nemesis::{cut_link, heal_link, sleep_random_ms, spawn_on_node, update_link};
use crate::reply::Reply;

pub async fn commit_late(stage: &Stage) -> Result<(), String> {
    let Stage {
        leader, followers, ..
    } = stage;
    stage.ask(leader, "RPUSH q a b c").await?;
    let set_logs = |health| {
        followers
            .iter()
            .for_each(|one| Device::Log.set_health(one.number, health))
    };
    set_logs(Health::Stalled);
    let (first, last) = join(stage.ask(leader, "LPOP q"), stage.ask(leader, "BRPOP q 1")).await;
    if first.is_ok() || last.is_ok() {
        return Err(format!("pops without a quorum gave {first:?} and {last:?}"));
    }
    set_logs(Health::Healthy);
    sleep_random_ms(2000, 2500).await;
    expect_whole_queue(stage).await
}

pub async fn kill_consumer_node(stage: &Stage) -> Result<(), String> {
    let Stage {
        cluster,
        leader,
        followers,
        ..
    } = stage;
    stage.ask(leader, "CONFIG SET pop-redelivery yes").await?;
    stage.ask(&followers[0], "RPUSH q delivered a b c").await?;
    stage.ask(&followers[0], "LPOP q").await?;
    sleep_random_ms(200, 250).await;
    let session = followers[0].connect().ok_or("the node is down")?;
    let _unanswered = session.send(&["LPOP q 2".to_string(), "BRPOP q 0".to_string()]);
    lose_responses(&[leader], &[&followers[0]], async {
        cluster.kill(&followers[0])
    })
    .await;
    for machine in [leader, &followers[1]] {
        spawn_on_node(machine, |node| async move { drop(node.checkpoint().await) });
    }
    sleep_random_ms(200, 250).await;
    for machine in [leader, &followers[1]] {
        cluster.kill(machine);
        cluster.start(machine);
    }
    sleep_random_ms(9000, 9500).await;
    expect_whole_queue(stage).await
}

pub async fn hide_in_checkpoint(stage: &Stage) -> Result<(), String> {
    let (leader, consumer) = (&stage.leader, &stage.followers[0]);
    let others = [leader, &stage.followers[1]];
    stage.ask(consumer, "RPUSH q a b").await?;
    // The second pop is the retry of a blocked client, whom the last push wakes.
    let blocked = stage.ask(consumer, "BLPOP late 12");
    let cut_off = async {
        sleep_random_ms(100, 150).await;
        set_delay_us(consumer, leader, 20_000);
        stage.ask(leader, "RPUSH late x").await?;
        sleep_random_ms(10, 15).await;
        others
            .iter()
            .for_each(|one| cut_link(one.number, consumer.number));
        let pop = stage.ask(consumer, "RPOP q 2").await;
        for machine in others {
            net::reset_connections_between(machine.number, consumer.number);
            spawn_on_node(machine, |node| async move { drop(node.checkpoint().await) });
        }
        sleep_random_ms(1000, 1200).await;
        others
            .iter()
            .for_each(|one| heal_link(one.number, consumer.number));
        Ok::<_, String>(pop)
    };
    let (blocked, pop) = join(blocked, cut_off).await;
    let element = blocked
        .as_ref()
        .ok()
        .and_then(|reply| reply.elements().get(1));
    if pop?.is_ok() || element.map(Reply::text) != Some("x") {
        return Err(format!(
            "the queue holds nothing for a blocked client: {blocked:?}"
        ));
    }
    stage.ask(leader, "RPUSH q c").await?;
    sleep_random_ms(500, 600).await;
    expect_whole_queue(stage).await
}

pub async fn lose_replies_of_other_group(stage: &Stage) -> Result<(), String> {
    let (consumer, group) = (&stage.outsiders[0], stage.leader.group_id.get());
    // With two groups, the one of `b` starts at slot 0.
    let key = if group == 0 { "b" } else { "a" };
    stage.ask(consumer, &format!("RPUSH {key} a b c")).await?;
    let members = Vec::from_iter(stage.followers.iter().chain([&stage.leader]));
    // Any other node of the consumer's group would relay the response.
    let links = || {
        members
            .iter()
            .flat_map(|from| stage.outsiders.iter().map(|to| (from.number, to.number)))
    };
    links().for_each(|(from, to)| cut_link(from, to));
    let pop = stage.ask(consumer, &format!("LPOP {key} 2")).await;
    links().for_each(|(from, to)| heal_link(from, to));
    if pop.is_ok() {
        return Err(format!("a pop without a response gave {pop:?}"));
    }
    sleep_random_ms(5000, 5500).await;
    expect_whole_list(stage, key).await
}

pub async fn delay_beyond_return(stage: &Stage) -> Result<(), String> {
    let (leader, consumer) = (&stage.leader, &stage.followers[0]);
    stage.ask(consumer, "RPUSH q a b c").await?;
    set_delay_us(consumer, leader, 9_000_000);
    let outage = async {
        sleep_random_ms(5, 10).await;
        net::set_net_link(consumer.number, leader.number, net::NetLink::default());
        net::set_out_of_descriptors(consumer.number, true);
        // Otherwise the leader would close the connection when it answers a poll, before the pop arrives.
        net::reset_connections_unnoticed(consumer.number, leader.number);
    };
    let (pop, ()) = join(stage.ask(consumer, "LPOP q"), outage).await;
    net::set_out_of_descriptors(consumer.number, false);
    if pop.is_ok() {
        return Err(format!("a delayed pop gave {pop:?}"));
    }
    sleep_random_ms(6000, 6500).await;
    expect_whole_queue(stage).await
}

fn set_delay_us(from: &Machine, to: &Machine, delay_us: u64) {
    update_link(from.number, to.number, |link| {
        (link.delay_us_min, link.delay_us_max) = (delay_us, delay_us)
    });
}

async fn expect_whole_queue(stage: &Stage) -> Result<(), String> {
    expect_whole_list(stage, "q").await
}

async fn expect_whole_list(stage: &Stage, key: &str) -> Result<(), String> {
    let reply = stage
        .ask(&stage.leader, &format!("LRANGE {key} 0 -1"))
        .await?;
    match String::from_iter(reply.elements().iter().map(Reply::text)) {
        elements if elements == "abc" => Ok(()),
        elements => Err(format!("the queue holds '{elements}'")),
    }
}

#[test]
fn elements_that_reach_no_client_go_back() {
    for (scenario, groups, bug) in [
        (Scenario::LatePops, 1, Bug::KeepAbandonedPops),
        (Scenario::UnansweredPops, 2, Bug::KeepAbandonedPops),
        (Scenario::CheckpointHidesPops, 1, Bug::KeepAbandonedPops),
        (Scenario::PopsAfterReturn, 1, Bug::RunCancelledPops),
        (
            Scenario::ConsumerNodeKilled,
            1,
            Bug::CheckpointOmitsUnconfirmedPops,
        ),
    ] {
        expect(scenario, groups, |seen| seen.errors == 0);
        expect_bug_detected(bug, scenario, groups, "the queue holds");
    }
}
