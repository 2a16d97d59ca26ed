//! Tests application closures and state machines that deadlock, hang or panic.

use std::{cell::Cell, panic, time::Duration};

use quorate::{
    NodeId, Replicated, Server, ServerBuilder,
    admin::ConditionKind,
    client::CallError,
    node::StopReason,
    server::{JoinError, ServerError},
};
use serde::{Deserialize, Serialize};

use crate::support::*;

#[test]
fn closure_that_waits_for_its_own_group_is_rejected() {
    simulate(|| {
        let server = server(&addresses::<1>()[0]).start(Words::default()).unwrap();
        let [own, other] = ["own", "other"].map(|name| start_on(&server, name));
        let inner = own.clone();
        let results = own.read(move |_| {
            let rejected = [
                inner.call(add("refused")),
                inner.query(count("refused")),
                inner.read(|_| 0),
                inner.wait_until(|_| Some(0)),
            ];
            (rejected, inner.call_async(add("sent")).wait(TIMEOUT), other.call(add("word")))
        });
        let (rejected, sent, of_other) = results.unwrap();
        assert_eq!(rejected, [const { Err(CallError::WouldDeadlock { was_sent: false }) }; 4]);
        assert_eq!((sent, of_other), (Err(CallError::WouldDeadlock { was_sent: true }), Ok(1)));
        assert_eq!([own.call(add("refused")), own.call(add("sent"))], [Ok(1), Ok(2)]);
    });
}

#[test]
fn blocking_server_calls_fail_inside_closure() {
    simulate_with_panics(|| {
        let server = server(&addresses::<1>()[0]).start(Words::default()).unwrap();
        let inner = server.clone();
        let results = server.read(move |_| {
            let waited = panic::catch_unwind(panic::AssertUnwindSafe(|| inner.wait()));
            let started = inner.group("new").start(Words::default()).err();
            (started, inner.admin().backup("/backup").wait(Duration::MAX), waited.is_err())
        });
        let (started, backup, has_panicked) = results.unwrap();
        assert!(matches!(started, Some(ServerError::WouldDeadlock)));
        assert!(has_panicked);
        assert!(backup.unwrap_err().to_string().contains("return first"));
    });
}

/// Stops a server with 30 groups that hang, this long after their start.
fn stop_hanging_groups(pause: Duration) {
    let server = server(&addresses::<1>()[0]).start(Words::default()).unwrap();
    let hold = Hold::new("slow");
    let hang = |number| start_on(&server, &format!("g{number}")).query_async(count("slow"));
    let _queries: Vec<_> = (0..30).map(hang).collect();
    wait_until("all groups hang", || hold.calls() == 30);
    sleep(pause);
    // The groups share the ten seconds that a state gets to end.
    let end = takes(10 * SECOND..10_100 * MILLISECOND, || server.stop());
    assert!(matches!(end, Err(StopReason::Hung(_))));
}

#[test]
fn stop_reports_groups_that_hang() {
    simulate(|| stop_hanging_groups(SECOND));
}

#[test]
fn stop_takes_no_longer_if_the_groups_have_just_started() {
    simulate(|| stop_hanging_groups(Duration::ZERO));
}

/// A state whose `clone` panics if it contains `true`, or if all states do so. A replica clones its initial state when it starts.
#[derive(Serialize, Deserialize)]
struct Brittle(bool);

thread_local! {
    static ALL_ARE_BRITTLE: Cell<bool> = const { Cell::new(false) };
    static CLONES: Cell<u32> = const { Cell::new(0) };
}

impl Clone for Brittle {
    fn clone(&self) -> Self {
        CLONES.set(CLONES.get() + 1);
        if self.0 || ALL_ARE_BRITTLE.get() { panic::resume_unwind(Box::new("a bug")) } else { Self(false) }
    }
}

impl Replicated for Brittle {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}

