//! Uses loom to explore the thread interleavings in the library's synchronization code. No wakeup may be
//! lost, no thread may wait forever, and a component's shutdown must reach all its waiters.
//!
//! The library's source files are recompiled here against loom's locks and threads ([`env`](mod@env)). The
//! other modules stub out what those files need from the rest of the library.

#![expect(clippy::unwrap_used, reason = "a test should fail at once if an assumption is wrong")]

mod channels;
mod clients;
mod env;
mod jobs;
mod observed_channel;
mod quiesce;
mod relay;

use std::{
    io::{self, Write as _},
    panic::{self, PanicHookInfo},
    process,
    sync::Once,
};

use loom::sync::Arc;
use quorate_consensus as consensus;

#[path = "../../../raft/node/src"]
#[expect(dead_code, unreachable_pub, reason = "the rest of the library uses more of these files")]
mod runtime {
    pub(crate) use request::{
        batch::Waiter,
        outcome::{Outcome, RejectionReason, UnknownReason},
        ticket::{Completion, StillPending, Ticket},
    };

    pub(crate) mod job_queue;

    pub(crate) mod host {
        mod backoff;
        pub(crate) mod lazy_wakeup;
        pub(crate) mod relay;

        pub(crate) mod quiesce {
            pub(crate) mod registry;

            pub(crate) use crate::quiesce::{FailureDetector, QuiesceSignal, QuiesceSignals};
        }
    }

    pub(crate) mod request {
        pub(crate) mod batch;
        pub(crate) mod outcome;
        pub(crate) mod ticket;
    }
}

#[path = "../../../raft/env/src/channel.rs"]
#[expect(dead_code, unreachable_pub, reason = "other crates use it")]
mod channel;

#[path = "../../../raft/env/src/util"]
#[expect(dead_code, unreachable_pub, reason = "other crates use it")]
mod util {
    pub(crate) mod notifier;
    pub(crate) mod oneshot;
    pub(crate) mod panics;
}

// The library's channel finds `observed_channel` under crossbeam's name.
extern crate self as crossbeam_channel;
use self::{
    env::{Instant, sync, thread},
    observed_channel::{Receiver, Sender, bounded, unbounded},
};
pub use crossbeam::{RecvError, RecvTimeoutError, SendError, TryRecvError, TrySendError};

mod group {
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) struct GroupId;
}

/// Explores every interleaving of the threads that `model` starts, with at most `changes` preemptions.
fn explore(changes: usize, model: impl Fn() + Send + Sync + 'static) {
    // Only once, because loom adds a hook of its own when it runs its first thread.
    static HOOK: Once = Once::new();
    HOOK.call_once(|| panic::set_hook(Box::new(end_with)));
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(changes);
    builder.check(model);
}

/// Prints a failure, and ends the process. If the threads of a failed test were unwound, destructors would use their
/// locks outside the exploration, and the resulting panics would hide the first one.
///
/// Panics that belong to a test are raised with [`panic::resume_unwind`], which does not call this.
fn end_with(failure: &PanicHookInfo<'_>) {
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    // Write directly, because the test framework would keep the output until the end of the test.
    let _printed = writeln!(io::stderr(), "\ntest {test} ... FAILED\n{failure}");
    process::exit(101);
}

/// Runs each of these functions in its own thread, and waits for their ends.
fn run<T: Send + Sync + 'static>(shared: &Arc<T>, threads: &[fn(&T)]) {
    let start = |body: &fn(&T)| {
        let (shared, body) = (Arc::clone(shared), *body);
        loom::thread::spawn(move || body(&shared))
    };
    let running: Vec<_> = threads.iter().map(start).collect();
    running.into_iter().for_each(|thread| thread.join().unwrap());
}
