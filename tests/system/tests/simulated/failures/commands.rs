//! Tests commands that panic, and skipping them.

use quorate::{
    Consistency, LeadershipChange,
    admin::ReplicaRole,
    internals::{RawClient, Verdict},
    tcp::TcpOptions,
};
use quorate_simulator::os::{self, file_system};

use super::*;

#[test]
fn skip_applies_to_fixed_application_and_new_server() {
    simulate_with_panics(|| {
        let (site, [first, second, third]) = Site::new([BUGGY; 3]);
        let index = poison(&first);
        for server in [&first, &second, &third] {
            let Failure { group, method, cause, message, command, .. } = failure_of(server);
            assert_eq!((&group[..], method, cause), ("main", Method::Apply, FailureCause::Panic));
            assert_eq!((&message[..], command.as_deref()), ("an unlucky number", Some(r#"{"Push":666}"#)));
            assert_eq!(server.server_status().main.applied, index.previous());
            assert!(server.stop_reason().is_none());
            let is_one = |line: &str| line.starts_with("quorate_groups_failed") && line.ends_with(" 1");
            assert!(server.metrics().render().lines().any(is_one));
            let local = server.with_consistency(Consistency::Local);
            assert!(is_rejected_as_failed(&local.read(|list| list.numbers.clone()).unwrap_err()));
        }
        let client = client::<List>(&site.0[..3]);
        assert!(is_rejected_as_failed(&client.call(Push(9)).unwrap_err()));

        site.skip("main", index).wait(TIMEOUT).unwrap();
        assert_eq!([&first, &second, &third].map(|server| numbers(server)), [[1, 2]; 3].map(Vec::from));
        assert_eq!(client.call(Push(3)), Ok(3));
        drop(third);
        for server in [2, 3] {
            assert_eq!(numbers(&site.start(server, FIXED)), [1, 2, 3]);
        }
    });
}

#[test]
fn only_the_failed_index_can_be_skipped_and_later_commands_survive() {
    simulate_with_panics(|| {
        let server = lone_server().start(List::default()).unwrap();
        assert_eq!(server.call(Push(1)), Ok(1));
        // These are in the log before the first failure is known, or they are refused.
        let calls = [POISON, 2, POISON, 3].map(|number| server.call_async(Push(number)));
        let are_logged = calls.map(|mut call| call.wait(TIMEOUT).unwrap_err().may_have_taken_effect());
        let index = failure_of(&server).index;
        assert_rejected(skip(&server, index.previous()), "has applied index");
        assert_rejected(skip(&server, LogIndex(index.0 + 1_000)), "no replica has failed at");
        skip(&server, index).wait(TIMEOUT).unwrap();
        if are_logged[2] {
            let next =
                eventually("it fails again", || Some(failure_of(&server).index).filter(|next| *next > index));
            skip(&server, next).wait(TIMEOUT).unwrap();
        }
        let expected = [Some(1), are_logged[1].then_some(2), are_logged[3].then_some(3)];
        assert_eq!(numbers(&server), Vec::from_iter(expected.into_iter().flatten()));

        let mut poisoned = server.call_async(Push(POISON));
        let unknown = poisoned.wait(TIMEOUT).unwrap_err();
        let Err(CallError::Rejected(rejection)) = server.call(Push(4)) else { panic!("it was not refused") };
        let RejectionReason::StateMachineFailed { index } = rejection.reason else { panic!("{rejection}") };
        skip(&server, index).wait(TIMEOUT).unwrap();
        assert_eq!(poisoned.wait(TIMEOUT), Err(unknown), "a command is not retried behind a later one");

        let mut poisoned = server.call_async(Push(POISON));
        poisoned.wait(TIMEOUT).unwrap_err();
        skip(&server, failure_of(&server).index).wait(TIMEOUT).unwrap();
        assert_eq!(poisoned.wait(TIMEOUT), Err(CallError::Skipped));
    });
}

#[test]
fn other_groups_keep_working_across_restart() {
    simulate_with_panics(|| {
        let groups = |servers: &[Server<List>; 3], name| {
            servers.each_ref().map(|server| server.group(name).start(List::default()).unwrap())
        };
        let (site, servers) = Site::new([BUGGY; 3]);
        let (named, _healthy) = (groups(&servers, "named"), groups(&servers, "healthy"));
        let (in_named, in_main) = (poison(&named[0]), poison(&servers[0]));
        drop(servers);

        // The metadata are still applied, so groups can be started and even created.
        let servers = site.start_all([BUGGY; 3]);
        let [named, healthy, new] = ["named", "healthy", "new"].map(|name| groups(&servers, name));
        assert_eq!([&healthy[1], &new[2]].map(|group| group.call(Push(7))), [Ok(1), Ok(1)]);
        assert_eq!(failure_of(&named[1]).group, "named");
        let failed =
            servers[1].server_status().failures.into_iter().map(|failure| (failure.group, failure.index));
        assert_eq!(Vec::from_iter(failed), [("main".to_owned(), in_main), ("named".to_owned(), in_named)]);

        site.skip("named", in_named).wait(TIMEOUT).unwrap();
        assert_eq!(named.each_ref().map(numbers), [[1, 2]; 3].map(Vec::from));
        site.skip("main", in_main).wait(TIMEOUT).unwrap();
        assert_eq!(servers.each_ref().map(|server| numbers(server)), [[1, 2]; 3].map(Vec::from));
        assert_eq!(new.each_ref().map(numbers), [[7]; 3].map(Vec::from));
    });
}

#[test]
fn fixed_server_becomes_leader_and_prevents_a_skip() {
    simulate_with_panics(|| {
        let (site, [first, second, third]) = Site::new([BUGGY, BUGGY, FIXED]);
        first.admin().group("main").transfer("n1").wait(TIMEOUT).unwrap();
        let index = poison(&first);
        wait_until("the corrected server leads", || third.server_status().main.role == ReplicaRole::Leader);
        assert_rejected(site.skip("main", index), "n3 has applied index");
        assert_eq!(client::<List>(&site.0[..3]).call(Push(3)), Ok(4));
        drop(second);
        assert_eq!(numbers(&site.start(1, FIXED)), [1, 2, POISON, 3]);
    });
}

#[test]
fn server_that_is_down_must_be_removed_before_a_skip() {
    simulate_with_panics(|| {
        let (site, [first, second, third]) = Site::new([BUGGY; 3]);
        let index = poison(&first);
        drop(third);
        assert_rejected(site.skip("main", index), "remove it first");
        first.admin().remove("n3").wait(TIMEOUT).unwrap();
        site.skip("main", index).wait(TIMEOUT).unwrap();
        assert_eq!([&first, &second].map(|server| numbers(server)), [[1, 2]; 2].map(Vec::from));
    });
}

#[test]
fn interrupted_skip_does_not_block_fixed_application() {
    simulate_with_panics(|| {
        let (site, servers) = Site::new([BUGGY; 3]);
        let index = poison(&servers[0]);
        servers.iter().for_each(|server| drop(failure_of(server)));
        // The other two servers promise, and this one cannot store its promise.
        let file = |at: usize| directory(&site.0[at]).join("skips");
        file_system().create_directories(&file(2)).unwrap();
        assert_rejected(site.skip("main", index), "n3 cannot write to its directory");
        assert!(files::exists(&file(0)) && files::exists(&file(1)));
        drop(servers);
        lose_directory(&file(2));
        let servers = site.start_all([FIXED; 3]);
        assert_eq!(servers.each_ref().map(|server| numbers(server)), [[1, 2, POISON]; 3].map(Vec::from));
    });
}

#[test]
fn replica_rechecks_after_persisting_skip_promise() {
    simulate(|| {
        let ([address], sync) = (addresses(), SECOND / 10);
        let server = FIXED.start::<List>(server(&address));
        server.call(Push(1)).unwrap();
        sleep(SECOND);
        let options = TcpOptions { secret: Some(secret()), ..TcpOptions::default() };
        let mut peer = RawClient::connect(&address, &options, TIMEOUT).unwrap();
        Process::current().machine().set_sync_time(sync, sync);

        // This asks for a promise in round 0, for the next index of the main group.
        let next = server.status().unwrap().core.last_index.next();
        peer.send(0, &[1, 3, 6, 1, next.0.try_into().unwrap(), 1, 0]).unwrap();
        sleep(sync / 10);
        assert!(files::exists(&directory(&address).join("skips.new")), "the promise is being stored");
        let _call = server.call_async(Push(2));
        let (_, verdict) = peer.receive().unwrap();
        assert!(matches!(&verdict, Verdict::Served(it) if it.starts_with("InProgress")), "{verdict:?}");
    });
}

#[test]
fn leadership_resumes_after_skip() {
    simulate_with_panics(|| {
        let server = lone_server().start(List::default()).unwrap();
        let (clone, mut leadership) = (server.clone(), server.leadership());
        let watcher = os::spawn("watcher", move || clone.wait());
        let mut next_token = || {
            let started =
                |change| if let LeadershipChange::Started(guard) = change { Some(guard) } else { None };
            eventually("the server leads", || leadership.try_next().and_then(started)).token()
        };
        let before = next_token();
        skip(&server, poison(&server)).wait(TIMEOUT).unwrap();
        assert!(next_token() > before);
        assert_eq!(server.call(Push(3)), Ok(3));
        assert!(!watcher.is_finished());
        server.stop().unwrap();
        assert_eq!(watcher.join().unwrap().to_string(), "stopped on request");
    });
}

/// The new replica may start before the controller that stores the skips has seen its placement.
#[test]
fn new_fixed_server_does_not_apply_skipped_command() {
    let test = || {
        let (site, servers) = Site::new([BUGGY; 3]);
        let start_group = |server: &Server<List>| {
            let group = server.group("list").configure(|config| config.node.compact_after_bytes = usize::MAX);
            group.start(List::default()).unwrap()
        };
        let groups = servers.each_ref().map(start_group);
        site.skip("main", poison(&servers[0])).wait(TIMEOUT).unwrap();
        site.skip("list", poison(&groups[0])).wait(TIMEOUT).unwrap();

        let fourth = FIXED.start(site.builder(3).learner());
        let group = start_group(&fourth);
        wait_until("it has a replica of the group", || group.status().is_some());
        assert_eq!([numbers(&fourth), numbers(&group)], [[1, 2], [1, 2]]);
    };
    simulate_seeds(6, || with_panics(test));
}
