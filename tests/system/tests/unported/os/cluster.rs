//! Real servers, a real client and a real admin.

use std::{net::IpAddr, sync::Arc};

use quorate::{Replicated, Server, admin::Admin, client::Client, recovery, transport::tcp::Secret};
use quorate_simulator::{
    disk::{Fault, Operation, Unsynced},
    os::{self, Config, Machine, Os, Outcome, Process, Task, sleep},
};
use serde::{Deserialize, Serialize};
use slog::{Drain, Logger, Never, OwnedKVList, Record, o};

use crate::{SECOND, machine};

pub(crate) const ADDRESSES: [&str; 3] = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"];

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Sum(u64);

impl Replicated for Sum {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

/// Writes log messages to the trace.
struct ToTrace(Os);

impl Drain for ToTrace {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        self.0.trace(|| record.msg().to_string());
        Ok(())
    }
}

fn secret() -> Secret {
    Secret::from_bytes("the secret of the simulated cluster").unwrap()
}

/// Starts a server with the group "more". The task ends when both have started, and the process keeps them running.
fn start(os: &Os, machine: &Machine, cluster: &'static [&str]) -> (Process, Task<()>) {
    let (process, host): (_, IpAddr) = (machine.start_process("server"), machine.host());
    let logger = Logger::root(ToTrace(os.clone()), o!());
    let started = process.spawn("start", move || {
        let builder = Server::open("/data").listen(format!("{host}:7000")).secret(secret()).logger(logger);
        // The log fills each new segment with zeros, and the default size would take most of the time.
        let builder = builder.configure(|config| config.disk.segment_bytes = 64 << 10);
        let server = builder.cluster(cluster.iter().copied()).start(Sum::default()).unwrap();
        let group = server.group("more").start(Sum::default()).unwrap();
        os::spawn("main", move || {
            let _group = group;
            server.wait()
        });
    });
    (process, started)
}

/// Adds 1 to the main group and 10 to the other one, and returns both sums.
fn add(addresses: &[&str]) -> (u64, u64) {
    let client =
        Client::<Sum>::builder(addresses.iter().copied()).secret(secret()).timeout(60 * SECOND).connect();
    (client.call(1).unwrap(), client.group::<Sum>("more").call(10).unwrap())
}

fn scenario(os: &Os) {
    let machines = [1, 2, 3].map(|number| machine(os, number));
    let started = machines.each_ref().map(|machine| start(os, machine, &ADDRESSES));
    let processes = started.map(|(process, started)| started.join().map(|()| process).unwrap());
    assert_eq!(add(&ADDRESSES), (1, 10));

    processes[0].kill();
    assert_eq!(add(&ADDRESSES), (2, 20));
    start(os, &machines[0], &ADDRESSES).1.join().unwrap();
    machines[1].power_off(Unsynced::Random);
    assert_eq!(add(&ADDRESSES), (3, 30));
    start(os, &machines[1], &ADDRESSES).1.join().unwrap();
    sleep(5 * SECOND);

    let fourth = machine(os, 4);
    let restored = fourth.start_process("admin").spawn("main", || {
        let admin = Admin::builder(ADDRESSES).secret(secret()).connect();
        admin.group("main").transfer(ADDRESSES[1]).wait(60 * SECOND).unwrap();
        admin.backup("/backup").wait(60 * SECOND).unwrap();
        recovery::Backup::open("/backup").unwrap().restore("/data", |_| {}).unwrap();
    });
    restored.join().unwrap();
    assert_eq!(add(&ADDRESSES), (4, 40));
    start(os, &fourth, &["10.0.0.4:7000"]).1.join().unwrap();
    assert_eq!(add(&["m4:7000"]), (4, 40), "the restored cluster has only what was in the backup");
}

fn run(seed: u64, keep_trace: bool) -> Outcome<()> {
    let outcome = os::run(Config { keep_trace, ..Config::new(seed) }, |os| scenario(&os));
    assert_eq!(outcome.result, Ok(()), "seed {seed}:\n{}", outcome.trace.join("\n"));
    assert_eq!(outcome.leaked_threads, [""; 0], "seed {seed}");
    outcome
}

