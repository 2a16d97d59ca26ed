//! Tests code paths that random plans rarely reach, by injecting corruption or a power failure at each disk
//! operation.

use std::{path::Path, time::Duration};

use quorate::{
    Server,
    log::{FileSystem as _, OpenMode},
    recovery::RecoveryPlan,
    server::ServerError,
};
use quorate_simulator::{
    commands::{Command, Known},
    context::names::ip,
    disk::{Fault, Unsynced},
    ledger::Ledger,
    os::{self, Machine},
};

/// Starts a server, applies a command, and cuts the power. Returns the cluster ID and the number of applied
/// commands, or `None` if an injected power failure came first.
fn run_server(
    machine: &Machine,
    directory: &'static str,
    joins: bool,
) -> Option<Result<(u64, u64), ServerError>> {
    let task = machine.start_process("server").spawn("main", move || {
        let builder = Server::builder(directory).listen(format!("{}:7000", ip(0, 1))).insecure();
        let builder = if joins {
            builder.join(format!("{}:7001", ip(0, 1))).timeout(Duration::from_secs(1))
        } else {
            builder
        };
        let builder = builder
            .logger(quorate::logging::discard())
            .configure(|config| config.disk.segment_bytes = 1 << 16);
        let server = builder.start(Ledger::<1>::default())?;
        let result = (
            server.cluster_id(),
            server.call(Known::try_from(Command::Append(0)).unwrap()).unwrap().position,
        );
        // Keep the server running, because dropping it would shut it down gracefully.
        os::spawn("owner", move || server.wait());
        Ok(result)
    });
    let result = task.join();
    machine.power_off(Unsynced::Random);
    machine.disk().stop_failing();
    result
}

/// Runs `scenario` with a power failure at disk operation 1, 2, and so on. Stops when the scenario returns
/// false, which means that it finished before that operation.
fn at_every_operation(scenario: fn(&Machine, u64) -> bool) {
    let has_failed = |operation: &u64| {
        let outcome =
            os::run(os::Config::new(*operation), |os| scenario(&os.add_machine("m1", ip(0, 1)), *operation));
        outcome.result.unwrap_or_else(|failure| panic!("operation {operation}: {failure}"))
    };
    assert!((1..).take_while(has_failed).count() > 10);
}

#[test]
fn server_keeps_identity_after_any_power_failure() {
    at_every_operation(|machine, operation| {
        machine.disk().fail_at(operation, Fault::Crash);
        let first = run_server(machine, "/data/server", false).map(Result::unwrap);
        let again = run_server(machine, "/data/server", false).unwrap().unwrap();
        assert!(first.is_none_or(|(cluster, _)| again == (cluster, 2)));
        first.is_none()
    });
}

#[test]
fn recovery_is_atomic_across_power_failure() {
    at_every_operation(|machine, operation| {
        run_server(machine, "/old", false).unwrap().unwrap();
        let disk = machine.disk();
        let recovering = machine.start_process("tool").spawn("main", move || {
            let plan = RecoveryPlan::of(["/old"]).unwrap();
            disk.fail_at(disk.statistics().operations() + operation, Fault::Crash);
            plan.execute("/new", |_, _| ()).unwrap();
        });
        let is_done = recovering.join().is_some();
        machine.power_off(Unsynced::Random);
        machine.disk().stop_failing();
        match run_server(machine, "/new", true).unwrap() {
            Ok((_, commands)) => assert_eq!(commands, 2),
            // The recovery had not started or had not finished.
            Err(ServerError::TimedOut { .. } | ServerError::DirectoryUnfinished(_)) => assert!(!is_done),
            Err(error) => panic!("{error}"),
        }
        !is_done
    });
}

#[test]
fn server_starts_with_bad_blocks_in_small_files() {
    let outcome = os::run(os::Config::new(1), |os| {
        let machine = os.add_machine("m1", ip(0, 1));
        let (cluster, _) = run_server(&machine, "/data", false).unwrap().unwrap();
        // A server without peers does not write the `incarnations` file, so create it here.
        let (disk, incarnations) = (machine.disk(), Path::new("/data/incarnations"));
        disk.open(incarnations, OpenMode::CreateNew).unwrap().write_all_at(b"n2", 0).unwrap();
        for path in [incarnations, Path::new("/data/identity")] {
            disk.make_unreadable(path, 0).unwrap();
        }
        assert_eq!(run_server(&machine, "/data", false).unwrap().unwrap(), (cluster, 2));
        // The power failure may have restored the corrupt `incarnations` file.
        assert!(disk.corrupt_files().iter().all(|path| path == incarnations));
    });
    outcome.result.unwrap_or_else(|failure| panic!("{failure}"));
}
