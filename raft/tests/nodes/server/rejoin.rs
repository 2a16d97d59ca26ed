//! Servers whose data are damaged beyond repair, and that take their own places.

use std::{fs, path::Path, time::Duration};

use quorate::server::ServerError;

use super::{
    PATIENCE, Words, add, cluster,
    data_dirs::{damage_entry, edit},
    directory, free_addresses, leader, server, wait_until,
};

/// Cuts the log short, so that the server cannot tell what it has lost.
fn damage_log(directory: &Path) {
    edit(&directory.join("log/segment-0000000000000001"), |bytes| bytes.truncate(4096));
}

#[test]
fn a_server_that_can_repair_its_data_stays_the_member_that_it_is() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [_one, _two, three] = cluster(data.path(), &addresses);
    three.call(add("damaged")).unwrap();
    let (before, path) = (three.status().core.id, directory(data.path(), &addresses[2]));
    drop(three);
    damage_entry(&path, "damaged");
    edit(&path.join("identity"), |bytes| bytes[9] ^= 1);
    let three = server(data.path(), &addresses[2]).rejoin_if_damaged().start(Words::default()).unwrap();
    assert_eq!((three.status().core.id, path.join("damaged-1").exists()), (before, false));
    assert_eq!(three.with_timeout(PATIENCE).read(|words| words.0["damaged"]).unwrap(), 1);
}

#[test]
fn a_server_whose_log_or_identity_is_damaged_takes_its_own_place() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    servers[0].call(add("a")).unwrap();
    let at = (leader(&servers) + 1) % 3;
    let path = directory(data.path(), &addresses[at]);
    fs::create_dir(path.join("lost+found")).unwrap();
    for (number, damage) in
        [damage_log, |path: &Path| fs::write(path.join("identity"), "?").unwrap()].iter().enumerate()
    {
        let before = servers[at].status().core.id;
        servers[at].stop().unwrap();
        damage(&path);
        let error = server(data.path(), &addresses[at]).start(Words::default()).err().unwrap().to_string();
        assert!(error.contains("`rejoin_if_damaged`"), "{error}");

        servers[(at + 1) % 3].call(add("a")).unwrap();
        // This server alone tells it who the others are, if it does not know them any more.
        let again = server(data.path(), &addresses[at]).join(&addresses[(at + 1) % 3]).rejoin_if_damaged();
        servers[at] = again.start(Words::default()).unwrap();
        assert_eq!(servers[at].read(|words| words.0["a"]).unwrap(), number as u64 + 2);
        assert_ne!(servers[at].status().core.id, before, "it has forgotten what it had promised");
        let aside = path.join(format!("damaged-{}", number + 1));
        assert!(aside.join("log").exists() && aside.join("identity").exists());
        assert!(path.join("lost+found").exists(), "only root could move it");
        wait_until("the server is a voter in its own place", || {
            let voters = servers[at].status().core.membership.voters;
            voters.nodes().count() == 3 && !voters.contains(before)
        });
    }
}

#[test]
fn damaged_data_stay_where_they_are_while_the_others_may_need_them() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    for server in cluster(data.path(), &addresses) {
        server.stop().unwrap();
    }
    let _third = server(data.path(), &addresses[2]).start(Words::default()).unwrap();
    let damaged = [0, 1].map(|at| {
        let path = directory(data.path(), &addresses[at]);
        damage_log(&path);
        let server = server(data.path(), &addresses[at]).rejoin_if_damaged().timeout(Duration::from_secs(3));
        (path, server)
    });
    std::thread::scope(|scope| {
        for (path, server) in damaged {
            scope.spawn(move || {
                let error = server.start(Words::default()).err().unwrap();
                assert!(matches!(error, ServerError::TimedOut(_)), "{error}");
                assert!(path.join("log").exists() && !path.join("damaged-1").exists());
            });
        }
    });

    let alone = free_addresses::<1>();
    cluster(data.path(), &alone)[0].stop().unwrap();
    damage_log(&directory(data.path(), &alone[0]));
    let error = server(data.path(), &alone[0]).rejoin_if_damaged().start(Words::default()).err().unwrap();
    assert!(matches!(error, ServerError::CopyNeeded { .. }), "{error}");
}

#[test]
fn a_rejoin_names_the_group_that_cannot_do_without_the_damaged_copy() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    servers[2].stop().unwrap();
    damage_log(&directory(data.path(), &addresses[2]));
    let _pair = servers[1].group("pair").on(&addresses[1..]).timeout(PATIENCE).start(()).unwrap();
    let again = || server(data.path(), &addresses[2]).rejoin_if_damaged();
    wait_until("the error names the group", || {
        let error = again().timeout(Duration::ZERO).start(Words::default()).err().unwrap();
        error.to_string().contains("The group pair has no majority without it")
    });
    servers[0].remove_group("pair").wait(PATIENCE).unwrap();
    again().start(Words::default()).unwrap();
}
