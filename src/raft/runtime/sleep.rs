//! openraft's sleep future, which avoids timers for very short durations.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::rt::timer;

/// Sleeps shorter than this yield to other tasks in a loop instead of using a timer.
///
/// openraft sleeps for up to a microsecond between handling two completed log writes. With a timer, the thread would
/// block in the kernel, which would delay the Raft group.
const TIMER_DURATION_MIN: Duration = Duration::from_micros(50);

/// A future that resolves a given duration after its creation.
pub(in crate::raft) enum Sleep {
    Yielding { until: Instant },
    Timer(timer::Sleep),
}

impl Sleep {
    pub(super) fn new(duration: Duration) -> Self {
        if duration < TIMER_DURATION_MIN {
            let until = Instant::now() + duration;
            Sleep::Yielding { until }
        } else {
            Sleep::Timer(timer::Sleep::new(duration))
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match &mut *self {
            Sleep::Timer(timer) => Pin::new(timer).poll(cx),
            Sleep::Yielding { until } if Instant::now() >= *until => Poll::Ready(()),
            Sleep::Yielding { .. } => {
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }
}
