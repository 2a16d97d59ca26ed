//! A task set that runs many futures on one thread.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use super::waker_of;
use crate::env::sync::Mutex;

/// A keyed set of futures. Futures are polled only when woken, in wakeup order, and only by the set's owner.
/// Dropping the set cancels them.
///
/// `FuturesUnordered` has no keys, and cannot stop after each poll, which an RPC thread needs for fairness.
pub(crate) struct TaskSet<K, F> {
    tasks: BTreeMap<K, Task<F>>,
    /// Keys that are due for a poll. May contain duplicates, and tasks that have finished.
    due: VecDeque<K>,
    wakeups: Arc<Mutex<Wakeups<K>>>,
}

struct Task<F> {
    future: F,
    waker: Waker,
}

/// State shared between a set and its wakers.
struct Wakeups<K> {
    keys: VecDeque<K>,
    /// The waker of the set's owner. The first wakeup takes it, so that a burst of wakeups wakes the owner
    /// once.
    owner: Option<Waker>,
}

impl<K: Copy + Ord + Send + Sync + 'static, F: Future + Unpin> TaskSet<K, F> {
    pub(crate) fn new() -> Self {
        let wakeups = Wakeups { keys: VecDeque::new(), owner: None };
        Self { tasks: BTreeMap::new(), due: VecDeque::new(), wakeups: Arc::new(Mutex::new(wakeups)) }
    }

    pub(crate) fn len(&self) -> usize {
        self.tasks.len()
    }

    pub(crate) fn contains(&self, key: K) -> bool {
        self.tasks.contains_key(&key)
    }

    /// Adds a task, and schedules its first poll.
    pub(crate) fn spawn(&mut self, key: K, future: F) {
        self.insert(key, future);
        self.due.push_back(key);
    }

    /// Adds a task without scheduling it. The caller must perform the first [poll](Self::poll_task).
    pub(crate) fn insert(&mut self, key: K, future: F) {
        let wakeups = Arc::clone(&self.wakeups);
        let waker = waker_of(move || {
            let mut wakeups = wakeups.lock();
            wakeups.keys.push_back(key);
            let owner = wakeups.owner.take();
            drop(wakeups);
            if let Some(owner) = owner {
                owner.wake();
            }
        });
        let replaced = self.tasks.insert(key, Task { future, waker });
        debug_assert!(replaced.is_none(), "task keys must be unique");
    }

    /// Schedules a poll of the matching tasks, unless earlier polls are still queued.
    pub(crate) fn wake_matching(&mut self, matches: impl Fn(&F) -> bool) {
        if self.due.is_empty() {
            self.due.extend(self.tasks.iter().filter(|(_, task)| matches(&task.future)).map(|(key, _)| *key));
        }
    }

    /// Runs the tasks until one finishes, and returns its key and output. Stays pending if the set is empty.
    pub(crate) async fn next(&mut self) -> (K, F::Output) {
        poll_fn(|context| {
            while let Some(key) = self.next_due(context.waker()) {
                if let Some((_, output)) = self.poll_task(key) {
                    return Poll::Ready((key, output));
                }
                if self.due.is_empty() && !self.wakeups.lock().keys.is_empty() {
                    // Yield after each round, so that a task that keeps waking itself cannot starve the owner.
                    context.waker().wake_by_ref();
                    break;
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Returns the next task to poll. If there is none, `owner` is woken as soon as there is one.
    pub(crate) fn next_due(&mut self, owner: &Waker) -> Option<K> {
        if self.due.is_empty() {
            let mut wakeups = self.wakeups.lock();
            mem::swap(&mut self.due, &mut wakeups.keys);
            wakeups.owner = Some(owner.clone());
        }
        self.due.pop_front()
    }

    /// Polls one task. If it finishes, removes it, and returns it with its output.
    pub(crate) fn poll_task(&mut self, key: K) -> Option<(F, F::Output)> {
        let task = self.tasks.get_mut(&key)?;
        match Pin::new(&mut task.future).poll(&mut Context::from_waker(&task.waker)) {
            Poll::Ready(output) => Some((self.tasks.remove(&key)?.future, output)),
            Poll::Pending => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        pin::pin,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use super::*;
    use crate::util::oneshot;

    #[test]
    fn only_woken_tasks_are_due_and_the_owner_is_woken_once() {
        let wakeups = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&wakeups);
        let owner = waker_of(move || {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        let mut tasks = TaskSet::new();
        let [first, _second, third] = [1, 2, 3].map(|key| {
            let (sender, receiver) = oneshot::channel();
            tasks.spawn(key, receiver);
            sender
        });
        assert!(pin!(tasks.next()).poll(&mut Context::from_waker(&owner)).is_pending());

        third.send(());
        first.send(());
        assert_eq!(wakeups.load(Ordering::Relaxed), 1);
        assert_eq!([(); 3].map(|()| tasks.next_due(&owner)), [Some(3), Some(1), None]);
    }

    #[test]
    fn task_that_wakes_itself_does_not_starve_the_owner() {
        let polls = Cell::new(0);
        let restless = poll_fn(|context| {
            polls.set(polls.get() + 1);
            context.waker().wake_by_ref();
            if polls.get() < 10 { Poll::Pending } else { Poll::Ready(()) }
        });
        let mut tasks = TaskSet::new();
        tasks.spawn((), restless);
        assert!(pin!(tasks.next()).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(polls.get(), 1);
    }
}
