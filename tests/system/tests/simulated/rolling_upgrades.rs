//! Tests rolling upgrades to an application version that adds a command.

use std::{
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate::{Replicated, Server, client::CallError, internals::env::random_u64};
use quorate_simulator::{
    Random,
    disk::Unsynced,
    os::{Machine, Process},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::support::*;

/// Counts its commands, whatever they are. `VERSION` is the latest version that the program knows.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(bound = "")]
struct Counter<C, const VERSION: u32> {
    count: u64,
    version: u32,
    commands: PhantomData<fn(C)>,
}

impl<C, const VERSION: u32> Replicated for Counter<C, VERSION>
where
    C: Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + 'static,
{
    type Command = C;
    type Reply = u64;
    type Query = ();
    type Answer = ();
    const VERSION: u32 = VERSION;

    fn introduced_in(command: &C) -> u32 {
        if *command == C::default() { 1 } else { VERSION }
    }

    fn query(&self, (): ()) {}

    fn apply(&mut self, _command: C) -> u64 {
        self.count += 1;
        self.count
    }

    fn begin_version(&mut self, version: u32) {
        self.version = version;
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
enum OldCommand {
    #[default]
    Count,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
enum NewCommand {
    #[default]
    Count,
    Erase,
}

type Old = Counter<OldCommand, 1>;
type New = Counter<NewCommand, 2>;
/// The author of this program has added a command, but has forgotten to increase the version.
type Unversioned = Counter<NewCommand, 1>;

fn old_cluster() -> [Process; 3] {
    let servers = cluster_on_machines::<Old>(|builder| builder);
    assert_eq!(call(NewCommand::Count), Ok(1));
    servers.map(|server| server.process)
}

fn restart<S: Replicated + Default>(machine: &Machine) -> ServerProcess<S> {
    start_on_machine(machine, |builder| builder.cluster(ON_MACHINES)).join().unwrap().unwrap()
}

fn call(command: NewCommand) -> Result<u64, CallError> {
    client::<New>(&ON_MACHINES).call(command)
}

fn transfer_to(at: usize) {
    admin(&ON_MACHINES).group("main").transfer(ON_MACHINES[at]).wait(TIMEOUT).unwrap();
}

/// Returns the number of servers that say that they must be updated.
fn outdated() -> usize {
    let servers = admin(&ON_MACHINES).status().unwrap().servers;
    servers
        .values()
        .filter(|server| format!("{server:?}").contains("upgrade this server to a version that recognizes"))
        .count()
}

/// Starts the new program, which sends the new command again and again, and records whether that succeeds.
fn update_and_erase(machine: &Machine, has_erased: &Arc<AtomicBool>) -> Process {
    let (server, has_erased) = (restart::<New>(machine), Arc::clone(has_erased));
    server.spawn(move |server| {
        while server.call(NewCommand::Erase).is_err() {
            sleep(SECOND / 2);
        }
        has_erased.store(true, Ordering::Relaxed);
    });
    server.process
}

#[test]
fn new_command_waits_for_last_upgrade_despite_rollbacks() {
    simulate(|| {
        let (mut processes, mut random) = (old_cluster(), Random::new(random_u64(), "updates"));
        let (last, has_erased) = (random.index(3), Arc::default());
        for step in 0..7 {
            let at = if step < 2 { (last + 1 + step) % 3 } else { random.index(3) };
            let machine = processes[at].machine();
            if random.per_mille(500) {
                processes[at].kill();
            } else {
                machine.power_off(Unsynced::Random);
            }
            sleep(random.duration(Duration::ZERO, SECOND));
            processes[at] = if at != last && (step < 2 || random.per_mille(800)) {
                update_and_erase(&machine, &has_erased)
            } else {
                restart::<Old>(&machine).process
            };
            if step == 1 {
                // Only a leader with the new program can begin the new version too early.
                transfer_to(at);
            }
            sleep(2 * SECOND);
            call(NewCommand::Count).unwrap();
        }
        assert_eq!((has_erased.load(Ordering::Relaxed), outdated()), (false, 0));
        for process in processes {
            process.kill();
            restart::<New>(&process.machine());
        }
        call(NewCommand::Erase).unwrap();
    });
}

#[test]
fn unversioned_command_halts_old_replicas_until_upgrade() {
    simulate(|| {
        let processes = old_cluster();
        let update = |process: &Process| {
            process.kill();
            restart::<Unversioned>(&process.machine());
        };
        update(&processes[0]);
        transfer_to(0);
        assert_eq!(call(NewCommand::Erase), Ok(2));
        sleep(2 * SECOND);
        assert_eq!(outdated(), 2);
        processes[1..].iter().for_each(update);
        transfer_to(1);
        assert_eq!((call(NewCommand::Count), outdated()), (Ok(3), 0));
    });
}

#[test]
fn new_group_starts_at_latest_version_with_server_down() {
    simulate(|| {
        let servers = cluster_with::<New, 3>(&addresses(), |_| {});
        // Each server reports its versions to the cluster, as soon as that has a leader.
        servers[2].admin().wait_until(|status| status.health.problems.is_empty()).unwrap();
        sleep(SECOND);
        servers[2].stop().unwrap();
        let start = |server: &Server<New>| server.group("new").start(New::default()).unwrap();
        let [_first, second] = [&servers[0], &servers[1]].map(start);
        assert_eq!((second.read(|counter| counter.version), second.call(NewCommand::Erase)), (Ok(2), Ok(1)));
    });
}
