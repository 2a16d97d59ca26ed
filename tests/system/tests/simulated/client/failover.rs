//! Tests client failover during planned server shutdowns.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use quorate_simulator::os::Link;

use super::{reads::cluster_at, *};

#[test]
fn calls_apply_exactly_once_during_rolling_restart() {
    simulate(|| {
        let addresses = addresses::<3>();
        let mut servers = cluster(&addresses);
        let (client, is_done) = (client::<Words>(&addresses), Arc::new(AtomicBool::new(false)));
        let workers = ["a", "b", "c"].map(|word| {
            let (client, is_done) = (client.clone(), Arc::clone(&is_done));
            spawn(move || {
                for added in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    assert_eq!((client.call(add(word)), client.query(count(word))), (Ok(added), Ok(added)));
                }
            })
        });
        let first = leader(&servers);
        for at in (first..first + 3).map(|at| at % 3) {
            let before = client.query(count("a")).unwrap();
            wait_until("the clients work", || client.query(count("a")).unwrap() > before + 3);
            servers[at].stop().unwrap();
            servers[at] = server(&addresses[at]).start(Words::default()).unwrap();
            servers[at].call(add("restarts")).unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
        workers.into_iter().for_each(|join| join());
        assert_eq!(client.read(|words| words.counts["restarts"]), Ok(3));
    });
}

#[test]
fn idle_client_discovers_new_servers() {
    simulate(|| {
        let addresses = addresses::<3>();
        let first = start_one(growable(&addresses[0]));
        let client = client::<Words>(&addresses[..1]);
        assert_eq!(client.call(add("a")), Ok(1));
        let _others =
            [1, 2].map(|at| server(&addresses[at]).join(&addresses[0]).start(Words::default()).unwrap());
        addresses[1..].iter().for_each(|address| first.admin().promote(address).wait(TIMEOUT).unwrap());
        // The server looks for changes four times a second.
        sleep(251 * MILLISECOND);
        first.stop().unwrap();
        assert_eq!(client.call(add("a")), Ok(2));
    });
}

/// The leader stops, or only transfers its leadership, at different points of a command.
#[test]
fn rejected_command_is_retried_right_after_election() {
    const ROUND_TRIP: Duration = Duration::from_micros(200);
    for (step, sync_ms) in (0..8).flat_map(|step| [1, 4, 15].map(|sync_ms| (step, sync_ms))) {
        // The seed decides whether the first follower that the client tries is the successor.
        let seeds = if step == 0 && sync_ms == 1 { 8 } else { 1 };
        simulate_seeds(seeds, || {
            let (latency, sync) = (ROUND_TRIP / 2, sync_ms * MILLISECOND);
            os().set_default_link(Link { min_latency: latency, max_latency: latency, ..Link::default() });
            let mut servers = cluster_on_machines::<Words>(|builder| builder);
            let old = eventually("a server leads", || servers.iter().position(|server| server.run(leads)));
            servers.rotate_left(old);
            let client = client::<Words>(&[ON_MACHINES[old]]);
            client.call(add("a")).unwrap();
            sleep(SECOND);
            servers.iter().for_each(|server| server.process.machine().set_sync_time(sync, sync));
            let writer = spawn(move || {
                let call = |_| client.call(add("a")).map(|_| Instant::now()).unwrap();
                (0..30).map(call).collect::<Vec<_>>()
            });
            sleep(5 * sync + step * sync / 8);
            let _stop = servers[0].spawn(move |server| match step % 2 {
                0 => server.stop().unwrap(),
                _ => server.admin().group("main").transfer(ON_MACHINES[(old + 1) % 3]).wait(TIMEOUT).unwrap(),
            });
            let new = loop {
                match servers[1..].iter().find(|server| server.run(leads)) {
                    Some(new) => break new,
                    None => sleep(ROUND_TRIP / 2),
                }
            };
            // The control is a command that arrives a few round trips after the election.
            let elected = Instant::now();
            sleep(3 * ROUND_TRIP);
            new.run(|server| server.call(add("b"))).unwrap();
            let control = elected.elapsed();
            let delay = writer().into_iter().find(|answered| *answered > elected).unwrap() - elected;
            assert!(delay <= control + ROUND_TRIP, "{delay:?} against {control:?}, with syncs of {sync:?}");
        });
    }
}

/// The disks of the followers delay a transfer, so that the client's pauses grow far beyond a round trip.
#[test]
fn rejected_command_is_retried_right_after_slow_transfer() {
    for stall_ms in (150..300).step_by(30) {
        simulate(|| {
            let (servers, client) = cluster_at::<Words>(MILLISECOND);
            client.call(add("a")).unwrap();
            sleep(SECOND);
            let stall = |is_stalled| {
                servers[1..].iter().for_each(|server| server.process.machine().stall_disk(is_stalled));
            };
            stall(true);
            let _stop = servers[0].spawn(|server| server.stop().unwrap());
            sleep(MILLISECOND);
            let mut call = client.call_async(add("a"));
            sleep(stall_ms * MILLISECOND);
            stall(false);
            assert_eq!(takes_ms(0..40, || call.wait(TIMEOUT)), Ok(2));
        });
    }
}

/// A new leader accepts commands one sync before it has committed an entry.
#[test]
fn await_leader_returns_before_first_commit() {
    const AWAIT_LEADER: [u8; 4] = [1, 0, 1, 3];
    const SYNC: Duration = Duration::from_millis(40);
    simulate(|| {
        let (servers, _) = cluster_at::<Words>(MILLISECOND);
        servers.iter().for_each(|server| server.process.machine().set_sync_time(SYNC, SYNC));
        let target = format!("{}:7000", servers[1].process.machine().host());
        let mut connection = costly::connect(&target);
        let _transfer = servers[0].spawn(move |server| {
            server.admin().group("main").transfer(&target).wait(TIMEOUT).unwrap();
        });
        sleep(SYNC / 2);
        connection.send(1, &AWAIT_LEADER).unwrap();
        // The election takes two syncs, and the first commit a third.
        takes_ms(40..90, || connection.receive()).unwrap();
        assert!(servers[1].run(leads));
    });
}
