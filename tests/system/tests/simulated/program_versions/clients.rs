//! Tests clients whose reply and answer types differ from those of the servers.

use std::{cell::Cell, collections::HashMap, marker::PhantomData, time::Duration};

use quorate::{Group, client::CallError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::*;

/// A state machine that replies and answers with an `A`, which is what differs between versions.
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "")]
struct Gauge<A> {
    value: u64,
    writes: u64,
    answer: PhantomData<fn() -> A>,
}

impl<A> Default for Gauge<A> {
    fn default() -> Self {
        Self { value: 0, writes: 0, answer: PhantomData }
    }
}

trait Reading: Clone + Debug + PartialEq + Send + Sync + Serialize + DeserializeOwned + 'static {
    fn new(value: u64, writes: u64) -> Self;
}

impl<A: Reading> Replicated for Gauge<A> {
    type Command = u64;
    type Reply = A;
    type Query = ();
    type Answer = A;

    fn apply(&mut self, value: u64) -> A {
        self.value = value;
        self.writes += 1;
        self.query(())
    }

    fn query(&self, (): ()) -> A {
        A::new(self.value, self.writes)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Old {
    value: u64,
}

impl Reading for Old {
    fn new(value: u64, _writes: u64) -> Self {
        Self { value }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct New {
    value: u64,
    #[serde(default)]
    writes: u64,
}

impl Reading for New {
    fn new(value: u64, writes: u64) -> Self {
        Self { value, writes }
    }
}

thread_local! {
    /// How often a server has built an [`Unordered`]. All simulated threads run on this real thread.
    static UNORDERED_ANSWERS: Cell<u64> = const { Cell::new(0) };
}

/// An answer whose encoding differs each time that it is built.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Unordered(HashMap<u64, u64>);

impl Reading for Unordered {
    fn new(value: u64, _writes: u64) -> Self {
        UNORDERED_ANSWERS.set(UNORDERED_ANSWERS.get() + 1);
        Self((0..20).map(|key| (key, value)).collect())
    }
}

/// Checks that a watch outlasts writes of the same value, and then returns a new value promptly.
fn assert_watch_blocks_until_change<A: Reading>(group: &Group<Gauge<A>>) {
    group.call(1).unwrap();
    let seen = group.query(()).unwrap();
    let mut watch = group.watch_async((), &seen);
    for _ in 0..3 {
        assert_eq!(watch.wait(SECOND), Err(CallError::WaitTimedOut));
        group.call(1).unwrap();
    }
    assert_eq!(watch.wait(SECOND), Err(CallError::WaitTimedOut));
    let changed = group.call(2).unwrap();
    assert_eq!(watch.wait(300 * MILLISECOND), Ok(changed));
}

#[test]
fn watch_ignores_a_field_that_only_the_server_has() {
    simulate(|| {
        let [address] = addresses();
        let _server = server(&address).start(Gauge::<New>::default()).unwrap();
        assert_watch_blocks_until_change(&client::<Gauge<Old>>(&[&address]));
    });
}

#[test]
fn watch_ignores_a_field_that_only_the_client_has() {
    simulate(|| {
        let [address] = addresses();
        let _server = server(&address).start(Gauge::<Old>::default()).unwrap();
        assert_watch_blocks_until_change(&client::<Gauge<New>>(&[&address]));
    });
}

#[test]
fn watch_through_a_server_without_a_replica_ignores_an_unknown_field() {
    simulate(|| {
        let addresses = addresses::<2>();
        let [host, other] = cluster(&addresses);
        let _replica = host.group("gauge").on(&addresses[..1]).start(Gauge::<New>::default()).unwrap();
        let handle = other.group("gauge").start(Gauge::<Old>::default()).unwrap();
        assert_watch_blocks_until_change(&handle);
    });
}

#[test]
fn watch_ignores_hash_map_order_without_a_busy_loop() {
    simulate(|| {
        let [address] = addresses();
        let server = server(&address).start(Gauge::<Unordered>::default()).unwrap();
        for group in [Group::clone(&server), Group::clone(&client(&[&address]))] {
            let before = UNORDERED_ANSWERS.get();
            assert_watch_blocks_until_change(&group);
            let answers = UNORDERED_ANSWERS.get() - before;
            assert!(answers < 50, "{answers} answers in four seconds");
        }
    });
}

#[test]
fn watch_continues_from_a_new_encoding_without_being_polled() {
    simulate(|| {
        let [address] = addresses();
        let server = server(&address).start(Gauge::<Unordered>::default()).unwrap();
        for group in [Group::clone(&server), Group::clone(&client(&[&address]))] {
            let seen = group.call(1).unwrap();
            let mut watch = group.watch_async((), &seen);
            sleep(SECOND);
            let changed = group.call(2).unwrap();
            sleep(300 * MILLISECOND);
            assert_eq!(watch.wait(Duration::ZERO), Ok(changed));
        }
    });
}

#[test]
fn watch_ignores_leader_changes_between_versions() {
    simulate(|| {
        let addresses = addresses::<3>();
        let builders = addresses.each_ref().map(|address| server(address).cluster(&addresses));
        let old_servers: [Server<Gauge<Old>>; 3] = start(builders).map(Result::unwrap);
        let client = client::<Gauge<Old>>(&addresses);
        let seen = client.call(1).unwrap();
        let mut watch = client.watch_async((), &seen);
        let mut new_servers = Vec::new();
        for (old, address) in old_servers.iter().zip(&addresses) {
            old.stop().unwrap();
            new_servers.push(server(address).cluster(&addresses).start(Gauge::<New>::default()).unwrap());
            assert_eq!(watch.wait(5 * SECOND), Err(CallError::WaitTimedOut));
        }
        client.call(2).unwrap();
        assert_eq!(watch.wait(SECOND), Ok(Old { value: 2 }));
    });
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum OldLevel {
    Low,
}

impl Reading for OldLevel {
    fn new(_value: u64, _writes: u64) -> Self {
        Self::Low
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum NewLevel {
    Low,
    High(u64),
}

impl Reading for NewLevel {
    fn new(value: u64, _writes: u64) -> Self {
        if value == 0 { Self::Low } else { Self::High(value) }
    }
}

#[test]
fn unknown_variant_is_reported_as_version_skew() {
    simulate(|| {
        let [address] = addresses();
        let server = server(&address).start(Gauge::<NewLevel>::default()).unwrap();
        let client = client::<Gauge<OldLevel>>(&[&address]);
        let mut watch = client.watch_async((), &OldLevel::Low);
        let of_call = client.call(7).unwrap_err();
        assert_eq!(server.query(()), Ok(NewLevel::High(7)));
        assert!(of_call.may_have_taken_effect());
        assert!(of_call.to_string().contains("the command was applied"), "{of_call}");

        let of_reads = [watch.wait(TIMEOUT).unwrap_err(), client.query(()).unwrap_err()];
        assert!(!of_reads.iter().any(CallError::may_have_taken_effect));
        for error in of_reads.iter().chain([&of_call]) {
            let text = error.to_string();
            assert!(text.contains("unknown variant, expected") && text.contains("version skew"), "{text}");
        }
    });
}
