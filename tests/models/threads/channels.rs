//! A channel wakes its blocked threads for every message, free slot and disconnection. A report that is sent without a wakeup
//! still reaches a main loop that awaits it.

use loom::{sync::Arc, thread};

use crate::{
    channel::{bounded, unbounded},
    explore,
    runtime::host::lazy_wakeup::LazyWakeup,
};

#[test]
fn receiver_gets_all_messages_and_then_the_disconnection() {
    for channel in [unbounded::<u32>, || bounded(1)] {
        explore(2, move || {
            let (sender, receiver) = channel();
            let senders = [(sender.clone(), 1), (sender, 2)];
            let threads =
                senders.map(|(sender, message)| thread::spawn(move || sender.send(message).unwrap()));
            assert_eq!(receiver.iter().sum::<u32>(), 3);
            threads.into_iter().for_each(|thread| thread.join().unwrap());
        });
    }
}

#[test]
fn blocked_sender_is_woken_for_a_free_slot_and_for_the_disconnection() {
    explore(3, || {
        let (sender, receiver) = bounded(1);
        let thread = thread::spawn(move || (1..).take_while(|message| sender.send(*message).is_ok()).count());
        assert_eq!([receiver.recv(), receiver.recv()], [Ok(1), Ok(2)]);
        drop(receiver);
        assert!(thread.join().unwrap() <= 3);
    });
}

#[test]
fn loop_that_starts_to_await_reports_misses_none() {
    explore(4, || {
        let (sender, events) = unbounded();
        // The sender must outlive the applier, because dropping it would wake the loop.
        let shared = Arc::new((LazyWakeup::default(), sender));
        let applier = {
            let shared = Arc::clone(&shared);
            thread::spawn(move || {
                for report in 1..=2 {
                    shared.0.send(&shared.1, report);
                }
            })
        };
        shared.0.set_awaited(true);
        assert_eq!([events.recv(), events.recv()], [Ok(1), Ok(2)]);
        applier.join().unwrap();
    });
}
