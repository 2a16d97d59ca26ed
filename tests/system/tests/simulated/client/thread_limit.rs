//! Tests that requests are retried when the client's process cannot spawn threads.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use quorate_simulator::os::Process;

use super::*;

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Awaits `future` like an executor, which polls it only when it is woken. The thread limit of `process` is
/// lifted after a second.
fn await_at_thread_limit<F: Future>(process: &Process, future: F) -> F::Output {
    let woken = Arc::new(Woken(AtomicBool::new(true)));
    let waker = Waker::from(Arc::clone(&woken));
    let mut future = pin!(future);
    for step in 0..1_000 {
        process.withhold_threads(step < 100);
        if woken.0.swap(false, Ordering::Relaxed)
            && let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker))
        {
            return output;
        }
        sleep(10 * MILLISECOND);
    }
    panic!("the future never completes");
}

/// Runs `test` in a process of its own, because a server would keep the timer thread of its process running.
fn in_client_process(test: fn(Process, &str)) {
    simulate(|| {
        let [address] = addresses();
        let _server = server(&address).start(Words::default()).unwrap();
        let process = Process::current().machine().start_process("client");
        process.spawn("main", move || test(Process::current(), &address)).join().unwrap();
    });
}

#[test]
fn awaited_call_is_retried_if_the_limit_is_reached_while_the_client_is_idle() {
    in_client_process(|process, address| {
        let client = client::<Words>(&[address]);
        sleep(SECOND);
        process.withhold_threads(true);
        assert_eq!(await_at_thread_limit(&process, client.call_async(add("a"))), Ok(1));
    });
}

#[test]
fn awaited_call_is_retried_if_the_client_is_created_at_the_limit() {
    in_client_process(|process, address| {
        process.withhold_threads(true);
        let client = client::<Words>(&[address]);
        assert_eq!(await_at_thread_limit(&process, client.call_async(add("a"))), Ok(1));
    });
}

#[test]
fn call_is_retried_in_the_background_after_the_limit_is_lifted() {
    in_client_process(|process, address| {
        let client = client::<Words>(&[address]);
        sleep(SECOND);
        process.withhold_threads(true);
        let mut call = client.call_async(add("a"));
        sleep(SECOND);
        process.withhold_threads(false);
        sleep(5 * SECOND);
        assert_eq!(call.wait(Duration::ZERO), Ok(1));
    });
}
