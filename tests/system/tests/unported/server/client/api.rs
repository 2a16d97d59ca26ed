//! One suite for all methods of [`Group`]. It runs for local and remote callers, and for the main group and a named one.

use quorate::{Consistency, Group, admin::AdminError, node::RefusalReason, typed::CallError};

use super::*;
use crate::executor::block_on;

const SHORT: Duration = Duration::from_millis(200);

/// The maximum size of an entry.
const ENTRY_BYTES: usize = 10_000;

/// Four servers. The group `named` has no replica on the first.
struct Fixture {
    servers: Vec<Server<Words>>,
    named: Vec<Group<Words>>,
    addresses: [String; 4],
    _data: tempfile::TempDir,
}

impl Fixture {
    fn start() -> Self {
        let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
        let builders = addresses.each_ref().map(|address| {
            server(data.path(), address)
                .cluster(&addresses)
                .configure(|config| config.raft.max_entry_bytes = ENTRY_BYTES)
        });
        let servers = Vec::from(start(builders).map(|server| server.unwrap().with_timeout(PATIENCE)));
        let start = |server: &Server<Words>| {
            let builder = server.group("named").on(&addresses[1..]).timeout(PATIENCE);
            builder.start(Words::default()).unwrap().with_timeout(PATIENCE)
        };
        Self { named: servers.iter().map(start).collect(), servers, addresses, _data: data }
    }

    /// Returns a client that is given only the address of the server that stops in the end.
    fn client(&self) -> Client<Words> {
        client([self.addresses[3].clone()])
    }

    fn run_suite(&mut self, group: &Group<Words>) {
        writes_take_effect_once(group);
        reads_see_the_writes_before_them(group);
        each_consistency_keeps_its_promise(group);
        a_wait_ends_when_the_state_changes(group);
        errors_say_that_nothing_happened(group);
        epochs_increase(group);
        self.the_leadership_goes_where_it_is_sent(group);
        // The last server leads now, and it is the only one whose address a client was given.
        self.servers.remove(3).stop().unwrap();
        every_method_outlives_a_server(group);
    }

    fn the_leadership_goes_where_it_is_sent(&self, group: &Group<Words>) {
        let admin = self.client().admin().group(group.name());
        admin.transfer(&self.addresses[3]).wait(PATIENCE).unwrap();
        let there = if group.name() == "named" { &self.named[3] } else { self.servers[3].as_ref() };
        wait_until("the server leads", || {
            there.status().is_some_and(|status| status.core.leader == Some(status.core.id))
        });
        let error = admin.transfer("nobody:1").wait(PATIENCE).unwrap_err();
        assert!(matches!(error, AdminError::Refused(_)), "{error}");
    }
}

fn count(word: &str) -> Command {
    Command::Count(word.to_owned())
}

fn count_in(word: &'static str) -> impl Fn(&Words) -> Option<u64> + Send + Sync {
    move |words| words.0.get(word).copied()
}

fn writes_take_effect_once(group: &Group<Words>) {
    assert_eq!(group.call(add("write")), Ok(1));
    assert_eq!(block_on(group.call_async(add("write"))), Ok(2));
    let calls: Vec<_> = (0..100).map(|_| group.call_async(add("write"))).collect();
    let mut counts: Vec<_> = calls.into_iter().map(|mut call| call.wait(PATIENCE).unwrap()).collect();
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(3..=102));
}

fn reads_see_the_writes_before_them(group: &Group<Words>) {
    for written in 1..=5 {
        group.call(add("read")).unwrap();
        assert_eq!(group.query(count("read")), Ok(written));
        assert_eq!(block_on(group.query_async(count("read"))), Ok(written));
        assert_eq!(group.read(count_in("read")), Ok(Some(written)));
        assert_eq!(block_on(group.read_async(count_in("read"))), Ok(Some(written)));
    }
}

