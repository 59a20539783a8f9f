//! The preconditions of a cutover, which switches writes from a Redis master (the *source*) to the quorate cluster that
//! replicates it (the *target*). They are checked against the `INFO` of both servers.

use std::time::Duration;

use crate::net::resp_client::Info;

/// The encoded length of the `PING` that a master sends to its replicas, at most once a second, even while its writes
/// are paused.
const PING_BYTES: u64 = 14;

/// Why a cutover is refused.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The problem may go away when the target reconnects.
    Transient(String),
    Permanent(String),
}

impl Refusal {
    pub fn into_message(self) -> String {
        match self {
            Refusal::Transient(text) | Refusal::Permanent(text) => text,
        }
    }
}

/// Checks that the source is a master, and that the target has finished its full sync and has the source's current
/// replication id.
///
/// # Errors
/// The first condition that does not hold.
pub fn check_replication_source(source: &Info, target: &Info) -> Result<(), Refusal> {
    let permanent = |text: String| Err(Refusal::Permanent(text));
    let master = target.text("quorate_source");
    match target.text("quorate_source_phase") {
        "following" => {}
        "" | "left" => {
            return permanent("the target is not a replica: run REPLICAOF there".into());
        }
        phase => {
            return permanent(format!(
                "the target has not finished its full sync from {master}: its phase is '{phase}'"
            ));
        }
    }
    // Not by `role`, which `reported-role` can change.
    let (host, port) = (source.text("master_host"), source.text("master_port"));
    if !port.is_empty() {
        return permanent(format!(
            "the source is a replica, and pausing it stops no writes: name its master, {host}:{port}"
        ));
    }
    if !["", "no-failover"].contains(&source.text("master_failover_state")) {
        return permanent("the source is in a failover".into());
    }
    let (target_id, source_id) = (
        target.text("quorate_source_replid"),
        source.text("master_replid"),
    );
    if target_id.is_empty() {
        return permanent("the target does not report a replication id: upgrade it".into());
    }
    // The target has the source's previous replication id. The two replication streams have a common prefix, but after
    // it the same offset may mean different data in each.
    if target_id != source_id && target_id == source.text("master_replid2") {
        return Err(Refusal::Transient(format!(
            "the source was promoted or restarted, and the target, a replica of {master}, still has its \
             previous replication id"
        )));
    }
    if target_id != source_id {
        return permanent(format!(
            "the target replicates from another server, or the source has restarted: the target has replication id \
             {target_id} from {master}, the source has {source_id}"
        ));
    }
    Ok(())
}

/// Checks that the replication link is up. `leader` is the `INFO` of the target's leader, the only node of the target
/// that knows the state of the link.
///
/// # Errors
/// If the link is down at either end.
pub fn check_replication_link(source: &Info, leader: Option<&Info>) -> Result<(), Refusal> {
    let reason = match leader {
        Some(leader) if leader.text("quorate_source_link") != "up" => {
            match (
                leader.text("quorate_source_link"),
                leader.text("quorate_source_trouble"),
            ) {
                ("", _) => "the target has no leader with a quorum",
                (_, "") => "the target is not connected",
                (_, error) => error,
            }
        }
        _ if source.text("connected_slaves") == "0" => "the source has no replica",
        _ => return Ok(()),
    };
    Err(Refusal::Transient(format!(
        "the replication link is down: {reason}"
    )))
}

/// Describes the replicated writes that the target could not apply, with one line per reason.
pub fn describe_dropped_writes(target: &Info) -> Vec<String> {
    if target.number("quorate_source_left_out").is_err() {
        return vec!["an unknown number of writes: the target counts them from its first full sync at cluster \
                     version 2 on, which starts once every node is upgraded"
            .into()];
    }
    let lines = (0..).map_while(|index| {
        let field = target.text(&format!("quorate_source_left_out_{index}"));
        let (count, reason) = field.strip_prefix("count=")?.split_once(",reason=")?;
        Some(format!("{count} x {reason}"))
    });
    lines.collect()
}

/// Returns a message if the target's memory usage exceeds its `maxmemory`. That can happen because a cluster neither
/// evicts nor rejects writes while it replicates a source.
pub fn describe_maxmemory_excess(memory: &Info) -> Option<String> {
    let limits = ["maxmemory", "maxmemory_smallest"].map(|name| memory.number(name).unwrap_or(0));
    let limit = limits.into_iter().filter(|limit| *limit > 0).min()?;
    let used = memory
        .number("used_memory")
        .ok()
        .filter(|used| *used > limit)?;
    Some(format!(
        "what the target will evict or refuse after the switch: it uses {used} bytes, and maxmemory is {limit}"
    ))
}

/// Whether pings alone can explain the source's replication offset growing from `before` to `after` within `elapsed`.
pub fn sent_only_pings(before: u64, after: u64, elapsed: Duration) -> bool {
    after.checked_sub(before).is_some_and(|bytes| {
        bytes.is_multiple_of(PING_BYTES) && bytes / PING_BYTES <= elapsed.as_secs() + 1
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_that_follows_is_refused_whatever_role_it_reports() {
        let target = Info("quorate_source_phase:following\nquorate_source_replid:a\n".into());
        let check = |fields: &str| {
            check_replication_source(&Info(format!("{fields}master_replid:a\n")), &target)
        };
        assert_eq!(check("role:master\n"), Ok(()));
        for role in ["master", "slave"] {
            let refusal =
                check(&format!("role:{role}\nmaster_host:h\nmaster_port:1\n")).unwrap_err();
            assert!(refusal.into_message().ends_with("name its master, h:1"));
        }
    }

    #[test]
    fn sent_only_pings_allows_at_most_one_ping_per_second() {
        let idle = |after, ms| sent_only_pings(100, after, Duration::from_millis(ms));
        assert!(idle(100, 0) && idle(114, 0) && idle(128, 1000));
        // A short SET has the length of two pings.
        assert!(!idle(128, 900) && !idle(127, 9000) && !idle(86, 9000));
    }
}
