//! Reads the catalog of a node of release `826ef0a`, which lacks the calls about users and initial settings.

use bytes::Bytes;

use crate::base::address::NodeAddress;
use crate::catalog::{CatalogChange, Table};
use crate::raft::response::unsupported;
use crate::raft::{PeerCall, Transport};

use super::rpc;

pub struct EarlierNode {
    /// Whether it is the only member of its group.
    pub is_alone: bool,
    shared_rows: CatalogChange,
}

/// The result is `None` for a release before `826ef0a`, which cannot say whether its catalog is current.
///
/// # Errors
/// The node does not answer, or is still replaying its log.
pub async fn query(
    transport: &Transport,
    address: &NodeAddress,
    cluster_id: u64,
) -> Result<Option<EarlierNode>, String> {
    let call = async |request: &[u8]| {
        let response = transport.call(address, Bytes::copy_from_slice(request));
        response.await.map_err(|error| error.to_string())
    };
    let info = call(&[PeerCall::NodeInfo as u8]).await?;
    if info == unsupported() {
        return Ok(None);
    }
    let not_ready = || format!("{address} is not ready");
    let info = String::from_utf8_lossy(rpc::parse_ok(&info).ok_or_else(not_ready)?);
    if !info.lines().any(|line| line == "node_ready:1") {
        return Err(not_ready());
    }
    let request = [
        &[PeerCall::SharedCatalog as u8][..],
        &cluster_id.to_le_bytes(),
    ]
    .concat();
    let response = call(&request).await?;
    let rows = rpc::parse_ok(&response).ok_or_else(not_ready)?;
    Ok(Some(EarlierNode {
        is_alone: !info.lines().any(|line| line.starts_with("raft_member1:")),
        shared_rows: CatalogChange::from_bytes(rows)?,
    }))
}

impl EarlierNode {
    /// Its rows of the tables that `is_wanted` accepts.
    pub fn rows(mut self, is_wanted: fn(Table) -> bool) -> CatalogChange {
        self.shared_rows.rows.retain(|row| is_wanted(row.table));
        self.shared_rows
    }
}
