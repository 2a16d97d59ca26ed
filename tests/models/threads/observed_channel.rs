//! crossbeam's channel, with operations that loom can see. Otherwise, loom would never switch threads between them.

use std::{ops::Deref, sync::Arc};

use loom::sync::atomic::{AtomicUsize, Ordering};

pub(crate) type Sender<T> = End<crossbeam::Sender<T>>;
pub(crate) type Receiver<T> = End<crossbeam::Receiver<T>>;

/// One end of a channel. Each use of either end first writes to the same atomic.
#[derive(Clone, Debug)]
pub(crate) struct End<E>(E, Arc<AtomicUsize>);

impl<E> Deref for End<E> {
    type Target = E;

    fn deref(&self) -> &E {
        self.1.fetch_add(1, Ordering::AcqRel);
        &self.0
    }
}

pub(crate) fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    wrap(crossbeam::bounded(capacity))
}

pub(crate) fn unbounded<T>() -> (Sender<T>, Receiver<T>) {
    wrap(crossbeam::unbounded())
}

fn wrap<S, R>((sender, receiver): (S, R)) -> (End<S>, End<R>) {
    let uses = Arc::default();
    (End(sender, Arc::clone(&uses)), End(receiver, uses))
}
