//! How long a modest client waits behind a greedy one. The time is simulated, so the bounds need no margin for a busy
//! machine.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use quorate::{
    GroupId, Replicated, Server, TcpOptions,
    client::Client,
    internals::{Load, RawClient},
    logging::discard,
};
use quorate_simulator::os::{self, Config, sleep};
use serde::{Deserialize, Serialize};

use crate::{SECOND, cluster::ADDRESSES, machine};

/// A state whose commands and queries take as many milliseconds as the caller asks for.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Slow {
    /// The number of commands and queries that have begun.
    #[serde(skip)]
    runs: Arc<AtomicUsize>,
}

impl Replicated for Slow {
    type Command = u64;
    type Reply = usize;

    fn apply(&mut self, millis: u64) -> usize {
        self.query(&millis).unwrap()
    }

    fn query(&self, millis: &u64) -> Option<usize> {
        let before = self.runs.fetch_add(1, Ordering::Relaxed);
        if *millis > 0 {
            sleep(Duration::from_millis(*millis));
        }
        Some(before)
    }
}

/// A modest client is `idle` for a while. Then each of the `greedy` ones sends `cheap` requests, and 1,024 that take 20 ms each. Returns for
/// how many of those each of the next ten requests of the modest client waits, including the one that is running.
fn waits(seed: u64, load: Load, idle: Duration, greedy: usize, cheap: usize) -> [usize; 10] {
    let outcome = os::run(Config::new(seed), |os| {
        let state = Slow::default();
        let runs = Arc::clone(&state.runs);
        machine(&os, 1).start_process("server").spawn("main", || {
            let builder = Server::open("/data").listen(ADDRESSES[0]).insecure().logger(discard());
            builder.configure(|config| config.disk.segment_bytes = 64 << 10).start(state).unwrap().wait()
        });
        let modest = Client::<Slow>::builder([ADDRESSES[0]]).timeout(60 * SECOND).connect();
        modest.call(0).unwrap();
        sleep(idle);
        let connect = |_| RawClient::connect(ADDRESSES[0], &TcpOptions::default(), 60 * SECOND).unwrap();
        let mut greedy: Vec<_> = (0..greedy).map(connect).collect();
        let [free, expensive] = [0_u64, 20].map(|millis| quorate::typed::encode(&millis).unwrap());
        for greedy in &mut greedy {
            greedy.send_load(GroupId::MAIN, load, &free, cheap).unwrap();
            (0..cheap).for_each(|_| assert!(greedy.receive_load().unwrap()));
        }
        let warm = runs.load(Ordering::Relaxed);
        greedy
            .iter_mut()
            .for_each(|greedy| greedy.send_load(GroupId::MAIN, load, &expensive, 1_024).unwrap());
        while runs.load(Ordering::Relaxed) == warm {
            sleep(SECOND / 1_000);
        }
        [(); 10].map(|()| {
            let before = runs.load(Ordering::Relaxed);
            let reply = if load == Load::Command { modest.call(0) } else { modest.query(0) };
            reply.unwrap() - before + 1
        })
    });
    outcome.result.unwrap()
}

/// One greedy connection has a quarter of the window. Many have the whole window, and one request each.
#[test]
fn h13_a_modest_client_does_not_wait_behind_the_queue_of_a_greedy_one() {
    for load in [Load::Query, Load::Watch, Load::Command] {
        for (greedy, limit) in [(1, 64), (8, 256 + 8)] {
            let waits = waits(1, load, Duration::ZERO, greedy, 0);
            assert!(waits.iter().all(|wait| *wait <= limit), "{load:?}, {greedy} connections: {waits:?}");
        }
    }
}

/// The limits are the widest windows in the guide's page of limits. A server forgets a client that is idle for 10 s.
#[test]
fn h15_cheap_commands_earn_no_credit_for_a_burst_of_expensive_ones() {
    for (idle, limit) in [(Duration::ZERO, 64), (15 * SECOND, 256)] {
        let waits = waits(1, Load::Command, idle, 1, 1_000);
        assert!(waits.iter().all(|wait| *wait <= limit), "idle for {idle:?}: {waits:?}");
    }
}

/// The commands in the window take five seconds, which is longer than a read waits for a state machine that hangs.
#[test]
fn a_read_is_answered_behind_a_steady_backlog_of_expensive_commands() {
    let outcome = os::run(Config::new(1), |os| {
        machine(&os, 1).start_process("server").spawn("main", || {
            let builder = Server::open("/data").listen(ADDRESSES[0]).insecure().logger(discard());
            builder
                .configure(|config| config.disk.segment_bytes = 64 << 10)
                .start(Slow::default())
                .unwrap()
                .wait()
        });
        let modest = Client::<Slow>::builder([ADDRESSES[0]]).timeout(15 * SECOND).connect();
        modest.call(0).unwrap();
        let connect = |_| RawClient::connect(ADDRESSES[0], &TcpOptions::default(), 60 * SECOND).unwrap();
        let (mut greedy, expensive) =
            (Vec::from_iter((0..8).map(connect)), quorate::typed::encode(&20_u64).unwrap());
        for greedy in &mut greedy {
            greedy.send_load(GroupId::MAIN, Load::Command, &expensive, 1_024).unwrap();
        }
        sleep(SECOND);
        modest.query(0).unwrap();
    });
    assert_eq!(outcome.result, Ok(()));
}
