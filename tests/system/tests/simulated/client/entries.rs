//! Tests that a command costs one log entry and shares its round trip, whatever other commands do.

use quorate::{Pending, server::ServerConfig};

use super::*;

fn last_index(server: &Server<Words>) -> u64 {
    server.read(|_| ()).unwrap();
    // The status is published on every tick.
    sleep(SECOND / 5);
    server.status().unwrap().core.last_index.0
}

fn wait_for_all(calls: impl IntoIterator<Item = Pending<u64>>) -> Vec<u64> {
    calls.into_iter().map(|mut call| call.wait(6 * TIMEOUT).unwrap()).collect()
}

/// Returns how often the server syncs for 12,000 commands behind a slow one, of which the caller keeps every `step`th.
fn syncs_for_queued_commands(server: &Server<Words>, step: usize) -> u64 {
    let syncs = || server.status().unwrap().counters.syncs;
    let before = syncs();
    let hold = Hold::new("slow");
    let slow = server.call_async(add("slow"));
    let calls: Vec<_> = (0..12_000).map(|_| server.call_async(add("a"))).collect();
    let kept: Vec<_> = calls.into_iter().step_by(step).collect();
    drop(hold);
    assert!(wait_for_all(kept).is_sorted());
    wait_for_all([slow]);
    last_index(server);
    syncs() - before
}

#[test]
fn dropped_calls_do_not_break_up_batches() {
    simulate(|| {
        let server = single_server();
        let [all, half] = [1, 2].map(|step| syncs_for_queued_commands(&server, step));
        assert!(half <= all + 5, "{half} syncs with drops, {all} without");
    });
}

#[test]
fn calls_dropped_during_an_outage_do_not_break_up_batches() {
    simulate(|| {
        let client = client::<Words>(&[ADDRESS]);
        let calls: Vec<_> = (0..1_000).map(|_| client.call_async(add("a"))).collect();
        sleep(SECOND);
        let kept: Vec<_> = calls.into_iter().step_by(2).collect();
        let server = single_server();
        assert!(wait_for_all(kept).into_iter().eq(1..=500));
        last_index(&server);
        let syncs = server.status().unwrap().counters.syncs;
        assert!(syncs < 30, "{syncs} syncs");
    });
}

/// Pipelines `count` commands of up to `bytes` on each handle at once. Returns the number of entries that they cost.
fn entries_for(server: &Server<Words>, handles: &[Group<Words>], count: usize, bytes: usize) -> u64 {
    for handle in handles {
        handle.call(add("open")).unwrap();
    }
    let before = last_index(server);
    let begin = Instant::now();
    let start = |(number, handle): (usize, &Group<Words>)| {
        let handle = handle.clone();
        // A small command may fit where its large predecessor does not.
        let commands = [bytes, bytes / 100].map(|bytes| add(&number.to_string().repeat(bytes)));
        // Sending takes time, in which the leader commits earlier commands and has room again.
        let send = move |position: usize| {
            sleep(MILLISECOND / 100);
            handle.call_async(&commands[position % 2])
        };
        spawn(move || wait_for_all((0..count).map(send).collect::<Vec<_>>()))
    };
    for join in handles.iter().enumerate().map(start).collect::<Vec<_>>() {
        assert!(join().into_iter().eq((1..).flat_map(|times| [times; 2]).take(count)));
    }
    assert!(begin.elapsed() < 2 * SECOND, "the commands took {:?}", begin.elapsed());
    last_index(server) - before
}

fn three_clients(addresses: &[String]) -> Vec<Group<Words>> {
    (0..3).map(|_| Group::clone(&client(addresses))).collect()
}

fn own_handles(servers: &[Server<Words>]) -> Vec<Group<Words>> {
    servers.iter().map(|server| Group::clone(server)).collect()
}

/// Has room for one of the large commands below.
fn little_room(config: &mut ServerConfig) {
    config.raft.max_uncommitted_bytes = 100 << 10;
}

