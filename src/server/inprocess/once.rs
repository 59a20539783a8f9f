//! [`Call::once`]: the in-process form of `WITH ONCE`.

use std::time::Duration;

use crate::command::{built_in_command, resolve};

use super::call::{Call, CallStage};
use super::request::Request;

impl Call {
    /// Makes this write safe to repeat, also after [`Error::Uncertain`](super::Error::Uncertain) and on another node:
    /// the command runs once, and for `ttl` afterwards the same command with the same `key` returns the first reply. On
    /// a session's `EXEC`, it covers the transaction.
    ///
    /// The reply is stored at `key`, which must be unique to the operation. In a partitioned cluster it must be in the
    /// slot of the command's keys. `ttl` is rounded up to whole milliseconds, and is at most 30 days.
    ///
    /// The call fails with `MISMATCH` if `key` belongs to another command, and with `APPLIED` if the command has run
    /// but its reply was too large to store. Reads and blocking commands are refused.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = quorate::Node::builder().start()?;
    /// let ttl = std::time::Duration::from_secs(60);
    /// let pay = || node.execute(["DECRBY", "{ada}:balance", "5"]).once("{ada}:order:17", ttl);
    /// assert_eq!(pay().wait()?, pay().wait()?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn once(mut self, key: impl AsRef<[u8]>, ttl: Duration) -> Call {
        let CallStage::New(origin, request @ Request { refusal: None, .. }) = &mut self.stage
        else {
            return self;
        };
        let (args, ttl_ms) = (
            request.args(),
            ttl.as_nanos().div_ceil(1_000_000).to_string(),
        );
        // `WITH` does not nest, so the option joins those that the command already has.
        let has_options = resolve(args).is_ok_and(|spec| spec.name == "with");
        let prefix = [b"WITH", b"ONCE", key.as_ref(), ttl_ms.as_bytes()];
        let words = prefix.into_iter().chain(args.iter_from(has_options.into()));
        let mut wrapped = match Request::new(words) {
            Ok(wrapped) => wrapped,
            Err(error) if origin.session().is_none() => return Call::refused(error),
            Err(error) => {
                *request = Request::refused(error, request.remote_address.take());
                return self;
            }
        };
        wrapped.resolved_spec = Some(built_in_command("with"));
        (wrapped.consistency, wrapped.durability) = (request.consistency, request.durability);
        wrapped.remote_address = request.remote_address.take();
        wrapped.bypasses_acl = request.bypasses_acl;
        wrapped.session_effect = request.session_effect;
        (wrapped.db, wrapped.is_map_write) = (request.db, request.is_map_write);
        *request = wrapped;
        self
    }
}
