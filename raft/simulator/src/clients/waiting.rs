//! Waits for a request while keeping the client thread responsive to the main thread.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use quorate::{
    CallError, Pending,
    internals::env::{
        Instant,
        thread::{self, Thread},
    },
};

use super::POLL;
use crate::commands::View;

/// Like [`Pending::wait`], but calls `should_continue` periodically and returns `None` if it returns false.
///
/// Several short waits would not be equivalent, because each timeout affects which error the next wait
/// returns.
pub fn wait_while(
    pending: &mut Pending<View>,
    timeout: Duration,
    mut should_continue: impl FnMut() -> bool,
) -> Option<Result<View, CallError>> {
    let start = Instant::now();
    let waker = Waker::from(Arc::new(Unparker(thread::current())));
    while should_continue() {
        if let Poll::Ready(result) = Pin::new(&mut *pending).poll(&mut Context::from_waker(&waker)) {
            return Some(result);
        }
        let remaining = timeout.saturating_sub(start.elapsed());
        if remaining <= POLL {
            return Some(pending.wait(remaining));
        }
        thread::park_timeout(POLL);
    }
    None
}

struct Unparker(Thread);

impl Wake for Unparker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
