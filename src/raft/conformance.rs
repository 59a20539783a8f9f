//! Runs openraft's log-store test suite against any [`Log`] and [`VoteStore`].

use std::any::Any;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use openraft::errors::ErrorSource;
use openraft::impls::BoxedErrorSource;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{AsyncRuntime, StorageError};

use super::VoteStore;
use super::proposals::Proposals;
use super::runtime::Glommio;
use super::state_machine::StateMachine;
use super::store::LogStore;
use super::tests::{MemoryLog, MemoryVotes, TestApplier};
use super::types::TypeConfig;
use crate::storage::log::{Backend, Log, Options};

/// A resource that must outlive a store's test, such as a temporary directory.
pub type TestResource = Box<dyn Any + Send + Sync>;

/// A fresh, empty log and vote store.
pub type TestStores = (TestResource, Rc<dyn Log>, Rc<dyn VoteStore>);

struct TestStoreBuilder<F>(F);

impl<F> StoreBuilder<TypeConfig, LogStore, StateMachine, TestResource> for TestStoreBuilder<F>
where
    F: Fn() -> LocalBoxFuture<'static, TestStores> + Send + Sync,
{
    async fn build(
        &self,
    ) -> Result<(TestResource, LogStore, StateMachine), StorageError<TypeConfig>> {
        let (guard, log, votes) = (self.0)().await;
        let applier = TestApplier::new();
        applier.allows_gaps.set(true);
        let proposals = Proposals::new(applier.clone());
        let store = LogStore::open(log, votes, proposals.clone(), false).await;
        let store =
            store.map_err(|error| StorageError::read_logs(BoxedErrorSource::from_error(&error)))?;
        let machine = StateMachine::open(applier, proposals, store.clone());
        let machine = machine.map_err(|error| {
            StorageError::read_state_machine(BoxedErrorSource::from_error(&error))
        })?;
        Ok((guard, store, machine))
    }
}

/// Runs the suite on a new executor. `make` is called on that executor, once for each test in the suite.
///
/// # Panics
/// If a test fails.
pub fn run_log_suite<F>(make: F)
where
    F: Fn() -> LocalBoxFuture<'static, TestStores> + Send + Sync,
{
    Glommio::run(async {
        let passed = Suite::test_all(TestStoreBuilder(make)).await;
        passed.expect("openraft's log-store suite");
    });
}

#[test]
fn memory_log_passes_openraft_suite() {
    run_log_suite(|| {
        Box::pin(async {
            let guard: TestResource = Box::new(());
            let log: Rc<dyn Log> = MemoryLog::new();
            let votes: Rc<dyn VoteStore> = MemoryVotes::new();
            (guard, log, votes)
        })
    });
}

/// Opens an empty on-disk log with `backend`. Its segments are small enough for the suite to fill several.
async fn open_disk_stores(backend: Backend) -> TestStores {
    let directory = tempfile::tempdir().expect("a directory for the log");
    let options = Options {
        segment_bytes: 1 << 20,
        ..Options::default()
    };
    let (log, _recovery) =
        crate::storage::log::open(directory.path(), backend, options, &mut |_| {})
            .expect("an empty directory opens");
    (Box::new(directory), log, MemoryVotes::new())
}

#[test]
fn segment_log_passes_openraft_suite() {
    run_log_suite(|| Box::pin(open_disk_stores(Backend::Segment)));
}

#[test]
fn fjall_log_passes_openraft_suite() {
    run_log_suite(|| Box::pin(open_disk_stores(Backend::Fjall)));
}
