//! Runs openraft's runtime test suite, and tests panic isolation and conditional waits.

use openraft::AsyncRuntime;
use openraft_rt::testing::Suite;

use openraft_rt::{Watch as _, WatchSender};

use super::watch::Watch;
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

#[test]
fn a_conditional_wait_is_woken_only_by_a_matching_value_or_the_last_sender() {
    Glommio::run(async {
        let (sender, receiver) = Watch::channel(0);
        let wait_for = |wanted| {
            let receiver = receiver.clone();
            let mut wait = Box::pin(async move { receiver.wait_for(move |n| *n == wanted).await });
            let mut polls = 0;
            Glommio::spawn(std::future::poll_fn(move |context| {
                polls += 1;
                let polled = wait.as_mut().poll(context);
                polled.map(|result| (result.is_ok(), polls))
            }))
        };
        let (at_once, matched, unmatched) = (wait_for(0), wait_for(3), wait_for(9));
        for value in 1..=3 {
            sender.send(value).unwrap();
            crate::rt::yield_now().await;
        }
        drop(sender);
        assert_eq!(at_once.await.unwrap(), (true, 1));
        assert_eq!(matched.await.unwrap(), (true, 2));
        assert_eq!(unmatched.await.unwrap(), (false, 2));
    });
}
