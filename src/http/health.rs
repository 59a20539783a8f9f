//! Whether the node lives, and whether it serves: for load balancers, Kubernetes and systemd. They answer
//! anybody, with nothing but that.

use std::time::Duration;

use hyper::StatusCode;

use crate::config::Consistency;
use crate::http::limits::HTTP_PROBE_MS;
use crate::raft::Role;

use super::answer::{Answer, Outcome, with_type};
use super::query::Query;
use super::site::Site;

fn said(status: StatusCode, text: &str) -> Answer {
    let mut answer = with_type(
        "text/plain; charset=utf-8",
        format!("{text}\n").into_bytes(),
    );
    *answer.status_mut() = status;
    answer
}

/// `/healthz`: whether a restart would do no good. A node that waits for its cluster is well.
pub fn alive(site: &Site) -> Answer {
    match site.node.cluster().failure {
        None => said(StatusCode::OK, "ok"),
        Some(why) => said(StatusCode::SERVICE_UNAVAILABLE, &format!("failed: {why}")),
    }
}

/// `/readyz`: whether clients may be sent here. With `?leader`, only where it leads; with `?linearizable`, a read
/// that needs a majority is made.
pub async fn ready(site: &Site, mut query: Query) -> Outcome {
    let (leader, linearizable) = (query.flag("leader")?, query.flag("linearizable")?);
    query.finish()?;
    Ok(match obstacle(site, leader, linearizable).await {
        None => said(StatusCode::OK, "ok"),
        Some(why) => said(StatusCode::SERVICE_UNAVAILABLE, &why),
    })
}

async fn obstacle(site: &Site, leader: bool, linearizable: bool) -> Option<String> {
    let cluster = site.node.cluster();
    if let Some(why) = cluster.failure {
        return Some(format!("failed: {why}"));
    }
    // Until a node has caught up once, a stale read may succeed in a state from before its restart.
    let must_catch_up = cluster.has_quorum && !site.has_caught_up.get();
    let level = match linearizable || must_catch_up {
        true => Consistency::Linearizable,
        false => Consistency::Stale,
    };
    let read = site.node.probe(level);
    match tokio::time::timeout(Duration::from_millis(HTTP_PROBE_MS), read).await {
        Err(_) if cluster.role == Role::Down => return Some("starting".into()),
        Err(_) => return Some("the probe read timed out".into()),
        Ok(Err(error)) => return Some(error.to_string()),
        Ok(Ok(())) => {}
    }
    if !cluster.has_quorum {
        return Some("no leader with a quorum".into());
    }
    if site.node.is_loading() {
        return Some("LOADING this node is catching up with its cluster".into());
    }
    site.has_caught_up.set(true);
    (leader && !site.node.is_leader()).then(|| format!("not the leader: a {}", cluster.role))
}
