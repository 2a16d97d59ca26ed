//! How long a client waits when the leader fails. The time is simulated, so it does not depend on the load of this machine.

use std::{sync::Arc, time::Duration};

use quorate::{Server, client::Client, consensus::StateRole};
use quorate_simulator::os::{self, Config, Os, Process, sleep};

use crate::{
    SECOND,
    cluster::{ADDRESSES, Sum},
    machine,
};

/// Less than a tick. A client that waits for a timer of the servers, or for one of its longer pauses, needs more.
const PROMPT: Duration = Duration::from_millis(40);

type Running = (Process, Arc<Server<Sum>>);

/// The times from the failure to the election, and to the reply to the next command.
#[derive(PartialEq, Debug)]
struct Failover {
    elected: Duration,
    answered: Duration,
}

fn leads((_, server): &Running) -> bool {
    server.status().unwrap().core.role == StateRole::Leader
}

fn start(os: &Os, lease_reads: bool) -> Vec<Running> {
    let starting = [1, 2, 3].map(|number| {
        let process = machine(os, number).start_process("server");
        let started = process.spawn("start", move || {
            let builder = Server::open("/data").listen(ADDRESSES[usize::from(number) - 1]).insecure();
            let builder = builder.configure(|config| {
                (config.disk.segment_bytes, config.raft.lease_reads) = (64 << 10, lease_reads);
            });
            Arc::new(builder.cluster(ADDRESSES).start(Sum::default()).unwrap())
        });
        (process, started)
    });
    starting.map(|(process, started)| (process, started.join().unwrap())).into()
}

/// Lets the leader `fail` while a client uses it, with several seeds.
fn fail_over(lease_reads: bool, fail: fn(&Running)) -> impl Iterator<Item = Failover> {
    let run = move |os: Os| {
        let mut servers = start(&os, lease_reads);
        let client = Client::<Sum>::builder(ADDRESSES).connect();
        assert_eq!(client.call(1), Ok(1));
        sleep(SECOND / 7);
        let leader = servers.remove(servers.iter().position(leads).unwrap());
        let (begin, clock, others) = (os.now(), os.clone(), servers.clone());
        fail(&leader);
        let election = os::spawn("observer", move || {
            while !others.iter().any(leads) {
                sleep(SECOND / 1_000);
            }
            clock.now()
        });
        assert_eq!(client.call(1), Ok(2));
        let answered = os.now().saturating_sub(begin);
        let failover = Failover { elected: election.join().unwrap().saturating_sub(begin), answered };
        drop(client);
        servers.iter().chain([&leader]).for_each(|(process, _)| process.kill());
        failover
    };
    (0..3).map(move |seed| os::run(Config::new(seed), run).result.unwrap())
}

#[test]
fn a_leader_that_is_killed_is_replaced_within_a_few_round_trips() {
    for failover in fail_over(false, |(process, _)| process.kill()) {
        assert!(failover.answered < PROMPT, "{failover:?}");
    }
}

#[test]
fn a_leader_that_is_stopped_hands_over_within_a_few_round_trips() {
    // With leases, a hint has no effect, so only the transfer can be this fast.
    let stop = |(process, server): &Running| {
        let server = Arc::clone(server);
        process.spawn("stop", move || server.stop().unwrap());
        sleep(SECOND / 10_000);
    };
    for failover in fail_over(true, stop) {
        assert!(failover.answered.max(failover.elected) < PROMPT, "{failover:?}");
    }
}

#[test]
fn a_client_learns_of_a_leader_that_is_elected_after_a_timeout_at_once() {
    let (silent, leased) =
        (fail_over(false, |(process, _)| process.pause()), fail_over(true, |(process, _)| process.kill()));
    for failover in silent.chain(leased) {
        assert!(failover.elected > SECOND / 3, "{failover:?}");
        assert!(failover.answered < failover.elected + PROMPT, "{failover:?}");
    }
}