#[test]
fn clients_of_a_busy_leader_cost_one_entry_per_command() {
    fn check<const N: usize>() {
        let addresses = addresses::<N>();
        let servers = cluster_with(&addresses, little_room);
        let entries = entries_for(&servers[0], &three_clients(&addresses), 100, 70_000);
        assert!(entries <= 305, "{entries} entries on {N} servers");
    }
    simulate(check::<1>);
    simulate(check::<3>);
}

#[test]
fn followers_of_a_busy_leader_cost_one_entry_per_command() {
    simulate(|| {
        let servers = cluster_with(&addresses::<3>(), little_room);
        let entries = entries_for(&servers[0], &own_handles(&servers), 100, 70_000);
        assert!(entries <= 305, "{entries} entries");
    });
}

#[test]
fn window_shrinks_if_the_node_has_too_many_requests() {
    simulate(|| {
        let servers = cluster_with(&addresses::<3>(), |config| config.node.max_pending_requests = 100);
        let entries = entries_for(&servers[0], &own_handles(&servers), 3_000, 100);
        assert!(entries <= 9_900, "{entries} entries");
    });
}

#[test]
fn leader_that_commits_nothing_rejects_waiting_commands_as_busy() {
    simulate(|| {
        let builder = |builder: ServerBuilder<Words>| builder.configure(little_room);
        let server = start_on_machine(&machine(1), builder).join().unwrap().unwrap();
        let client = client::<Words>(&ON_MACHINES[..1]);
        client.call(add("open")).unwrap();
        server.process.machine().stall_disk(true);
        let large = add(&"a".repeat(70_000));
        let stuck = client.call_async(&large);
        let error = client.with_timeout(5 * SECOND).call(&large).unwrap_err();
        assert_eq!(rejection_reason(&error), Some(RejectionReason::Busy), "{error}");
        server.process.machine().stall_disk(false);
        assert_eq!(wait_for_all([stuck, client.call_async(&large)]), [1, 2]);
    });
}

#[test]
fn handle_waits_for_one_window_of_its_siblings_backlog() {
    simulate(|| {
        let server = single_server();
        server.call(add("open")).unwrap();
        let hold = Hold::new("a");
        let busy = server.ordered();
        let backlog: Vec<_> = (0..12_000).map(|_| busy.call_async(add("a"))).collect();
        let siblings = [server.ordered().call_async(add("a")), server.call_async(add("a"))];
        drop(hold);
        let positions = wait_for_all(siblings);
        assert!(positions.iter().all(|position| *position <= 1_024 + 2 * 64 + 3), "{positions:?}");
        assert!(wait_for_all(backlog).is_sorted());
    });
}

#[test]
fn handle_with_many_commands_is_not_starved_by_many_siblings() {
    simulate(|| {
        let server = single_server();
        let hold = Hold::new("a");
        let plain: Vec<_> = (0..2_024).map(|_| server.call_async(add("a"))).collect();
        let siblings: Vec<_> = (0..200).map(|_| server.ordered()).collect();
        let _calls: Vec<_> = siblings.iter().cycle().take(4_000).map(|it| it.call_async(add("a"))).collect();
        drop(hold);
        let last = wait_for_all(plain).pop().unwrap();
        assert!(last <= 3_024, "the last command is number {last}");
    });
}

#[test]
fn light_client_does_not_wait_for_the_backlog_of_a_busy_leader() {
    simulate(|| {
        let server = start_one(server(ADDRESS).configure(little_room));
        let light = client::<Words>(&[ADDRESS]);
        light.call(add("open")).unwrap();
        let large = "a".repeat(70_000);
        let _bulk: Vec<_> = (0..100).map(|_| server.call_async(add(&large))).collect();
        sleep(5 * MILLISECOND);
        light.call(add("light")).unwrap();
        let applied = server.with_consistency(quorate::Consistency::Local).query(count(&large)).unwrap();
        assert!(applied < 50, "{applied} large commands went first");
    });
}
