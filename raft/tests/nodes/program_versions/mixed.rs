//! Clients and servers whose programs differ, in one process.

use std::{path::Path, thread, time::Duration};

use quorate::{Client, Replicated, Server, runtime::RefusalReason, typed::CallError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{version_1, version_3};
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
    let versions =
        [first.report(), second.report()].map(|report| (report.state_version, report.known_state_version));
    assert_eq!(versions, [(1, 3), (1, 1)]);
}
