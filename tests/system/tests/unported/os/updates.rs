//! Rolling updates to a program with a new command.

use std::{marker::PhantomData, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate::{Replicated, Server, admin::Admin, client::Client, logging::discard};
use quorate_simulator::{
    Random,
    disk::Unsynced,
    os::{self, Config, Machine, Process, sleep},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{SECOND, machine};

const ADDRESSES: [&str; 3] = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"];

/// Counts its commands, whatever they are.
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "")]
struct Counter<C>(u64, PhantomData<fn(C)>);

impl<C: Commands> Replicated for Counter<C> {
    type Command = C;
    type Reply = u64;
    const VERSION: u32 = C::VERSION;

    fn introduced_in(command: &C) -> u32 {
        command.introduced_in()
    }

    fn apply(&mut self, _command: C) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// The commands of one program.
trait Commands: Clone + Serialize + DeserializeOwned + Send + 'static {
    const VERSION: u32 = 1;

    fn introduced_in(&self) -> u32 {
        1
    }
}

#[derive(Clone, Serialize, Deserialize)]
enum Old {
    Count,
}

impl Commands for Old {}

#[derive(Clone, Serialize, Deserialize)]
enum New {
    Count,
    Erase,
}

impl Commands for New {
    const VERSION: u32 = 2;

    fn introduced_in(&self) -> u32 {
        match self {
            Self::Count => 1,
            Self::Erase => 2,
        }
    }
}

/// The same commands as [`New`], but their author has forgotten to increase the version.
#[derive(Clone, Serialize, Deserialize)]
enum Unversioned {
    Count,
    Erase,
}

impl Commands for Unversioned {}

/// How often `Erase` has succeeded.
type Erased = Arc<Mutex<u64>>;

/// Starts a server, which sends `command` again and again from its first moment on.
fn start<C: Commands>(machine: &Machine, command: Option<(C, Erased)>) -> Process {
    let (process, host) = (machine.start_process("server"), machine.host());
    process.spawn("main", move || {
        let builder = Server::open("/data").listen(format!("{host}:7000")).insecure().logger(discard());
        let builder = builder.configure(|config| config.disk.segment_bytes = 64 << 10);
        let server = builder.cluster(ADDRESSES).start(Counter::<C>(0, PhantomData)).unwrap();
        while let Some((command, erased)) = &command {
            let succeeded = server.call(command).is_ok();
            *erased.lock() += u64::from(succeeded);
            sleep(SECOND / 2);
        }
        server.wait()
    });
    process
}

fn client() -> Client<Counter<New>> {
    Client::builder(ADDRESSES).timeout(60 * SECOND).connect()
}

/// Returns the number of servers that say that they must be updated.
fn outdated() -> usize {
    let servers = Admin::builder(ADDRESSES).connect().status().unwrap().servers;
    servers.values().filter(|server| format!("{server:?}").contains("Update this server")).count()
}

fn run(seed: u64, scenario: impl FnOnce([Machine; 3], [Process; 3])) {
    let outcome = os::run(Config::new(seed), |os| {
        let machines = [1, 2, 3].map(|number| machine(&os, number));
        let processes = machines.each_ref().map(|machine| start::<Old>(machine, None));
        assert_eq!(client().call(New::Count), Ok(1));
        scenario(machines, processes);
    });
    assert_eq!(outcome.result, Ok(()), "run it again: QUORATE_SEED={seed} cargo test --test os updates");
}

#[test]
fn a_new_command_waits_for_the_last_server_in_any_order_of_updates_and_rollbacks() {
    let number = |name| std::env::var(name).ok().map(|number| number.parse().unwrap());
    for seed in number("QUORATE_SEED").map_or(1..=number("QUORATE_SEEDS").unwrap_or(3), |seed| seed..=seed) {
        run(seed, |machines, mut processes| {
            let (mut random, erased) = (Random::new(seed, "updates"), Erased::default());
            let last = random.index(3);
            for step in 0..7 {
                let at = if step < 2 { (last + 1 + step) % 3 } else { random.index(3) };
                if random.per_mille(500) {
                    processes[at].kill();
                } else {
                    machines[at].power_off(Unsynced::Random);
                }
                sleep(random.duration(Duration::ZERO, SECOND));
                processes[at] = if at != last && (step < 2 || random.per_mille(800)) {
                    start(&machines[at], Some((New::Erase, Arc::clone(&erased))))
                } else {
                    start::<Old>(&machines[at], None)
                };
                sleep(2 * SECOND);
                client().call(New::Count).unwrap();
            }
            assert_eq!((*erased.lock(), outdated()), (0, 0));
            for (machine, process) in machines.iter().zip(&processes) {
                process.kill();
                start::<New>(machine, None);
            }
            client().call(New::Erase).unwrap();
        });
    }
}

#[test]
fn without_a_new_version_old_replicas_halt_and_continue_after_their_update() {
    run(1, |machines, processes| {
        processes[0].kill();
        start::<Unversioned>(&machines[0], None);
        sleep(2 * SECOND);
        Admin::builder(ADDRESSES).connect().group("main").transfer(ADDRESSES[0]).wait(60 * SECOND).unwrap();
        assert_eq!(client().call(New::Erase), Ok(2));
        sleep(2 * SECOND);
        assert_eq!(outdated(), 2);
        for at in [1, 2] {
            processes[at].kill();
            start::<Unversioned>(&machines[at], None);
        }
        sleep(5 * SECOND);
        Admin::builder(ADDRESSES).connect().group("main").transfer(ADDRESSES[1]).wait(60 * SECOND).unwrap();
        assert_eq!((client().call(New::Count), outdated()), (Ok(3), 0));
    });
}
