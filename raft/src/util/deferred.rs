//! Work that a thread defers until it has done several steps, so that it is done once for all of them.
//!
//! A thread that has much to do does similar work in each of its steps:
//!
//! - A worker runs the main loops of many groups, and each of them has messages for the same servers. One write can
//!   carry them all.
//! - A thread that receives messages or writes to the disk calls the main loops of many groups. Other threads can be
//!   woken once for all of these loops.
//!
//! Nothing waits for long. A thread defers only if it has another step to do, and carries everything out after about
//! [`DELAY_MAX`]. If a step blocks, the messages that wait because of it are sent together with the next message from any
//! thread to the same server. At the latest, this is the server's next heartbeat. Loops that were called wait until the
//! step ends, so a thread [executes](DeferScope::execute) its work before it waits for a connection.

use std::{cell::RefCell, marker::PhantomData, sync::Arc, time::Duration};

use crate::env::{Instant, per_thread};

/// The time after which a thread executes the deferred work, even if it has more to do. It is enough for about a
/// hundred short turns of main loops.
const DELAY_MAX: Duration = Duration::from_micros(200);

/// Work that can be deferred. It is executed once, even if it was deferred several times.
pub(crate) trait Work: Send + Sync {
    fn execute(&self);
}

per_thread! {
    /// `None` on threads without [`DeferScope`]. They defer nothing.
    static DEFERRED: RefCell<Option<Deferred>> = const { RefCell::new(None) };
}

/// The deferred work of one thread.
#[derive(Default)]
struct Deferred {
    work: Vec<Arc<dyn Work>>,
    /// When the first of it was deferred.
    since: Option<Instant>,
    /// Whether the thread has another step to do after the current one.
    has_more: bool,
}

/// Defers `work` if this thread has more to do. Returns whether it did. If not, the caller has to execute the work
/// itself.
pub(crate) fn defer<W: Work + 'static>(work: &Arc<W>) -> bool {
    DEFERRED.with_borrow_mut(|defer| {
        // In the last step, the work joins that of the earlier ones.
        let is_joining = |defer: &&mut Deferred| defer.has_more || !defer.work.is_empty();
        let Some(defer) = defer.as_mut().filter(is_joining) else { return false };
        let is_same = |known: &Arc<dyn Work>| std::ptr::addr_eq(Arc::as_ptr(known), Arc::as_ptr(work));
        if !defer.work.iter().any(is_same) {
            defer.work.push(Arc::clone(work) as _);
            defer.since.get_or_insert_with(Instant::now);
        }
        true
    })
}

/// The steps of a thread. While this exists, the thread can defer work. When it is dropped, the deferred work is
/// executed.
pub(crate) struct DeferScope {
    /// The steps belong to one thread.
    _thread: PhantomData<*const ()>,
}

impl DeferScope {
    /// Lets this thread defer work.
    pub(crate) fn new() -> Self {
        DEFERRED.set(Some(Deferred::default()));
        Self { _thread: PhantomData }
    }

    /// Begins a step. `has_more` says whether another one will follow at once.
    pub(crate) fn begin(&self, has_more: bool) {
        DEFERRED.with_borrow_mut(|defer| defer.get_or_insert_default().has_more = has_more);
    }

    /// Ends a step, and executes the deferred work if it is time. `has_more` says whether another step will follow at
    /// once.
    pub(crate) fn end(&self, has_more: bool) {
        let may_wait = DEFERRED.with_borrow(|defer| {
            let since = defer.as_ref().and_then(|defer| defer.since);
            since.is_none_or(|since| has_more && since.elapsed() < DELAY_MAX)
        });
        if !may_wait {
            self.execute();
        }
    }

    /// Executes the deferred work now. A thread must call this before it waits for something.
    pub(crate) fn execute(&self) {
        // Take the list out of the cell first, because this work may call `defer` too. It is then not deferred again.
        let defer = DEFERRED.take();
        defer.iter().flat_map(|defer| &defer.work).for_each(|work| work.execute());
        DEFERRED.set(Some(Deferred::default()));
    }
}

impl Drop for DeferScope {
    fn drop(&mut self) {
        self.execute();
        DEFERRED.set(None);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicUsize, Ordering},
        thread,
    };

    use super::*;

    #[derive(Default)]
    struct Counted(AtomicUsize);

    impl Work for Counted {
        fn execute(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn work_is_put_off_while_more_steps_follow_and_then_done_once() {
        let work = Arc::<Counted>::default();
        let done = || work.0.load(Ordering::Relaxed);
        assert!(!defer(&work), "this thread takes no steps");
        let steps = DeferScope::new();
        steps.begin(false);
        assert!(!defer(&work), "this is the only step");
        steps.end(false);
        // This may take longer than the maximum delay. Then the work is done earlier, but never twice in a step.
        for has_more in [true, true, false] {
            steps.begin(true);
            let before = done();
            assert!(defer(&work) && defer(&work));
            assert_eq!(done(), before);
            steps.end(has_more);
        }
        assert!((1..=3).contains(&done()));
        let before = done();
        steps.begin(true);
        assert!(defer(&work));
        drop(steps);
        assert_eq!(done(), before + 1, "nothing is left behind");
        assert!(!defer(&work));
    }

    #[test]
    fn work_is_not_put_off_for_ever() {
        let (work, steps) = (Arc::<Counted>::default(), DeferScope::new());
        steps.begin(true);
        assert!(defer(&work));
        thread::sleep(DELAY_MAX);
        steps.end(true);
        assert_eq!(work.0.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn the_last_step_joins_the_others() {
        let (work, steps) = (Arc::<Counted>::default(), DeferScope::new());
        steps.begin(true);
        assert!(defer(&work));
        steps.begin(false);
        assert!(defer(&work));
        steps.end(false);
        assert_eq!(work.0.load(Ordering::Relaxed), 1);
    }
}
