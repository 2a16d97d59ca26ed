//! Clients of servers that are stopped as planned.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use super::*;

#[test]
fn a_rolling_restart_under_load_fails_no_call_and_applies_each_once() {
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
fn an_idle_client_learns_of_servers_that_were_added_after_its_last_call() {
    simulate(|| {
        let addresses = addresses::<3>();
        let ([first], client) = (cluster(&[addresses[0].clone()]), client::<Words>(&addresses[..1]));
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
