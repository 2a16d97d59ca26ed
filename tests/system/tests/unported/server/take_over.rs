//! Servers whose data are damaged beyond repair, and that take their own places.

use std::{fs, path::Path};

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
    let (before, path) = (three.status().unwrap().core.id, directory(data.path(), &addresses[2]));
    drop(three);
    damage_entry(&path, "damaged");
    edit(&path.join("identity"), |bytes| bytes[9] ^= 1);
    let three = server(data.path(), &addresses[2]).start(Words::default()).unwrap();
    assert_eq!(three.status().unwrap().core.id, before);
    assert_eq!(three.with_timeout(PATIENCE).read(|words| words.0["damaged"]).unwrap(), 1);
}

#[test]
fn a_server_whose_log_or_identity_is_damaged_takes_its_own_place() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    servers[0].call(add("a")).unwrap();
    let at = (leader(&servers) + 1) % 3;
    let path = directory(data.path(), &addresses[at]);
    for (number, damage) in
        [damage_log, |path: &Path| fs::write(path.join("identity"), "?").unwrap()].iter().enumerate()
    {
        let before = servers[at].status().unwrap().core.id;
        servers[at].stop().unwrap();
        damage(&path);
        let error = server(data.path(), &addresses[at]).start(Words::default()).err().unwrap().to_string();
        assert!(error.contains("directory aside") && error.contains("`take_over`"), "{error}");
        assert!(!error.contains("empty") && !error.contains("delete"), "{error}");
        fs::rename(&path, data.path().join(format!("aside-{number}"))).unwrap();

        servers[(at + 1) % 3].call(add("a")).unwrap();
        let again = server(data.path(), &addresses[at]).join(&addresses[(at + 1) % 3]).take_over();
        servers[at] = again.start(Words::default()).unwrap().with_timeout(PATIENCE);
        assert_eq!(servers[at].read(|words| words.0["a"]).unwrap(), number as u64 + 2);
        assert_ne!(servers[at].status().unwrap().core.id, before, "it has forgotten what it had promised");
        wait_until("the server is a voter in its own place", || {
            let voters = servers[at].status().unwrap().core.membership.voters;
            voters.nodes().count() == 3 && !voters.contains(before)
        });
    }
}
