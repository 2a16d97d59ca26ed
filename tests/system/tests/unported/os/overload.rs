//! How long a modest client waits behind a greedy one. The time is simulated, so the bounds need no margin for a busy
//! machine.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use quorate::{
    GroupId, Replicated, Server, ServerBuilder,
    client::Client,
    internals::{Load, RawClient, Verdict},
    logging::discard,
    transport::tcp::TcpOptions,
};
use quorate_simulator::os::{self, Config, Link, sleep};
use serde::{Deserialize, Serialize};

use crate::{SECOND, cluster::ADDRESSES, machine};

const MIB: usize = 1 << 20;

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
/// how many of those each of the next ten requests of the modest client waits, including the one that is running. `max_pending` is the size of the node's queues.
fn waits(max_pending: usize, load: Load, idle: Duration, greedy: usize, cheap: usize) -> [usize; 10] {
    let outcome = os::run(Config::new(1), |os| {
        let state = Slow::default();
        let runs = Arc::clone(&state.runs);
        machine(&os, 1).start_process("server").spawn("main", move || {
            let builder = open("/data", ADDRESSES[0]);
            builder
                .configure(|config| config.node.max_pending_requests = max_pending)
                .start(state)
                .unwrap()
                .wait()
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

/// One greedy connection has a quarter of the window. Many have the whole window, and one request each. The windows are
/// smaller than the queues of the node.
#[test]
fn h13_a_modest_client_does_not_wait_behind_the_queue_of_a_greedy_one() {
    for load in [Load::Query, Load::Watch, Load::Command] {
        for (max_pending, greedy, limit) in [(16_384, 1, 64), (16_384, 8, 256 + 8), (100, 8, 50 + 8)] {
            let waits = waits(max_pending, load, Duration::ZERO, greedy, 0);
            assert!(waits.iter().all(|wait| *wait <= limit), "{load:?}, {greedy} connections: {waits:?}");
        }
    }
}

/// The limits are the widest windows in the guide's page of limits. A server forgets a client that is idle for 10 s.
#[test]
fn h15_cheap_commands_earn_no_credit_for_a_burst_of_expensive_ones() {
    for (idle, limit) in [(Duration::ZERO, 64), (15 * SECOND, 256)] {
        let waits = waits(16_384, Load::Command, idle, 1, 1_000);
        assert!(waits.iter().all(|wait| *wait <= limit), "idle for {idle:?}: {waits:?}");
    }
}

/// The commands in the window take five seconds, which is longer than a read waits for a state machine that hangs, or for a leader.
#[test]
fn a_read_is_answered_behind_a_steady_backlog_of_expensive_commands() {
    let outcome = os::run(Config::new(1), |os| {
        machine(&os, 1).start_process("server").spawn("main", || {
            let builder = Server::open("/data").listen(ADDRESSES[0]).insecure().logger(discard());
            builder
                .configure(|config| {
                    config.disk.segment_bytes = 64 << 10;
                    // Most of the backlog is not even passed to the applier.
                    (config.raft.max_applying_bytes, config.node.request_timeout) = (100, Some(2 * SECOND));
                    config.raft.overrides.max_committed_bytes_per_ready = 100;
                })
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

fn open<S: Replicated>(directory: &str, address: &str) -> ServerBuilder<S> {
    let builder = Server::open(directory).listen(address).insecure().logger(discard());
    builder.configure(|config| config.disk.segment_bytes = 64 << 10)
}

/// Each server commits one command at a time, so a batch takes five seconds on each, and all of them 82 s.
#[test]
fn a_client_that_cannot_reach_the_leader_stops_moving_its_commands_between_slow_servers() {
    let outcome = os::run(Config::new(1), |os| {
        os.set_default_link(Link { min_latency: SECOND / 50, max_latency: SECOND / 50, ..Link::default() });
        let (machines, outside) = ([1, 2, 3].map(|number| machine(&os, number)), machine(&os, 9));
        let starts = [0, 1, 2].map(|at| {
            let builder =
                move || open("/data", ADDRESSES[at]).configure(|config| config.max_client_commands = 1);
            let start = move || builder().cluster(ADDRESSES).start(Slow::default()).unwrap();
            machines[at].start_process("server").spawn("main", start)
        });
        let servers = starts.map(|start| start.join().unwrap());
        sleep(5 * SECOND);
        let leader = servers
            .iter()
            .position(|it| it.status().unwrap().core.leader == Some(it.status().unwrap().core.id))
            .unwrap();
        os.set_refusing(outside.host(), machines[leader].host(), true);
        let client = outside.start_process("client").spawn("main", || {
            let client = Client::<Slow>::builder(ADDRESSES).connect();
            let calls: Vec<_> = (0..1_024).map(|_| client.call_async(0)).collect();
            calls.into_iter().all(|mut call| call.wait(Duration::MAX).is_ok())
        });
        assert_eq!(client.join_timeout(200 * SECOND).ok(), Some(Some(true)));
    });
    assert_eq!(outcome.result, Ok(()));
}

/// A command sets the size of the state, and a query that of its reply.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Large(Bytes);

impl Replicated for Large {
    type Command = usize;
    type Reply = Bytes;

    fn apply(&mut self, size: usize) -> Bytes {
        self.0 = vec![0; size].into();
        Bytes::new()
    }

    fn query(&self, size: &usize) -> Option<Bytes> {
        Some(vec![0; *size].into())
    }
}

#[test]
fn h12_a_server_that_forwards_requests_keeps_its_own_budget() {
    let outcome = os::run(Config::new(1), |os| {
        let starts = [(1, MIB), (2, 256 * MIB)].map(|(number, budget)| {
            machine(&os, number).start_process("server").spawn("main", move || {
                let builder =
                    open("/data", ADDRESSES[usize::from(number) - 1]).cluster(ADDRESSES[..2].iter().copied());
                let server = builder.configure(|config| config.max_client_bytes = budget).start(()).unwrap();
                let group = server.group("far").on([ADDRESSES[1]]).start(Large::default()).unwrap();
                group.call(0).unwrap();
                (server, group.id().unwrap())
            })
        });
        let [(near, group), _far] = starts.map(|start| start.join().unwrap());
        let metric = |name: &str| {
            let page = near.metrics().render();
            let line =
                page.lines().find(|line| line.starts_with("quorate_client") && line.contains(name)).unwrap();
            line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()
        };
        let mut greedy = RawClient::connect(ADDRESSES[0], &TcpOptions::default(), 60 * SECOND).unwrap();
        greedy.send_load(group, Load::Query, &quorate::typed::encode(&(MIB / 64)).unwrap(), 256).unwrap();
        sleep(SECOND / 2);
        assert!(metric("refused") > 0 && metric("disconnected") == 0);
        assert!((MIB / 2..MIB + MIB / 8).contains(&metric("quorate_client_bytes")));
        assert!(greedy.receive_load().unwrap());
    });
    assert_eq!(outcome.result, Ok(()));
}

/// For a backup, a server reads the copies of the others one after the other.
#[test]
fn a_download_waits_for_a_server_that_reads_it_late() {
    let outcome = os::run(Config::new(1), |os| {
        let start = || open("/data", ADDRESSES[0]).start(Large::default()).unwrap();
        let _server = machine(&os, 1).start_process("server").spawn("main", start).join().unwrap();
        Client::<Large>::builder([ADDRESSES[0]]).connect().call(MIB).unwrap();
        let mut reader = RawClient::connect(ADDRESSES[0], &TcpOptions::default(), 60 * SECOND).unwrap();
        reader.send(0, &[1, 2, 5]).unwrap();
        sleep(30 * SECOND);
        while reader.receive().unwrap().1 != Verdict::Served("Done".to_owned()) {}
    });
    assert_eq!(outcome.result, Ok(()));
}

/// A server without a replica could only forward the command to the same leader.
#[test]
fn a_slow_command_is_not_sent_again_while_its_leader_is_alive() {
    let outcome = os::run(Config::new(1), |os| {
        let starts = [1, 2].map(|number| {
            machine(&os, number).start_process("server").spawn("main", move || {
                let builder = open("/data", ADDRESSES[usize::from(number) - 1]);
                let server = builder.cluster(ADDRESSES[..2].iter().copied()).start(()).unwrap();
                (server.group("far").on([ADDRESSES[1]]).start(Slow::default()).unwrap(), server)
            })
        });
        let [_near, (group, _far)] = starts.map(|start| start.join().unwrap());
        let client = Client::<()>::builder([ADDRESSES[0]]).timeout(60 * SECOND).connect();
        let far = client.group::<Slow>("far");
        far.call(0).unwrap();
        sleep(SECOND);
        let last_index = || group.status().unwrap().core.last_index.0;
        let before = last_index();
        far.call(8_000).unwrap();
        last_index() - before
    });
    assert_eq!(outcome.result, Ok(1));
}

/// There are more reads than threads. Those that get a thread later must not wait for the backlog of five seconds once more.
#[test]
fn reads_in_the_background_wait_for_a_backlog_only_once() {
    let outcome = os::run(Config::new(1), |os| {
        let process = machine(&os, 1).start_process("server");
        let server = process
            .spawn("start", || open("/data", ADDRESSES[0]).start(Slow::default()).unwrap())
            .join()
            .unwrap();
        let mut greedy = RawClient::connect(ADDRESSES[0], &TcpOptions::default(), 60 * SECOND).unwrap();
        greedy
            .send_load(GroupId::MAIN, Load::Command, &quorate::typed::encode(&20_u64).unwrap(), 2_048)
            .unwrap();
        sleep(SECOND);
        let (begin, reader) = (os.now(), server.with_background_reads());
        let read = process.spawn("reader", move || {
            let reads: Vec<_> = (0..64).map(|_| reader.query_async(100)).collect();
            reads.into_iter().all(|mut read| read.wait(60 * SECOND).is_ok())
        });
        assert_eq!(read.join(), Some(true));
        let took = os.now().saturating_sub(begin);
        process.kill();
        took
    });
    let took = outcome.result.unwrap();
    assert!(took < 6 * SECOND, "{took:?}");
}
