//! Liveness and readiness probes for load balancers, Kubernetes and systemd. They need no authentication, and reveal
//! only the node's health.

use std::time::Duration;

use hyper::StatusCode;

use crate::api::http::limits::HTTP_PROBE_TIMEOUT_MS;
use crate::base::config::Consistency;
use crate::base::error::{DIVERGED_MESSAGE, ErrorCode};
use crate::raft::Role;

use super::query::Query;
use super::response::{HttpResponse, HttpResult, ok_response};
use super::state::HttpState;

fn text_response(status: StatusCode, text: &str) -> HttpResponse {
    let mut response = ok_response(
        "text/plain; charset=utf-8",
        format!("{text}\n").into_bytes(),
    );
    *response.status_mut() = status;
    response
}

/// `/healthz`: fails only if the node needs a restart. A node that is waiting for its cluster is healthy.
pub fn liveness(state: &HttpState) -> HttpResponse {
    match state.node.cluster().failure {
        None => text_response(StatusCode::OK, "ok"),
        Some(reason) => text_response(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("failed: {reason}"),
        ),
    }
}

/// `/readyz`: whether the node can serve clients. The query parameter `?leader` also requires the node to be the
/// leader, and `?linearizable` performs a read that needs a quorum.
pub async fn readiness(state: &HttpState, mut query: Query) -> HttpResult {
    let (leader, linearizable) = (query.take_flag("leader")?, query.take_flag("linearizable")?);
    query.reject_unknown_parameters()?;
    Ok(match not_ready_reason(state, leader, linearizable).await {
        None => text_response(StatusCode::OK, "ok"),
        Some(reason) => text_response(StatusCode::SERVICE_UNAVAILABLE, &reason),
    })
}

async fn not_ready_reason(state: &HttpState, leader: bool, linearizable: bool) -> Option<String> {
    let cluster = state.node.cluster();
    if let Some(reason) = cluster.failure {
        return Some(format!("failed: {reason}"));
    }
    if state.node.is_stopping() {
        return Some("shutting down".into());
    }
    if state.node.is_quarantined() {
        return Some(DIVERGED_MESSAGE.into());
    }
    // After a restart, a stale read can succeed on outdated data. So probe with a linearizable read until one such
    // probe has succeeded.
    let must_catch_up = cluster.has_quorum && !state.has_caught_up.get();
    let level = match linearizable || must_catch_up {
        true => Consistency::Linearizable,
        false => Consistency::Stale,
    };
    let read = state.node.probe_readiness(level);
    match tokio::time::timeout(Duration::from_millis(HTTP_PROBE_TIMEOUT_MS), read).await {
        Err(_) if cluster.role == Role::Down => return Some("starting".into()),
        Err(_) => return Some("the probe read timed out".into()),
        Ok(Err(error)) => return Some(error.to_string()),
        Ok(Ok(())) => {}
    }
    if !cluster.has_quorum {
        return Some("no leader with a quorum".into());
    }
    if state.node.is_loading() {
        return Some(
            ErrorCode::Loading
                .with("this node is catching up with its cluster")
                .to_string(),
        );
    }
    if state.node.is_stalled_follower() {
        return Some("requests through this node make no progress".into());
    }
    state.has_caught_up.set(true);
    (leader && !state.node.is_leader()).then(|| format!("not the leader: a {}", cluster.role))
}
