//! Two threads take turns to run a loop. Exactly one of them gets a loop that was left, a hung call does not keep it from
//! the standby, and both threads end with the loop.

use std::time::Duration;

use loom::{
    sync::{Arc, mpsc},
    thread,
};

use crate::{Instant, explore, runtime::host::relay::Relay};

/// A quick call is back long before its time is up. A late one is due at once, so the standby races with it.
#[derive(Clone, Copy)]
enum Call {
    Quick,
    Late,
    /// Returns only once the standby has taken the loop.
    Hung,
}

/// A loop that makes the remaining calls, in order.
struct Loop {
    calls: std::vec::IntoIter<Call>,
    /// Releases the hung call, if there is one.
    hung: Option<mpsc::Sender<()>>,
}

/// Runs the loop whenever it is this thread's turn. Returns whether this thread has ended it.
fn run(relay: &Relay<Loop>, mut next: Option<Loop>) -> bool {
    while let Some(mut main_loop) = next {
        if let Some(hung) = main_loop.hung.take() {
            hung.send(()).unwrap();
        }
        let Some(call) = main_loop.calls.next() else {
            relay.close();
            return true;
        };
        let now = Instant::now();
        next = match call {
            _ if !relay.may_leave() => Some(main_loop),
            Call::Quick => relay.leave(main_loop, now + Duration::from_hours(1), || true),
            Call::Late => relay.leave(main_loop, now, || true),
            Call::Hung => {
                let (release, released) = mpsc::channel();
                main_loop.hung = Some(release);
                relay.leave(main_loop, now, || released.recv().is_ok())
            }
        };
    }
    false
}

#[test]
fn loop_always_has_one_thread() {
    const CALLS: [Call; 3] = [Call::Quick, Call::Late, Call::Hung];
    for first in CALLS {
        for second in CALLS {
            for third in CALLS {
                explore(4, move || {
                    let relay = Arc::new(Relay::new());
                    let for_standby = Arc::clone(&relay);
                    let standby = thread::spawn(move || run(&for_standby, for_standby.stand_by()));
                    let main_loop = Loop { calls: vec![first, second, third].into_iter(), hung: None };
                    let has_ended_it = run(&relay, Some(main_loop));
                    assert_ne!(has_ended_it, standby.join().unwrap());
                });
            }
        }
    }
}