#[test]
fn failed_start_frees_the_port_and_the_directory() {
    simulate(|| {
        let [address] = addresses::<1>();
        let start = |state| server(&address).start(state);
        assert_contains(&start(Brittle(true)).unwrap_err(), "a bug");
        let error = server(&address).advertise("localhost").start(Brittle(false)).unwrap_err();
        assert!(error.to_string().contains("expected a single host:port"), "{error}");
        drop(start(Brittle(false)).unwrap());
    });
}

#[test]
fn state_machine_panic_during_replica_move_is_reported() {
    simulate_with_panics(|| {
        let addresses = addresses::<2>();
        let servers = cluster(&addresses);
        let _groups =
            [0, 1].map(|at| servers[at].group("brittle").on(&addresses[..1]).start(Brittle(false)).unwrap());
        ALL_ARE_BRITTLE.set(true);
        CLONES.set(0);
        let _moving = servers[0].admin().group("brittle").replica(&addresses[0]).move_to(&addresses[1]);
        sleep(5 * SECOND);
        ALL_ARE_BRITTLE.set(false);
        assert_eq!(CLONES.get(), 1, "the replica is started only once");
        let condition = eventually("the server says why", || {
            servers[1].server_status().conditions.into_iter().find(|it| it.kind == ConditionKind::Stopped)
        });
        assert_eq!(condition.group.as_deref(), Some("brittle"));
        assert_contains(&condition.message, "a bug");
        assert_eq!(servers[1].call(add("word")), Ok(1));
    });
}

#[test]
fn stop_gives_up_on_a_disk_that_hangs_while_the_server_stores_an_address() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        servers[1].run(|server| server.admin().group("main").transfer("n2").wait(TIMEOUT)).unwrap();
        servers[0].process.machine().stall_disk(true);
        // The new address makes each server write its file `identity`.
        servers[2].run(Server::stop).unwrap();
        let _moved =
            start_on_machine::<Words>(&servers[2].process.machine(), |it| it.listen("10.0.0.3:7001"));
        sleep(3 * SECOND);
        let end = servers[0].spawn(Server::stop).join_timeout(60 * SECOND).expect("the stop has ended");
        assert!(matches!(end, Some(Err(StopReason::Hung(_)))), "{end:?}");
    });
}

#[test]
fn stop_gives_up_on_a_replica_that_hangs_while_it_starts() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        servers.iter().for_each(|it| drop(it.run(|server| place_on(server, "orders", &ON_MACHINES[1..]))));
        servers[1].run(|server| server.admin().group("main").transfer("n2").wait(TIMEOUT)).unwrap();
        let hold = Hold::new(CLONE);
        let _moving = servers[1].run(|server| server.admin().group("orders").replica("n3").move_to("n1"));
        wait_until("the replica starts", || hold.calls() > 0);
        let end = servers[0].spawn(Server::stop).join_timeout(60 * SECOND).expect("the stop has ended");
        assert!(matches!(end, Some(Err(StopReason::Hung(_)))), "{end:?}");
    });
}

#[test]
fn startup_errors_are_distinguishable() {
    simulate(|| {
        let addresses @ [first, _, third] = &addresses();
        let error = |builder: ServerBuilder<Words>| builder.start(Words::default()).unwrap_err();
        for (builder, wrong) in [
            (server(first).join("localhost"), "join"),
            (server(first).cluster([first, "localhost"]), "cluster"),
            (Server::builder("/data").advertise(first), "listen"),
        ] {
            assert!(
                matches!(error(builder), ServerError::InvalidSetting { setting, .. } if setting == wrong)
            );
        }
        let [_first, _second, lost]: [Server<Words>; 3] = cluster_with(addresses, |_| {});
        assert!(matches!(error(server(third)), ServerError::DirectoryInUse(_)));
        drop(lost);
        lose_directory(&directory(third));
        assert!(matches!(
            error(server(third).join(first)),
            ServerError::Join(JoinError::AddressTaken { by: NodeId(3) })
        ));
    });
}
