//! Runs openraft's runtime test suite, and tests panic isolation.

use openraft::AsyncRuntime;
use openraft_rt::testing::Suite;

use super::{Glommio, JoinError};

#[test]
fn runtime_passes_the_openraft_test_suite() {
    // `test_all` also tests openraft's wrapper for seeded runs, which is not used here. That wrapper expects a spawned
    // task to start later, whereas glommio polls it at once.
    Suite::<Glommio>::test_all_on(&mut Glommio::new(1));
}

#[test]
fn a_panic_ends_its_task_only() {
    Glommio::run(async {
        let failed = Glommio::spawn(async {
            if std::hint::black_box(true) {
                panic!("on purpose");
            }
        });
        let error = failed.await.expect_err("a panicked task has no value");
        assert!(Glommio::is_panic(&error));
        assert!(matches!(error, JoinError::Panicked(text) if text == "on purpose"));
        assert_eq!(Glommio::spawn(async { 7 }).await.ok(), Some(7));
    });
}