fn each_consistency_keeps_its_promise(group: &Group<Words>) {
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Sequential] {
        let group = group.with_consistency(consistency);
        let written = group.call(add("level")).unwrap();
        assert_eq!(group.query(count("level")), Ok(written), "{consistency:?}");
        assert_eq!(group.read(count_in("level")), Ok(Some(written)), "{consistency:?}");
    }
    let stale = group.with_consistency(Consistency::Local);
    assert!(stale.query(count("level")).unwrap() <= 3);
    assert_eq!(stale.wait_until(|words| count_in("level")(words).filter(|count| *count == 3)), Ok(3));
}

fn a_wait_ends_when_the_state_changes(group: &Group<Words>) {
    let (mut watch, mut wait) =
        (group.watch_async(count("wait"), &0), group.wait_until_async(count_in("wait")));
    wait_until("both have seen the old state", || {
        let ends = [watch.wait(SHORT), wait.wait(SHORT)];
        assert!(ends.iter().all(Result::is_err), "{ends:?}");
        ends == [Err(CallError::WaitTimedOut), Err(CallError::WaitTimedOut)]
    });
    group.call(add("wait")).unwrap();
    assert_eq!((watch.wait(PATIENCE), block_on(wait)), (Ok(1), Ok(1)));
    assert_eq!((group.watch(count("wait"), &0), group.wait_until(count_in("wait"))), (Ok(1), Ok(1)));
}

fn errors_say_that_nothing_happened(group: &Group<Words>) {
    assert_eq!(group.query(add("error")), Err(CallError::NotReadOnly));
    assert_eq!(group.watch(add("error"), &0), Err(CallError::NotReadOnly));
    // If the handle has left a slow server meanwhile, it cannot know that this server has refused the command too.
    wait_until("the command is refused", || {
        let error = group.call(add(&"x".repeat(ENTRY_BYTES))).unwrap_err();
        let is_too_large = |reason| matches!(reason, RefusalReason::TooLarge { .. });
        let is_refused = matches!(&error, CallError::NotAccepted(refusal) if is_too_large(refusal.reason));
        assert_ne!(is_refused, error.may_have_taken_effect(), "{error}");
        is_refused
    });
    assert_eq!(group.query(count("error")), Ok(0));
}

fn epochs_increase(group: &Group<Words>) {
    let first = group.begin_epoch(u64::MAX / 2).unwrap();
    assert!(first >= u64::MAX / 2 && group.begin_epoch(0).unwrap() > first);
}

fn every_method_outlives_a_server(group: &Group<Words>) {
    assert!(group.with_consistency(Consistency::Local).query(count("after")).is_ok());
    assert!(group.with_consistency(Consistency::Sequential).query(count("after")).is_ok());
    assert_eq!(group.call(add("after")), Ok(1));
    assert_eq!((group.query(count("after")), group.watch(count("after"), &0)), (Ok(1), Ok(1)));
    assert_eq!((group.read(count_in("after")), group.wait_until(count_in("after"))), (Ok(Some(1)), Ok(1)));
}

#[test]
fn on_a_server_for_the_main_group() {
    let mut fixture = Fixture::start();
    let group = Group::clone(&fixture.servers[1]);
    fixture.run_suite(&group);
}

#[test]
fn on_a_server_for_a_named_group() {
    let mut fixture = Fixture::start();
    let group = fixture.named[1].clone();
    fixture.run_suite(&group);
}

#[test]
fn on_a_server_without_a_replica_of_the_group() {
    let mut fixture = Fixture::start();
    let group = fixture.named[0].clone();
    fixture.run_suite(&group);
}

#[test]
fn in_a_client_for_the_main_group() {
    let mut fixture = Fixture::start();
    let client = fixture.client();
    fixture.run_suite(&client);
}

#[test]
fn in_a_client_for_a_named_group() {
    let mut fixture = Fixture::start();
    let client = fixture.client();
    fixture.run_suite(&client.group("named"));
    assert_eq!(
        client.group::<Words>("named").query(count("after")),
        Ok(1),
        "a new handle finds the group too"
    );
}
