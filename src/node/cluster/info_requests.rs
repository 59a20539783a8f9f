//! Other nodes' requests for this node's `INFO` fields.
//!
//! The request is the byte 62 (`PeerCall::NodeInfo`). The response is the byte 0, followed by lines as in `INFO`. The
//! event loop answers all waiting requests at its next tick, so the cost does not grow with the number of callers.

use std::cell::RefCell;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use super::rpc;

/// Bounded by the transport's limit on concurrent requests.
#[derive(Default)]
pub struct InfoRequests(RefCell<Vec<oneshot::Sender<Bytes>>>);

impl InfoRequests {
    pub fn enqueue(&self) -> LocalBoxFuture<'static, Bytes> {
        let (sender, response) = oneshot::channel();
        self.0.borrow_mut().push(sender);
        Box::pin(async {
            response
                .await
                .unwrap_or_else(|_| rpc::error("this node is stopping"))
        })
    }

    /// Calls `info` only if a request is waiting.
    pub fn respond(&self, info: impl FnOnce() -> String) {
        let waiting = self.0.take();
        if waiting.is_empty() {
            return;
        }
        let response = Bytes::from([&rpc::ok()[..], info().as_bytes()].concat());
        for sender in waiting {
            // The caller may have disconnected.
            let _ = sender.send(response.clone());
        }
    }
}
