//! A new program has new commands, and its author has forgotten to increase the version.

use std::{path::Path, thread, time::Duration};

use quorate::{Client, Group, Replicated, Server, runtime::RefusalReason, typed::CallError};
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
    Paint {
        color: OldColor,
    },
}

#[derive(Clone, Serialize, Deserialize)]
enum OldColor {
    Red,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum New {
    #[default]
    Count,
    Paint {
        color: NewColor,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        layers: Option<u8>,
    },
    Erase,
}

#[derive(Clone, Serialize, Deserialize)]
enum NewColor {
    Red,
    Blue,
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

/// Repeats a call until it is refused for this reason, because under load it may also time out. It must never succeed.
fn expect_refusal(reason: RefusalReason, call: impl Fn() -> Result<u64, CallError>) {
    wait_until("the command is refused", || {
        let error = call().unwrap_err();
        matches!(error, CallError::NotAccepted(refusal) if refusal.reason == reason)
            && error.to_string().contains("update the program on all")
    });
}

#[test]
fn a_command_that_another_server_cannot_decode_waits_until_all_are_updated() {
    let (data, addresses, log) = (tempfile::tempdir().unwrap(), free_addresses::<3>(), Log::default());
    let [first, second, third] = start_all::<Counter<Old>>(data.path(), &addresses, &log);
    assert_eq!(first.call(Old::Count), Ok(1));
    let update = |at| start::<Counter<New>>(data.path(), &addresses, at, &log);

    first.stop().unwrap();
    let first = update(0);
    // The first command comes before the server has heard from the others.
    let mut erased = first.call_async(New::Erase);
    let paint = |color, layers| New::Paint { color, layers };
    assert_eq!(first.call(paint(NewColor::Red, None)), Ok(2));
    first.transfer(&addresses[0]).wait(PATIENCE).unwrap();
    let impatient = Group::clone(&first).with_timeout(SHORT);
    for command in [New::Erase, paint(NewColor::Blue, None), paint(NewColor::Red, Some(2))] {
        expect_refusal(RefusalReason::VersionPending, || impatient.call(&command));
    }
    assert!(log.count("cannot decode its part") > 0);
    assert_ne!(first.report().command_type, second.report().command_type);
    assert_eq!((second.call(Old::Count), third.call(Old::Count)), (Ok(3), Ok(4)));

    // A server that is down would not be able to apply the command either.
    second.stop().unwrap();
    let second = update(1);
    assert_eq!(second.call(New::Count), Ok(5));
    third.stop().unwrap();
    expect_refusal(RefusalReason::VersionPending, || impatient.call(New::Erase));

    let third = update(2);
    assert_eq!(erased.wait(PATIENCE), Ok(6));
    assert_eq!(third.call(paint(NewColor::Blue, Some(2))), Ok(7));
    assert_eq!(first.report().command_type, third.report().command_type);
}

#[test]
fn a_client_that_is_updated_first_waits_for_the_servers() {
    let (data, addresses, log) = (tempfile::tempdir().unwrap(), free_addresses::<1>(), Log::default());
    let server = start::<Counter<Old>>(data.path(), &addresses, 0, &log);
    let client = Client::<Counter<New>>::builder(addresses.clone()).timeout(PATIENCE).connect();
    assert_eq!(client.call(New::Count), Ok(1));
    let impatient = client.with_timeout(SHORT);
    expect_refusal(RefusalReason::UnknownCommand, || impatient.call(New::Erase));
    expect_refusal(RefusalReason::UnknownCommand, || impatient.query(New::Erase));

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