#[test]
fn a_seed_repeats_the_run_of_a_cluster_with_crashes_and_a_restored_backup() {
    let (first, again) = std::thread::scope(|scope| {
        let again = scope.spawn(|| run(1, true));
        (run(1, true), again.join().unwrap())
    });
    assert_eq!(first.trace.iter().zip(&again.trace).find(|(one, other)| one != other), None);
    assert_eq!(first.digest, again.digest);
    assert_eq!(first.digest, run(1, false).digest, "neither an earlier run nor the trace has an effect");
    assert_ne!(first.trace, run(2, true).trace);
}

/// The power fails on all servers while they write the same command, often after its record and before its entry.
#[test]
fn a_power_failure_on_all_servers_needs_no_operator() {
    let has_discarded = |cluster: &'static [&str], seed| {
        let outcome = os::run(Config { keep_trace: true, ..Config::new(seed) }, |os| {
            let machines: Vec<_> = (1..).zip(cluster).map(|(number, _)| machine(&os, number)).collect();
            let start_all = || {
                let started: Vec<_> = machines.iter().map(|machine| start(&os, machine, cluster)).collect();
                started.into_iter().for_each(|(_, started)| started.join().unwrap());
            };
            start_all();
            assert_eq!(add(cluster), (1, 10));
            let client = Client::<Sum>::builder(cluster.iter().copied()).secret(secret()).connect();
            client.call(0).unwrap();
            sleep(SECOND);
            machines.iter().for_each(|machine| machine.disk().fail_next(Operation::SyncData, Fault::Crash));
            let _unknown = client.call_async(0).wait(SECOND);
            machines.iter().for_each(|machine| machine.power_off(Unsynced::Random));
            start_all();
            assert_eq!(add(cluster), (2, 20));
        });
        assert_eq!(outcome.result, Ok(()), "seed {seed}:\n{}", outcome.trace.join("\n"));
        outcome.trace.iter().any(|line| line.contains("in the last write before a crash"))
    };
    for cluster in [&ADDRESSES[..1], &ADDRESSES] {
        assert!(
            (0..200).filter(|seed| has_discarded(cluster, *seed)).nth(1).is_some(),
            "no seed has lost the entry everywhere"
        );
    }
}

/// The first attempt ends after some seconds with an unknown outcome, when the leader finds that it is alone.
#[test]
fn a_call_uses_its_whole_timeout_after_a_slow_attempt() {
    let outcome = os::run(Config::new(1), |os| {
        let machines = [1, 2, 3].map(|number| machine(&os, number));
        let started = machines.each_ref().map(|machine| start(&os, machine, &ADDRESSES));
        let processes = started.map(|(process, started)| started.join().map(|()| process).unwrap());
        Admin::builder(ADDRESSES)
            .secret(secret())
            .connect()
            .group("main")
            .transfer(ADDRESSES[0])
            .wait(60 * SECOND)
            .unwrap();
        let client = Client::<Sum>::builder(ADDRESSES).secret(secret()).timeout(10 * SECOND).connect();
        client.call(1).unwrap();
        processes[1..].iter().for_each(Process::kill);
        let begin = os.now();
        assert!(client.call(1).unwrap_err().may_have_taken_effect());
        os.now().saturating_sub(begin)
    });
    let waited = outcome.result.unwrap();
    assert!(waited > 9 * SECOND, "{waited:?} of simulated time");
}

/// A state that tells whether a copy of it still exists.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counted {
    #[serde(skip)]
    copies: Arc<()>,
}

impl Replicated for Counted {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}
}

#[test]
fn a_killed_server_is_freed_wherever_it_is_kept() {
    for is_kept_by_the_test in [false, true] {
        crate::check(|os| {
            let (process, state) = (machine(&os, 1).start_process("server"), Counted::default());
            let (copy, logger) = (state.clone(), Logger::root(ToTrace(os.clone()), o!()));
            let server = process.spawn("main", move || {
                let builder = Server::open("/data").listen(ADDRESSES[0]).secret(secret()).logger(logger);
                let builder = builder.configure(|config| config.disk.segment_bytes = 64 << 10);
                let server = builder.cluster([ADDRESSES[0]]).start(copy).unwrap();
                if !is_kept_by_the_test {
                    server.wait();
                }
                server
            });
            sleep(2 * SECOND);
            assert!(Arc::strong_count(&state.copies) > 1);
            process.kill();
            sleep(SECOND);
            drop(server);
            sleep(SECOND / 1000);
            assert_eq!(Arc::strong_count(&state.copies), 1);
            assert!(os.now() < 4 * SECOND, "dropping it has waited for a timeout");
        });
    }
}
