//! Clients of servers that are stopped as planned.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use crate::server::{Command, Words, add, client, cluster, free_addresses, leader, server, wait_until};

#[test]
fn a_rolling_restart_under_load_fails_no_call_and_applies_each_once() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = cluster(data.path(), &addresses);
    let (client, is_done, acknowledged) =
        (client(addresses.clone()), AtomicBool::new(false), AtomicU64::new(0));
    let work = || {
        while !is_done.load(Ordering::Relaxed) {
            let count = client.call(add("word")).unwrap();
            acknowledged.fetch_add(1, Ordering::Relaxed);
            assert!(client.query(Command::Count("word".into())).unwrap() >= count);
        }
    };
    thread::scope(|scope| {
        let workers = [(); 3].map(|()| scope.spawn(work));
        let first = leader(&servers);
        for at in (first..first + 3).map(|at| at % 3) {
            let before = acknowledged.load(Ordering::Relaxed);
            wait_until("the clients work", || {
                acknowledged.load(Ordering::Relaxed) > before + 10
                    || workers.iter().any(|worker| worker.is_finished())
            });
            servers[at].stop().unwrap();
            servers[at] = server(data.path(), &addresses[at]).start(Words::default()).unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert_eq!(client.query(Command::Count("word".into())), Ok(acknowledged.into_inner()));
}
