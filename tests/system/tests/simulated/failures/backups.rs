//! Tests that a backup includes the healthy groups and reports the failed ones.

use quorate::recovery::Backup;

use super::*;

/// Takes a backup, which must be incomplete, and restores it. Returns the names of the missing groups, and the new server.
fn back_up_and_restore(site: &Site, server: &Server<List>) -> (Vec<String>, Server<List>) {
    let file = Path::new("/data/backup");
    assert_rejected(server.admin().backup(file), "is incomplete");
    assert_rejected(admin(&site.0[..3]).backup(file), "backup.incomplete is incomplete");
    let restore = |backup: Backup| backup.restore(directory(&site.0[3]), |_| {});
    let rejected = restore(Backup::open(file).unwrap()).unwrap_err().to_string();
    assert!(rejected.contains("lacks groups") && rejected.contains("machine failed"), "{rejected}");
    let manifest = restore(Backup::open(file).unwrap().accept_loss()).unwrap();
    (manifest.missing().map(|group| group.name.clone()).collect(), site.start(3, BUGGY))
}

fn group(server: &Server<List>, name: &str) -> LocalGroup<List> {
    server.group(name).start(List::default()).unwrap()
}

#[test]
fn backup_omits_failed_named_group() {
    simulate_with_panics(|| {
        let (site, servers) = Site::new([BUGGY; 3]);
        let groups = servers.each_ref().map(|server| [group(server, "good"), group(server, "bad")]);
        assert_eq!((servers[0].call(Push(7)), groups[0][0].call(Push(8))), (Ok(1), Ok(1)));
        poison(&groups[0][1]);

        let (missing, restored) = back_up_and_restore(&site, &servers[0]);
        assert_eq!(missing, ["bad"]);
        let states =
            [numbers(&restored), numbers(&group(&restored, "good")), numbers(&group(&restored, "bad"))];
        assert_eq!(states, [vec![7], vec![8], vec![]]);
    });
}

#[test]
fn backup_includes_named_groups_if_main_group_failed() {
    simulate_with_panics(|| {
        let (site, servers) = Site::new([BUGGY; 3]);
        let groups = servers.each_ref().map(|server| group(server, "good"));
        assert_eq!(groups[0].call(Push(8)), Ok(1));
        poison(&servers[0]);

        let (missing, restored) = back_up_and_restore(&site, &servers[0]);
        assert_eq!(missing, ["main"]);
        assert_eq!([numbers(&restored), numbers(&group(&restored, "good"))], [vec![], vec![8]]);
    });
}

#[test]
fn backup_falls_back_to_healthy_replica() {
    simulate_with_panics(|| {
        let (site, servers) = Site::new([BUGGY, FIXED, FIXED]);
        assert_eq!(servers[1].call(Push(POISON)), Ok(1));
        failure_of(&servers[0]);

        let file = Path::new("/data/backup");
        servers[0].admin().backup(file).wait(TIMEOUT).unwrap();
        Backup::open(file).unwrap().restore(directory(&site.0[3]), |_| {}).unwrap();
        assert_eq!(numbers(&site.start(3, BUGGY)), [POISON]);
    });
}
