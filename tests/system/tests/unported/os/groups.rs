//! A group that has failed, has a new version or is idle, while servers come and go.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate::{Replicated, Server, ServerBuilder, admin::Admin, client::Client, logging::discard};
use quorate_simulator::{
    disk::{Fault, Operation},
    os::{self, Config, Machine, Os, Process, sleep},
};
use serde::{Deserialize, Serialize};

use crate::{SECOND, cluster::ADDRESSES, machine};

const FOURTH: &str = "10.0.0.4:7000";

#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    version: u32,
    /// The rest of a lease.
    lease: Duration,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Version,
    Lease(Duration),
    Panic,
}

impl Replicated for State {
    type Command = Command;
    type Reply = (u32, Duration);
    const VERSION: u32 = 2;

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Version => {}
            Command::Lease(time) => self.lease = time,
            // The simulator does not report this kind of panic.
            Command::Panic => std::panic::resume_unwind(Box::new("a bug")),
        }
        (self.version, self.lease)
    }

    fn query(&self, _: &Command) -> Option<Self::Reply> {
        Some((self.version, self.lease))
    }

    fn begin_version(&mut self, version: u32) {
        self.version = version;
    }

    fn advance_time(&mut self, passed: Duration) {
        self.lease = self.lease.saturating_sub(passed);
    }

    fn next_deadline(&self) -> Option<Duration> {
        Some(self.lease).filter(|lease| !lease.is_zero())
    }
}

/// A server, and the process that runs it.
struct Running(Process, Arc<Mutex<Option<Arc<Server<State>>>>>);

impl Running {
    fn start(machine: &Machine, enter: fn(ServerBuilder<State>) -> ServerBuilder<State>) -> Self {
        let (running, host) = (Self(machine.start_process("server"), Arc::default()), machine.host());
        let slot = Arc::clone(&running.1);
        running.0.spawn("main", move || {
            let builder = Server::open("/data").listen(format!("{host}:7000")).insecure().logger(discard());
            let builder = builder.configure(|config| config.disk.segment_bytes = 64 << 10);
            let server = Arc::new(enter(builder).start(State::default()).unwrap());
            *slot.lock() = Some(Arc::clone(&server));
            server.wait()
        });
        running
    }

    /// Runs `action` in the process of the server.
    fn run<T: Send + 'static>(&self, action: impl FnOnce(&Server<State>) -> T + Send + 'static) -> T {
        let server = self.1.lock().clone().unwrap();
        self.0.spawn("action", move || action(&server)).join().unwrap()
    }
}

fn create(builder: ServerBuilder<State>) -> ServerBuilder<State> {
    builder.cluster(ADDRESSES)
}

/// Runs `main` with three servers, when version 2 is active on all of them.
fn with_cluster(main: impl Fn(&Os, &[Machine], Vec<Running>)) {
    for seed in 0..3 {
        let outcome = os::run(Config::new(seed), |os| {
            let machines: Vec<_> = (1..=3).map(|number| machine(&os, number)).collect();
            let servers = machines.iter().map(|machine| Running::start(machine, create)).collect();
            sleep(15 * SECOND);
            assert_eq!(client().call(Command::Version).unwrap().0, 2);
            main(&os, &machines, servers);
        });
        assert_eq!(outcome.result, Ok(()), "seed {seed}");
    }
}

fn client() -> Client<State> {
    Client::builder(ADDRESSES).connect()
}

#[test]
fn servers_are_added_and_removed_while_the_main_group_has_failed() {
    with_cluster(|os, _, servers| {
        client().call(Command::Panic).unwrap_err();
        let fourth = Running::start(&machine(os, 4), |builder| builder.join(ADDRESSES[0]));
        sleep(SECOND);
        let admin = Admin::builder([ADDRESSES[1], FOURTH]).connect();
        admin.promote(FOURTH).wait(60 * SECOND).unwrap();
        admin.remove(ADDRESSES[0]).wait(60 * SECOND).unwrap();

        // A server that is lost cannot promise that it has not applied the command.
        servers[2].0.kill();
        let index = fourth.run(|server| server.status().unwrap().failure.unwrap().index);
        let refusal = admin.group("main").skip(index).wait(60 * SECOND).unwrap_err().to_string();
        assert!(refusal.contains("remove it first"), "{refusal}");
        admin.remove(ADDRESSES[2]).wait(60 * SECOND).unwrap();
        admin.group("main").skip(index).wait(60 * SECOND).unwrap();
        fourth.run(|server| server.call(Command::Version)).unwrap();
    });
}

#[test]
fn a_new_group_begins_with_the_version_of_its_servers_even_if_one_is_down() {
    with_cluster(|_, _, servers| {
        servers[2].0.kill();
        let start = |server: &Server<State>| server.group("new").start(State::default()).unwrap();
        let (_first, second) = (servers[0].run(start), servers[1].run(start));
        let (read, reply) =
            servers[1].run(move |_| (second.query(Command::Version), second.call(Command::Version)));
        assert_eq!((read.unwrap().0, reply.unwrap().0), (2, 2));
    });
}

