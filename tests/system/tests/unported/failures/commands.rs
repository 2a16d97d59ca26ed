//! Tests commands that panic, and the decision to skip them.

use std::fs;

use quorate::{
    Client, LeadershipChange,
    admin::{FailureCause, Method},
};

use super::*;

#[test]
fn a_skipped_command_stays_skipped_with_a_corrected_program_and_on_a_new_server() {
    let site = Site::new();
    let [first, second, third] = site.start_all([BUGGY; 3]);
    let index = poison(&first);
    for server in [&first, &second, &third] {
        let Failure { group, method, cause, message, command, .. } = failure_of(server);
        assert_eq!(
            (&group[..], method, cause, &message[..]),
            ("main", Method::Apply, FailureCause::Panic, "an unlucky number")
        );
        assert_eq!(command.as_deref(), Some(r#"{"Push":666}"#));
        assert_eq!((server.server_status().main.applied, server.stop_reason().is_none()), (index - 1, true));
        let is_one = |line: &str| line.starts_with("quorate_groups_failed") && line.ends_with(" 1");
        assert!(server.metrics().render().lines().any(is_one));
        let local = Group::with_consistency(server, Consistency::Local);
        assert!(is_refused_as_failed(&local.read(|list| list.numbers.clone()).unwrap_err()));
    }
    let client = Client::<List>::builder(&site.addresses[..3]).secret(secret()).timeout(PATIENCE).connect();
    assert!(is_refused_as_failed(&client.call(Command::Push(9)).unwrap_err()));

    site.skip("main", index).unwrap();
    assert_eq!([&first, &second, &third].map(|server| numbers(server)), [[1, 2]; 3].map(Vec::from));
    assert_eq!(client.call(Command::Push(3)), Ok(3));
    drop(third);
    for server in [2, 3] {
        assert_eq!(numbers(&site.start(server, FIXED)), [1, 2, 3]);
    }
}

#[test]
fn only_the_index_that_has_failed_can_be_skipped_and_later_commands_survive() {
    let site = Site::new();
    let server = Server::open(site.data.path()).start(BUGGY).unwrap().with_timeout(PATIENCE);
    assert_eq!(server.call(Command::Push(1)), Ok(1));
    // These are in the log before the first failure is known, or they are refused.
    let calls = [POISON, 2, POISON, 3].map(|number| server.call_async(Command::Push(number)));
    let are_logged = calls.map(|mut call| call.wait(PATIENCE).unwrap_err().may_have_taken_effect());
    let index = failure_of(&server).index;
    assert_refused(server.admin().group("main").skip(index - 1).wait(PATIENCE), "has applied index");
    assert_refused(
        server.admin().group("main").skip(index + 1_000).wait(PATIENCE),
        "no replica has failed at",
    );
    server.admin().group("main").skip(index).wait(PATIENCE).unwrap();
    if are_logged[2] {
        let next =
            eventually("it fails again", || Some(failure_of(&server).index).filter(|next| *next > index));
        server.admin().group("main").skip(next).wait(PATIENCE).unwrap();
    }
    let expected = [Some(1), are_logged[1].then_some(2), are_logged[3].then_some(3)];
    assert_eq!(numbers(&server), Vec::from_iter(expected.into_iter().flatten()));

    let mut poisoned = server.call_async(Command::Push(POISON));
    poisoned.wait(PATIENCE).unwrap_err();
    let Err(CallError::NotAccepted(refusal)) = server.call(Command::Push(4)) else {
        panic!("it was not refused")
    };
    let RefusalReason::StateMachineFailed { index } = refusal.reason else { panic!("{refusal}") };
    server.admin().group("main").skip(index).wait(PATIENCE).unwrap();
    assert_eq!(poisoned.wait(PATIENCE), Err(CallError::Skipped));
}

#[test]
fn other_groups_go_on_and_all_of_it_survives_a_restart() {
    let site = Site::new();
    let groups = |servers: &[Server<List>; 3], name| {
        servers.each_ref().map(|server| server.group(name).start(BUGGY).unwrap().with_timeout(PATIENCE))
    };
    let servers = site.start_all([BUGGY; 3]);
    let (named, _healthy) = (groups(&servers, "named"), groups(&servers, "healthy"));
    let (in_named, in_main) = (poison(&named[0]), poison(&servers[0]));
    drop(servers);

    // The metadata are still applied, so groups can be started and even created.
    let servers = site.start_all([BUGGY; 3]);
    let [named, healthy, new] = ["named", "healthy", "new"].map(|name| groups(&servers, name));
    assert_eq!([&healthy[1], &new[2]].map(|group| group.call(Command::Push(7))), [Ok(1), Ok(1)]);
    assert_eq!(failure_of(&named[1]).group, "named");
    let failed =
        servers[1].server_status().failures.into_iter().map(|failure| (failure.group, failure.index));
    assert_eq!(Vec::from_iter(failed), [("main".to_owned(), in_main), ("named".to_owned(), in_named)]);

    site.skip("named", in_named).unwrap();
    assert_eq!(named.each_ref().map(numbers), [[1, 2]; 3].map(Vec::from));
    site.skip("main", in_main).unwrap();
    assert_eq!(servers.each_ref().map(|server| numbers(server)), [[1, 2]; 3].map(Vec::from));
    assert_eq!(new.each_ref().map(numbers), [[7]; 3].map(Vec::from));
}

#[test]
fn a_corrected_server_takes_the_leadership_and_its_command_cannot_be_skipped() {
    let site = Site::new();
    let [first, second, third] = site.start_all([BUGGY, BUGGY, FIXED]);
    first.admin().group("main").transfer("n1").wait(PATIENCE).unwrap();
    let index = poison(&first);
    wait_until("the corrected server leads", || {
        third.server_status().main.role == quorate::admin::ReplicaRole::Leader
    });
    assert_refused(site.skip("main", index), "n3 has applied index");
    let client = Client::<List>::builder(&site.addresses[..3]).secret(secret()).timeout(PATIENCE).connect();
    assert_eq!(client.call(Command::Push(3)), Ok(4));
    drop(second);
    assert_eq!(numbers(&site.start(1, FIXED)), [1, 2, POISON, 3]);
}

#[test]
fn a_server_that_is_down_must_be_removed_before_a_skip() {
    let site = Site::new();
    let [first, second, third] = site.start_all([BUGGY; 3]);
    let index = poison(&first);
    drop(third);
    assert_refused(site.skip("main", index), "remove it first");
    first.admin().remove("n3").wait(PATIENCE).unwrap();
    site.skip("main", index).unwrap();
    assert_eq!([&first, &second].map(|server| numbers(server)), [[1, 2]; 2].map(Vec::from));
}

#[test]
fn an_interrupted_skip_does_not_hold_back_a_corrected_program() {
    let site = Site::new();
    let servers = site.start_all([BUGGY; 3]);
    let index = poison(&servers[0]);
    servers.iter().for_each(|server| drop(failure_of(server)));
    // The other two servers promise, and this one cannot store its promise.
    let file = |server: &str| site.data.path().join(server).join("skips");
    fs::create_dir(file("2")).unwrap();
    assert_refused(site.skip("main", index), "n3 cannot write to its directory");
    assert!(file("0").is_file() && file("1").is_file());
    drop(servers);
    fs::remove_dir(file("2")).unwrap();
    let servers = site.start_all([FIXED; 3]);
    assert_eq!(servers.each_ref().map(|server| numbers(server)), [[1, 2, POISON]; 3].map(Vec::from));
}

#[test]
fn a_server_keeps_running_and_its_leadership_continues_after_a_skip() {
    let site = Site::new();
    let server = Server::open(site.data.path()).start(BUGGY).unwrap().with_timeout(PATIENCE);
    let (clone, mut leadership) = (server.clone(), server.leadership());
    let watcher = thread::spawn(move || clone.wait());
    let mut next_token = || {
        let started = |change| if let LeadershipChange::Started(guard) = change { Some(guard) } else { None };
        eventually("the server leads", || leadership.try_next().and_then(started)).token()
    };
    let before = next_token();
    server.admin().group("main").skip(poison(&server)).wait(PATIENCE).unwrap();
    assert!(next_token() > before);
    assert_eq!(server.call(Command::Push(3)), Ok(3));
    assert!(!watcher.is_finished());
    server.stop().unwrap();
    assert_eq!(watcher.join().unwrap().to_string(), "stopped on request");
}

#[test]
fn a_new_server_with_a_corrected_program_does_not_apply_a_skipped_command() {
    let site = Site::new();
    let servers = site.start_all([BUGGY; 3]);
    let start_group = |server: &Server<List>, state| {
        let group = server.group("list").configure(|config| config.node.compact_after_bytes = usize::MAX);
        group.start(state).unwrap().with_timeout(PATIENCE)
    };
    let groups = servers.each_ref().map(|server| start_group(server, BUGGY));
    site.skip("main", poison(&servers[0])).unwrap();
    site.skip("list", poison(&groups[0])).unwrap();

    let fourth = site.builder(3).learner().start(FIXED).unwrap().with_timeout(PATIENCE);
    let group = start_group(&fourth, FIXED);
    wait_until("it has a replica of the group", || group.status().is_some());
    assert_eq!([numbers(&fourth), numbers(&group)], [[1, 2], [1, 2]]);
}
