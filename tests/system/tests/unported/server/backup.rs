//! Backups of whole clusters, and new clusters that begin with them.

use quorate::{
    Group,
    admin::Admin,
    recovery::{Backup, Manifest},
};

use super::{repeated::Repeated, *};

fn group(server: &Server<Words>, name: &str, on: &[String]) -> Group<Words> {
    let builder = server.group(name).on(on).timeout(PATIENCE);
    builder.start(Words::default()).unwrap().with_timeout(PATIENCE)
}

fn words(words: &Words) -> Vec<(String, u64)> {
    words.0.clone().into_iter().collect()
}

fn names(backup: &Manifest) -> Vec<&str> {
    backup.groups.iter().map(|group| group.name.as_str()).collect()
}

#[test]
fn a_new_cluster_goes_on_with_a_backup() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<5>());
    let old: &[String; 3] = addresses.first_chunk().unwrap();
    let servers = cluster(data.path(), old);
    // Server 1, which writes the backup, has no replica of this group.
    let orders: Vec<_> = servers.iter().map(|server| group(server, "orders", &old[1..])).collect();
    let payments: Vec<_> = servers.iter().map(|server| group(server, "payments", old)).collect();
    assert!(orders[0].status().is_none());
    for count in 1..=3 {
        assert_eq!(servers[2].call(add("main")).unwrap(), count);
        assert_eq!(orders[1].call(add("order")).unwrap(), count);
    }
    let payment = Repeated::send(old, Some(secret()), payments[1].id().unwrap(), &add("payment"));

    let path = data.path().join("cluster.backup");
    servers[0].admin().backup(&path).wait(PATIENCE).unwrap();
    servers[1].call(add("too late")).unwrap();
    let open = || Backup::open(&path).unwrap();
    let backup = open().verify().unwrap();
    assert_eq!(names(&backup), ["(metadata)", "main", "orders", "payments"]);
    assert_eq!(backup.servers.values().cloned().collect::<Vec<_>>(), old[..]);

    // A restore that fails in the middle can be repeated.
    let into = directory(data.path(), &addresses[3]);
    let bytes: u64 = backup.groups.iter().map(|group| group.bytes).sum();
    let fail = move |read: u64| assert!(read < bytes, "the restore is interrupted");
    assert!(thread::scope(|scope| scope.spawn(|| open().restore(&into, fail)).join()).is_err());

    let (progress, seen) = std::sync::mpsc::channel();
    open().restore(directory(data.path(), &addresses[3]), move |at| progress.send(at).unwrap()).unwrap();
    assert_eq!(seen.iter().last(), Some(bytes));
    let again = open().restore(directory(data.path(), &addresses[3]), |_| {}).unwrap_err().to_string();
    assert!(again.contains("is not empty"), "{again}");

    // The old cluster still runs. Neither of the two takes the other for itself.
    let first = server(data.path(), &addresses[3]).start(Words::default()).unwrap().with_timeout(PATIENCE);
    let second = server(data.path(), &addresses[4]).join(&addresses[3]).start(Words::default()).unwrap();
    let new = [first, second.with_timeout(PATIENCE)];
    assert_eq!(new[1].read(words).unwrap(), [("main".to_owned(), 3)]);
    for server in &new {
        let orders = group(server, "orders", &[]);
        assert_eq!(orders.read(words).unwrap(), [("order".to_owned(), 3)]);
        let payments = group(server, "payments", &[]);
        payment.expect_first_reply(&addresses[3..], payments.id().unwrap());
        assert_eq!(payments.read(words).unwrap(), [("payment".to_owned(), 1)]);
    }
    assert_eq!(new[0].call(add("main")).unwrap(), 4);
    assert_eq!(servers[0].read(words).unwrap(), [("main".to_owned(), 3), ("too late".to_owned(), 1)]);
}

#[test]
fn a_program_without_a_server_takes_a_backup_and_goes_on_if_a_server_fails() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    let leads = leader(&servers);
    let orders: Vec<_> =
        servers.iter().map(|server| group(server, "orders", &addresses[leads..=leads])).collect();
    // More than one piece.
    let large = "x".repeat(3 << 20);
    servers[0].call(add(&large)).unwrap();
    orders[0].call(add("order")).unwrap();

    let admin = Admin::builder(addresses).secret(secret()).connect();
    let path = data.path().join("cluster.backup");
    // The first follower is asked first, and fails when a piece has come.
    let follower = servers.remove(usize::from(leads == 0));
    let mut operation = admin.backup(&path);
    let unfinished = path.with_extension("backup.unfinished");
    wait_until("a piece has come", || {
        path.exists() || unfinished.metadata().is_ok_and(|file| file.len() > 0)
    });
    drop(follower);
    operation.wait(PATIENCE).unwrap();
    let backup = Backup::open(&path).unwrap().verify().unwrap();
    assert_eq!(names(&backup), ["(metadata)", "main", "orders"]);
    let bytes: u64 = backup.groups.iter().map(|group| group.bytes).sum();
    assert!(bytes > 3 << 20, "{bytes}");
}

#[test]
fn a_group_that_is_removed_meanwhile_is_left_out() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    for server in &servers {
        group(server, "lost", &addresses[2..]);
        group(server, "orders", &addresses[..1]);
    }
    // The only replica of a group is gone, so there is no current copy of it.
    servers[2].stop().unwrap();
    let path = data.path().join("cluster.backup");
    let mut operation = servers[0].admin().backup(&path);
    assert!(operation.wait(Duration::from_millis(500)).is_err());
    assert!(!path.exists());
    servers[1].admin().group("lost").remove().wait(PATIENCE).unwrap();
    operation.wait(PATIENCE).unwrap();
    assert_eq!(names(&Backup::open(&path).unwrap().verify().unwrap()), ["(metadata)", "main", "orders"]);
}
