//! Explores every order in which threads can execute the parts of the library in which they depend on each other. No
//! news may be lost, no thread may wait forever, and the end of a part must reach everyone who waits for it.
//!
//! The source files of the library are compiled again here, with locks and threads that stop at each step and try every
//! possible continuation ([`env`](mod@env)). The other modules replace what these files need from the rest of the library.

#![expect(clippy::unwrap_used, reason = "a test should fail at once if an assumption is wrong")]

mod backups;
mod clients;
mod connections;
mod env;
mod sleep;
mod workers;

use std::{
    io::{self, Write as _},
    panic::{self, PanicHookInfo},
    process,
    sync::Once,
};

use loom::{sync::Arc, thread};
use quorate_consensus as consensus;

#[path = "../../../raft/src/runtime"]
#[expect(dead_code, unreachable_pub, reason = "the rest of the library uses more of these files")]
mod runtime {
    pub(crate) use clients::{
        completion::{Completion, ReplySender},
        outcome::{Outcome, Refusal, RefusalReason, UnknownReason},
        ticket::{StillPending, Ticket},
    };

    pub(crate) mod clients {
        pub(crate) mod completion;
        pub(crate) mod gathering;
        pub(crate) mod outcome;
        pub(crate) mod ticket;
    }

    pub(crate) mod news;

    pub(crate) mod workers {
        pub(crate) mod beat;
        pub(crate) mod hand_over;

        /// A main loop.
        pub(crate) trait Runnable: Send + Sync {
            fn ticks(&self) -> &beat::Ticks;
            fn run(&self);
        }
    }

    pub(crate) mod watch {
        pub(crate) mod seats;

        pub(crate) use crate::sleep::{FailureDetector, QuiesceSignal, QuiesceSignals};
    }

    pub(crate) mod driver {
        pub(crate) mod membership_operation {
            /// No operation on the membership is explored here.
            #[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
            pub(crate) enum MembershipError {}
        }
    }

    pub(crate) mod main_loop {
        pub(crate) mod channel;

        pub(crate) mod clock {
            use std::time::Duration;

            pub(crate) trait Clock {
                fn now(&self) -> Duration;
            }

            /// Every tick is due at once.
            pub(crate) fn next_beat(_tick: Duration, now: Duration) -> Duration {
                now
            }

            /// A clock that stands still.
            #[derive(Clone, Copy, PartialEq, Eq)]
            pub(crate) struct SystemClock;

            impl SystemClock {
                pub(crate) fn new() -> Self {
                    Self
                }

                pub(crate) fn since(&self, _earlier: &Self) -> Duration {
                    Duration::ZERO
                }
            }

            impl Clock for SystemClock {
                fn now(&self) -> Duration {
                    Duration::ZERO
                }
            }
        }
    }

    pub(crate) mod measurements {
        use std::time::Duration;

        /// Measures nothing.
        pub(crate) struct RequestMeasurements;

        impl RequestMeasurements {
            pub(crate) fn note<T>(&self, _outcome: &super::Outcome<T>, _took: Duration, _requests: usize) {}
        }
    }
}

#[path = "../../../raft/src/util/push_exact.rs"]
mod push_exact;

mod group {
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) struct GroupId;
}

#[path = "../../../raft/src/server/downloads"]
#[expect(dead_code, reason = "the rest of the library uses more of this file")]
mod downloads {
    pub(crate) mod pieces;
}

#[path = "../../../raft/src/transport"]
#[expect(dead_code, reason = "the rest of the library uses more of these files")]
mod transport {
    pub(crate) mod tcp {
        pub(crate) mod queue;
        pub(crate) mod time;
    }
}

quorate_consensus::debug_as_display!(runtime::Refusal, runtime::StillPending<T> where T);

/// Tries every order of the threads that `model` starts, with at most this many voluntary thread switches.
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
        thread::spawn(move || body(&shared))
    };
    let running: Vec<_> = threads.iter().map(start).collect();
    running.into_iter().for_each(|thread| thread.join().unwrap());
}
