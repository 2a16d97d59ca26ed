//! Tests the methods that are available only on a server's local group handles.

use quorate::{Consistency, LeadershipChange};
use quorate_simulator::os;

use super::*;

fn count_of_a(words: &Words) -> Option<u64> {
    words.counts.get("a").copied()
}

#[test]
fn server_reports_its_id_its_address_and_the_leader() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let groups = servers.each_ref().map(|server| start_on(server, "named"));
        let admin = admin(&addresses);
        for (server, address) in servers.iter().zip(&addresses) {
            assert_eq!(server.id(), server.server_status().id);
            assert_eq!(server.address().as_ref(), Some(address));
            for name in ["main", "named"] {
                admin.group(name).transfer(address).wait(TIMEOUT).unwrap();
            }
            let leader = Some(server.id());
            wait_until("the main group agrees", || servers.iter().all(|it| it.leader() == leader));
            wait_until("the named group agrees", || groups.iter().all(|it| it.leader() == leader));
        }
        servers[0].stop().unwrap();
        assert_eq!(servers[0].leader(), None);
    });
}

#[test]
fn restart_at_another_address_keeps_the_id() {
    simulate(|| {
        let directory = directory(ADDRESS);
        let mut ids = Vec::new();
        for address in addresses::<2>() {
            let server = server_in(&directory, &address).start(Words::default()).unwrap();
            assert_eq!(server.address(), Some(address));
            ids.push(server.id());
        }
        assert_eq!(ids[0], ids[1]);
    });
}

#[test]
fn server_that_does_not_listen_has_no_address() {
    simulate(|| assert_eq!(lone_server().start(Words::default()).unwrap().address(), None));
}

#[test]
fn with_methods_keep_a_temporary_server_running() {
    let starts: [fn() -> Server<Words>; 4] = [
        || single_server().with_timeout(TIMEOUT),
        || single_server().with_consistency(Consistency::Lease),
        || single_server().with_background_reads(),
        || single_server().with_follower_reads(),
    ];
    for start in starts {
        simulate(|| {
            let server = start();
            assert_eq!(server.call(add("a")), Ok(1));
            assert_eq!(server.query(count("a")), Ok(1));
        });
    }
}

#[test]
fn wait_until_times_out_while_the_state_is_unchanged() {
    simulate(|| {
        let server = single_server();
        for group in [LocalGroup::clone(&server), start_on(&server, "named")] {
            group.call(add("b")).unwrap();
            let mut wait = group.wait_until_async(count_of_a);
            assert_eq!(takes_ms(200..201, || wait.wait(SECOND / 5)), Err(CallError::WaitTimedOut));
            let impatient = group.with_timeout(SECOND / 5);
            assert_eq!(takes_ms(200..201, || impatient.wait_until(count_of_a)), Err(CallError::WaitTimedOut));
            group.call(add("a")).unwrap();
            assert_eq!(block_on(wait), Ok(1));
            assert_eq!(group.with_consistency(Consistency::Local).wait_until(count_of_a), Ok(1));
        }
    });
}

#[test]
fn wait_until_fails_without_a_replica() {
    simulate(|| {
        let addresses = addresses::<2>();
        let servers = cluster(&addresses);
        let [source, target] = servers.each_ref().map(|server| place_on(server, "named", &addresses[..1]));
        assert_eq!(takes_ms(0..1, || target.wait_until(count_of_a)), Err(CallError::NoLocalReplica));
        assert_eq!(target.leader(), None);
        assert_eq!(target.state_version(), None);

        let mut wait = source.wait_until_async(count_of_a);
        assert_eq!(wait.wait(SECOND), Err(CallError::WaitTimedOut));
        admin(&addresses).group("named").replica(&addresses[0]).move_to(&addresses[1]).wait(TIMEOUT).unwrap();
        assert_eq!(wait.wait(TIMEOUT), Err(CallError::NoLocalReplica));
        source.call(add("a")).unwrap();
        assert_eq!(target.wait_until(count_of_a), Ok(1));
    });
}

#[test]
fn wait_until_survives_a_restart_of_the_replica() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let named = servers.each_ref().map(|server| start_on(server, "named"));
        for group in [&*servers[0], &named[0]] {
            group.call(add("b")).unwrap();
            let mut wait = group.wait_until_async(count_of_a);
            assert_eq!(wait.wait(SECOND), Err(CallError::WaitTimedOut));
            let replica = admin(&addresses).group(group.group_name()).replica(&addresses[0]);
            replica.rebuild_from(&addresses[1]).wait(TIMEOUT).unwrap();
            group.call(add("a")).unwrap();
            assert_eq!(wait.wait(TIMEOUT), Ok(1), "{}", group.group_name());
        }
    });
}

#[test]
fn leadership_waits_for_a_replica() {
    simulate(|| {
        let addresses = addresses::<2>();
        let servers = cluster(&addresses);
        let [_source, target] = servers.each_ref().map(|server| place_on(server, "named", &addresses[..1]));
        let mut changes = target.leadership();
        let worker =
            os::spawn("worker", move || matches!(changes.next(), Some(LeadershipChange::Started(_))));
        sleep(5 * SECOND);
        assert!(!worker.is_finished());
        admin(&addresses).group("named").replica(&addresses[0]).move_to(&addresses[1]).wait(TIMEOUT).unwrap();
        assert_eq!(worker.join(), Some(true));
        assert_eq!(target.leader(), Some(servers[1].id()));
    });
}
