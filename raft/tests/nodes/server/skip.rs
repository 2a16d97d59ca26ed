//! Commands that make the state machine panic.

use quorate::{runtime::StopReason, typed::CallError};

use super::*;

/// Which command has stopped the server.
fn stopped_by(server: &Server<Words>) -> Option<u64> {
    let reason = server.stop_reason()?;
    let StopReason::CommandPanicked { index, .. } = reason else { panic!("{reason}") };
    Some(index.0)
}

#[test]
fn a_command_that_panics_is_skipped_when_a_majority_is_told_so() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    let client = client(addresses.clone());
    assert_eq!(client.call(add("a")).unwrap(), 1);
    let fatal = {
        let client = client.clone();
        thread::spawn(move || client.call(Command::Panic))
    };
    // The last one has no majority any more, so it may not hear that the command is committed.
    wait_until("two servers have stopped", || servers.iter().filter_map(stopped_by).count() >= 2);
    let index = servers.iter().find_map(stopped_by).unwrap();
    drop(servers);

    let builder = |address: &String| server(data.path(), address).skip_command(index);
    let alone = builder(&addresses[0]).timeout(Duration::from_secs(1)).start(Words::default());
    assert!(matches!(alone, Err(ServerError::TimedOut(_))));

    let servers = start(addresses.each_ref().map(builder)).map(Result::unwrap);
    assert_eq!(fatal.join().unwrap(), Err(CallError::Skipped));
    assert_eq!(client.call(add("a")).unwrap(), 2);
    drop(servers);

    // They remember it.
    let _servers =
        start(addresses.each_ref().map(|address| server(data.path(), address))).map(Result::unwrap);
    assert_eq!(client.call(add("a")).unwrap(), 3);
}

#[test]
fn a_command_that_another_server_has_applied_is_not_skipped() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [first, second, _third] = cluster(data.path(), &addresses);
    first.call(add("a")).unwrap();
    let applied = first.status().core.applied.0;
    wait_until("another server has applied it", || second.status().core.applied.0 >= applied);
    first.stop().unwrap();
    let skips = server(data.path(), &addresses[0]).skip_command(applied).start(Words::default());
    assert!(matches!(skips, Err(ServerError::AppliedElsewhere { index, .. }) if index == applied));
}

#[test]
fn a_command_that_does_not_panic_is_applied_though_it_was_to_be_skipped() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let skipping = |index| server(data.path(), &address).skip_command(index).start(Words::default()).unwrap();
    let server = skipping(1);
    server.call(add("a")).unwrap();
    let applied = server.status().core.applied.0;
    server.stop().unwrap();
    assert_eq!(skipping(applied).call(add("a")).unwrap(), 2);
}
