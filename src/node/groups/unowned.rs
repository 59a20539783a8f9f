//! Dropping the keys that a split has left in the wrong group.

use crate::command::partition::{DROP, DROPPED};
use crate::error::Unavailable;
use crate::limits::SPLIT_WAIT_MS;
use crate::raft::ChangeError;
use crate::resp::owned::Reply;

use super::Groups;
use super::walk::Walk;

impl Groups {
    /// Drops the keys outside this group's slots, which end at `end`. No key is dropped before the first call.
    pub(super) async fn drop_unowned(&self, end: u16) -> Result<(), ChangeError> {
        // The commands name `end`, and do nothing after a later split: a new leader's catalog may be outdated.
        let (term, named) = (self.group().standing().term, end.to_string());
        let mut walk = Walk::new();
        while let Some(slice) = walk.slice() {
            self.check_term(term)?;
            match self
                .run(
                    DROP,
                    &[named.as_bytes(), slice.code().to_string().as_bytes()],
                )
                .await?
            {
                Reply::Int(keys) => walk.advance(keys as u64),
                _ => return Err(ChangeError::Late("unexpected reply".into())),
            }
        }
        self.run(DROPPED, &[named.as_bytes()]).await?;
        let has_arrived = || !self.catalog.borrow().has_unowned_keys();
        self.wait_until(SPLIT_WAIT_MS, has_arrived).await;
        tracing::info!(
            "split complete: this group serves slots {}, and holds no other keys",
            self.catalog().slots()
        );
        Ok(())
    }

    fn check_term(&self, term: u64) -> Result<(), ChangeError> {
        match self.leads() && self.group().standing().term == term {
            true => Ok(()),
            false => Err(Unavailable::NoLeader.into()),
        }
    }
}