/// The leader drops a forwarded command whose id it has seen before.
#[test]
fn a_follower_forwards_commands_again_after_its_replica_was_restarted() {
    with_cluster(|_, _, servers| {
        let at = servers
            .iter()
            .position(|server| {
                server.run(|it| it.status().unwrap().core.leader != Some(it.status().unwrap().core.id))
            })
            .unwrap();
        let call = |server: &Server<State>| (0..50).try_for_each(|_| server.call(Command::Version).map(drop));
        servers[at].run(call).unwrap();
        let admin = Admin::builder(ADDRESSES).connect();
        admin
            .group("main")
            .replica(ADDRESSES[at])
            .rebuild_from(ADDRESSES[(at + 1) % 3])
            .wait(60 * SECOND)
            .unwrap();
        servers[at].run(call).unwrap();
    });
}

#[test]
fn a_lease_ends_while_idle_servers_are_restarted_in_turn() {
    const LEASE: Duration = Duration::from_secs(15);
    with_cluster(|os, machines, mut servers| {
        let (client, begin) = (client(), os.now());
        client.call(Command::Lease(LEASE)).unwrap();
        for at in (0..3).cycle() {
            servers[at].run(Server::stop).unwrap();
            servers[at].0.kill();
            servers[at] = Running::start(&machines[at], create);
            sleep(SECOND);
            if client.query(Command::Version).unwrap().1.is_zero() {
                break;
            }
            assert!(os.now() - begin < 2 * LEASE, "the lease is still held");
        }
        assert!(os.now() - begin >= LEASE, "the lease has ended early");
    });
}

#[test]
fn a_group_with_wrong_settings_is_not_created() {
    with_cluster(|_, _, servers| {
        let groups = servers[0].run(|server| {
            let builder = server.group("wrong").configure(|config| config.raft.election_ticks = 0);
            builder.start(State::default()).unwrap_err();
            server.groups()
        });
        assert!(groups.is_empty());
    });
}

#[test]
fn a_replica_is_not_rebuilt_from_one_that_has_failed() {
    with_cluster(|_, _, _servers| {
        client().call(Command::Panic).unwrap_err();
        sleep(SECOND);
        let mut rebuild = Admin::builder(ADDRESSES)
            .connect()
            .group("main")
            .replica(ADDRESSES[0])
            .rebuild_from(ADDRESSES[1]);
        let refusal = rebuild.wait(SECOND).unwrap_err().to_string();
        assert!(refusal.contains("because its state has failed"), "{refusal}");
    });
}

/// The last server may still believe that it leads the metadata, and then finds no majority for the lookup.
#[test]
fn an_operator_is_told_that_there_is_no_leader_right_after_the_majority_was_lost() {
    for (last, address) in ADDRESSES.into_iter().enumerate() {
        with_cluster(|_, _, mut servers| {
            let _last = servers.remove(last);
            servers.iter().for_each(|server| server.0.kill());
            let mut transfer = Admin::builder([address]).connect().group("main").transfer(address);
            let error = transfer.wait(60 * SECOND).unwrap_err().to_string();
            assert!(error.contains(&format!("{address}: it knows no leader")), "{error}");
        });
    }
}

/// A rebuild restarts the replica, which opens its new snapshot.
#[test]
fn a_restart_that_lacks_a_file_descriptor_is_repeated() {
    with_cluster(|_, machines, servers| {
        let admin = Admin::builder(ADDRESSES).connect();
        for _ in 0..20 {
            machines[0].disk().fail_some(Operation::Open, Fault::NoDescriptors, 3);
            let _may_fail =
                admin.group("main").replica(ADDRESSES[0]).rebuild_from(ADDRESSES[1]).wait(60 * SECOND);
            machines[0].disk().stop_failing();
            sleep(SECOND);
            let replicas = admin.status().unwrap().servers.pop_first().unwrap().1.main;
            assert_ne!(replicas.role, quorate::admin::ReplicaRole::Stopped);
            servers[0].run(|server| server.call(Command::Version)).unwrap();
        }
    });
}

/// Each timestamp leads to a comparison, whose entry must not be taken for a client's command.
#[test]
fn a_group_that_is_idle_writes_ever_fewer_entries() {
    with_cluster(|_, _, servers| {
        client().call(Command::Lease(100_000 * SECOND)).unwrap();
        let [before, after] = [0; 2].map(|_| {
            sleep(600 * SECOND);
            servers[0].run(|server| server.server_status().main.last)
        });
        assert!(after - before <= 20, "{} entries in ten minutes", after - before);
    });
}
