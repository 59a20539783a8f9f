//! Which versions of the cluster its members speak.

use crate::catalog::version;

use super::membership::Cluster;

impl Cluster {
    /// The lowest version that every member speaks; `None` where one does not answer.
    pub async fn spoken_by_all(&self) -> Option<u16> {
        let mut lowest = version::spoken();
        for one in self.rpc.group.state().members {
            if one.member.id != self.own.id {
                let address = one.member.address.parse().ok()?;
                let told = self.who_is_at(&address).await?;
                lowest = lowest.min(told.speaks);
            }
        }
        Some(lowest)
    }
}
