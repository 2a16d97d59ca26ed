//! Clients and servers whose programs differ, in one process.

use std::{path::Path, thread, time::Duration};

use quorate::{Client, Replicated, Server, node::RefusalReason, server::ServerError, typed::CallError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{version_1, version_2, version_3};
use crate::{
    log::Log,
    server::free_addresses,
    wait::{PATIENCE, wait_until},
};

/// Counts its commands, whatever they are.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(bound = "")]
struct Counter<C>(u64, std::marker::PhantomData<fn(C)>);

impl<C: Clone + Serialize + DeserializeOwned + 'static> Replicated for Counter<C> {
    type Command = C;
    type Reply = u64;

    fn apply(&mut self, _command: C) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, _command: &C) -> Option<u64> {
        Some(self.0)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum Old {
    #[default]
    Count,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum New {
    #[default]
    Count,
    Erase,
}

const SHORT: Duration = Duration::from_millis(300);

fn start<R: Replicated + Default>(data: &Path, addresses: &[String], at: usize, log: &Log) -> Server<R> {
    let builder = Server::open(data.join(at.to_string())).listen(&addresses[at]).cluster(addresses);
    builder.logger(log.logger()).start(R::default()).unwrap().with_timeout(PATIENCE)
}

fn start_all<R: Replicated + Default>(data: &Path, addresses: &[String; 3], log: &Log) -> [Server<R>; 3] {
    thread::scope(|scope| {
        [0, 1, 2]
            .map(|at| scope.spawn(move || start(data, addresses, at, log)))
            .map(|server| server.join().unwrap())
    })
}

/// Repeats a call until it is refused as unknown, because under load it may also time out. It must never succeed.
fn expect_refusal(call: impl Fn() -> Result<u64, CallError>) {
    wait_until("the command is refused", || {
        let error = call().unwrap_err();
        matches!(error, CallError::NotAccepted(refusal) if refusal.reason == RefusalReason::UnknownCommand)
            && error.to_string().contains("update the program on all")
    });
}

#[test]
fn a_client_that_is_updated_first_waits_for_the_servers() {
    let (data, addresses, log) = (tempfile::tempdir().unwrap(), free_addresses::<1>(), Log::default());
    let server = start::<Counter<Old>>(data.path(), &addresses, 0, &log);
    let client = Client::<Counter<New>>::builder(addresses.clone()).timeout(PATIENCE).connect();
    assert_eq!(client.call(New::Count), Ok(1));
    let impatient = client.with_timeout(SHORT);
    expect_refusal(|| impatient.call(New::Erase));
    expect_refusal(|| impatient.query(New::Erase));

    let (mut call, mut query) = (client.call_async(New::Erase), client.query_async(New::Erase));
    assert!(call.wait(SHORT).is_err() && query.wait(SHORT).is_err());
    server.stop().unwrap();
    let _server = start::<Counter<New>>(data.path(), &addresses, 0, &log);
    assert_eq!((call.wait(PATIENCE), query.wait(PATIENCE)), (Ok(2), Ok(2)));
}

#[test]
fn a_report_shows_the_version_that_each_server_knows() {
    let (data, addresses, log) = (tempfile::tempdir().unwrap(), free_addresses::<3>(), Log::default());
    let [first, second, _third] = start_all::<version_1::Points>(data.path(), &addresses, &log);
    first.stop().unwrap();
    let first = start::<version_3::Points>(data.path(), &addresses, 0, &log);
    let versions = [first.server_status(), second.server_status()]
        .map(|report| (report.main.state_version, report.main.known_state_version));
    assert_eq!(versions, [(1, 3), (1, 1)]);
}

#[test]
fn an_old_program_stops_at_the_switch_however_often_it_is_started_and_loses_nothing() {
    let (data, addresses, log) = (tempfile::tempdir().unwrap(), free_addresses::<1>(), Log::default());
    let old = || start::<version_1::Points>(data.path(), &addresses, 0, &log);
    let new = || start::<version_2::Points>(data.path(), &addresses, 0, &log);
    assert_eq!(old().call(version_1::Command::Buy { cents: 150 }), Ok(1));
    let server = new();
    wait_until("version 2 has begun", || server.state_version() == 2);
    assert_eq!(server.call(version_2::Command::Buy { cents: 150 }), Ok(3));
    drop(server);

    // The search for a call that ends the process would blame one at the fourth start.
    for _ in 0..5 {
        let server = old();
        wait_until("the old program stops", || server.stop_reason().is_some());
        let reason = server.wait().to_string();
        assert!(reason.contains("start a program that supports version 2"), "{reason}");
    }
    assert_eq!(new().call(version_2::Command::Buy { cents: 150 }), Ok(5));
}

#[test]
fn an_old_program_does_not_start_with_a_snapshot_of_a_later_version() {
    let data = tempfile::tempdir().unwrap();
    let builder = Server::open(data.path()).configure(|config| config.node.compact_after_bytes = 1_000);
    let server = builder.start(version_2::Points::default()).unwrap().with_timeout(PATIENCE);
    wait_until("version 2 has begun", || server.state_version() == 2);
    // The next snapshot may have begun before the switch.
    let enough = server.status().unwrap().counters.snapshots_made + 2;
    wait_until("a snapshot has version 2", || {
        server.call(version_2::Command::Buy { cents: 150 }).unwrap();
        server.status().unwrap().counters.snapshots_made >= enough
    });
    drop(server);

    let error = Server::open(data.path()).start(version_1::Points::default()).unwrap_err();
    assert!(matches!(error, ServerError::ProgramTooOld(_)), "{error}");
}
