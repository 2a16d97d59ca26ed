//! Polls a future on whichever thread wakes it. Used only for [`LocalGroup`](crate::LocalGroup) requests.
//!
//! These requests must make progress even while the caller is not waiting on them. A task set would need a
//! dedicated thread, adding two thread handoffs to the three that a local read takes (caller, main loop,
//! applier, caller).

use std::{
    sync::Arc,
    task::{Context, Wake, Waker},
};

use super::BoxFuture;
use crate::env::sync::{Mutex, unlocked};

/// A self-polling future that runs until it completes or is canceled.
pub(crate) struct InlineTask(Mutex<TaskState>);

struct TaskState {
    /// `None` while a thread is polling the future, and after it finishes.
    future: Option<BoxFuture<()>>,
    is_woken: bool,
    has_ended: bool,
}

/// Spawns a future that is polled by whichever thread wakes it. That thread may be a main loop or an applier,
/// so each poll must be short and must not block.
pub(crate) fn spawn_inline(future: impl Future<Output = ()> + Send + 'static) -> Arc<InlineTask> {
    let state = TaskState { future: Some(Box::pin(future)), is_woken: false, has_ended: false };
    let task = Arc::new(InlineTask(Mutex::new(state)));
    task.wake_by_ref();
    task
}

impl Wake for InlineTask {
    fn wake(self: Arc<Self>) {
        let waker = Waker::from(Arc::clone(&self));
        let mut state = self.0.lock();
        state.is_woken = true;
        // If another call is polling the future, that call sees `is_woken` and polls it again.
        let Some(mut future) = state.future.take() else { return };
        while state.is_woken && !state.has_ended {
            state.is_woken = false;
            let poll = unlocked(&mut state, || future.as_mut().poll(&mut Context::from_waker(&waker)));
            state.has_ended |= poll.is_ready();
        }
        if !state.has_ended {
            state.future = Some(future);
        }
        // Dropping the future may wake it, so release the lock first.
        drop(state);
    }
}

impl InlineTask {
    /// Drops the future immediately, or after the current poll if one is in progress.
    pub(crate) fn cancel(&self) {
        let mut state = self.0.lock();
        state.has_ended = true;
        let future = state.future.take();
        drop(state);
        drop(future);
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, task::Poll};

    use super::*;
    use crate::util::oneshot;

    #[test]
    fn woken_task_resumes_unless_canceled() {
        for is_cancelled in [false, true] {
            let (input, start) = oneshot::channel();
            let (output, mut result) = oneshot::channel();
            let task = spawn_inline(async move { output.send(start.await) });
            if is_cancelled {
                task.cancel();
            }
            input.send(7);
            let expected = if is_cancelled { None } else { Some(Some(7)) };
            assert_eq!(result.try_recv(), Poll::Ready(expected));
        }
    }

    #[test]
    fn task_woken_during_poll_is_repolled() {
        let polls = Arc::new(Mutex::new(0));
        let own = Arc::clone(&polls);
        spawn_inline(poll_fn(move |context| {
            *own.lock() += 1;
            context.waker().wake_by_ref();
            if *own.lock() == 3 { Poll::Ready(()) } else { Poll::Pending }
        }));
        assert_eq!(*polls.lock(), 3);
    }
}
