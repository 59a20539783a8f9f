//! The state of a subscribe command that waits for its node to catch up (`node/request/subscribe.rs`).

/// One attempt to catch up. It serves all subscribe commands that were waiting in the connection when it began.
pub struct SubscribeStart {
    /// See [`Backlog::batch_number`](super::Backlog::batch_number).
    pub batch_number: u64,
    /// On the monotonic clock.
    pub started_ms: u64,
    /// How often the node had changed its Raft group by then.
    pub group_changes: u64,
    /// The scatter-gather request in flight; `None` once the commands may run.
    pub query_id: Option<u64>,
    /// The read index. At the end it is kept only if the node may not have reached it.
    pub read_index: Option<u64>,
}
