//! Tests all [`Group`] methods, for local and remote callers and for the main group and a named group.

use quorate::{
    Consistency,
    admin::{AdminError, RejectionCause},
};

use super::*;

/// The maximum size of an entry.
const ENTRY_BYTES: usize = 10_000;

/// Starts four servers, and tests the handle that `choose` returns. It gets the main group and the group `named` of each
/// server, and a client. The first server has no replica of `named`.
fn run_suite(choose: impl Fn(&[[LocalGroup<Words>; 2]; 4], &Client<Words>) -> Group<Words>) {
    simulate(|| {
        let addresses = addresses::<4>();
        let builders = addresses.each_ref().map(|address| {
            server(address).cluster(&addresses).configure(|config| config.raft.max_entry_bytes = ENTRY_BYTES)
        });
        let servers = start::<Words, 4>(builders).map(Result::unwrap);
        let groups = servers.each_ref().map(|server| {
            let named = server.group("named").on(&addresses[1..]).timeout(TIMEOUT);
            [LocalGroup::clone(server), named.start(Words::default()).unwrap()]
        });
        // The client is given only the address of the server that stops in the end.
        let client = client(&addresses[3..]);
        let group = &choose(&groups, &client);
        writes_take_effect_once(group);
        reads_see_the_writes_before_them(group);
        each_consistency_keeps_its_promise(group);
        a_wait_ends_when_the_state_changes(group);
        errors_say_that_nothing_happened(group);
        let epoch = group.begin_epoch(u64::MAX / 2).unwrap();
        assert!(epoch >= u64::MAX / 2 && group.begin_epoch(0).unwrap() > epoch, "epochs increase");

        let admin = admin(&addresses[3..]).group(group.group_name());
        admin.transfer(&addresses[3]).wait(TIMEOUT).unwrap();
        let core = || groups[3][usize::from(group.group_name() == "named")].status().unwrap().core;
        wait_until("the last server leads", || core().leader == Some(core().id));
        assert!(matches!(
            admin.transfer("nobody:1").wait(TIMEOUT),
            Err(AdminError::Rejected { cause: RejectionCause::UnknownServer, .. })
        ));
        servers[3].stop().unwrap();
        every_method_outlives_a_server(group);
        if group.group_name() == "named" && client.cluster_id().is_some() {
            // A new handle finds the group too.
            assert_eq!(client.group::<Words>("named").query(count("after")), Ok(1));
        }
    });
}

fn count_in(word: &'static str) -> impl Fn(&Words) -> Option<u64> + Send + Sync {
    move |words| words.counts.get(word).copied()
}

fn writes_take_effect_once(group: &Group<Words>) {
    assert_eq!(group.call(add("write")), Ok(1));
    assert_eq!(block_on(group.call_async(add("write"))), Ok(2));
    let calls: Vec<_> = (0..100).map(|_| group.call_async(add("write"))).collect();
    let mut counts: Vec<_> = calls.into_iter().map(|call| block_on(call).unwrap()).collect();
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(3..=102));
    let queries = ["write"; 100].map(|word| group.query_async(count(word)));
    assert!(queries.into_iter().all(|query| block_on(query) == Ok(102)));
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
    let mut seen = stale.query(count("level")).unwrap();
    while seen < 3 {
        seen = stale.watch(count("level"), &seen).unwrap();
    }
    assert_eq!(seen, 3);
}

fn a_wait_ends_when_the_state_changes(group: &Group<Words>) {
    let mut watch = group.watch_async(count("wait"), &0);
    assert_eq!(takes_ms(200..201, || watch.wait(200 * MILLISECOND)), Err(CallError::WaitTimedOut));
    let impatient = group.with_timeout(SECOND / 5);
    assert_eq!(takes_ms(200..201, || impatient.watch(count("wait"), &0)), Err(CallError::WaitTimedOut));
    group.call(add("wait")).unwrap();
    assert_eq!(block_on(watch), Ok(1));
    assert_eq!(group.watch(count("wait"), &0), Ok(1));
}

fn errors_say_that_nothing_happened(group: &Group<Words>) {
    let error = group.call(add(&"x".repeat(ENTRY_BYTES))).unwrap_err();
    assert!(matches!(rejection_reason(&error), Some(RejectionReason::TooLarge { .. })), "{error}");
    assert!(!error.may_have_taken_effect());
    assert_eq!(group.query(count("error")), Ok(0));
}

fn every_method_outlives_a_server(group: &Group<Words>) {
    assert!(group.with_consistency(Consistency::Local).query(count("after")).is_ok());
    assert!(group.with_consistency(Consistency::Sequential).query(count("after")).is_ok());
    assert_eq!(group.call(add("after")), Ok(1));
    assert_eq!((group.query(count("after")), group.watch(count("after"), &0)), (Ok(1), Ok(1)));
    assert_eq!(group.read(count_in("after")), Ok(Some(1)));
}

#[test]
fn local_main_group() {
    run_suite(|groups, _| Group::clone(&groups[1][0]));
}

#[test]
fn local_named_group() {
    run_suite(|groups, _| Group::clone(&groups[1][1]));
}

#[test]
fn local_group_without_replica() {
    run_suite(|groups, _| Group::clone(&groups[0][1]));
}

#[test]
fn remote_main_group() {
    run_suite(|_, client| Group::clone(client));
}

#[test]
fn remote_named_group() {
    run_suite(|_, client| client.group("named"));
}
