//! What happens to the directories of servers: they are emptied, copied, damaged.

use std::{fs, os::unix::fs::PermissionsExt as _};

use quorate::recovery::{Backup, RecoveryPlan};

use super::*;
use crate::log::Log;

fn refused(server: ServerBuilder<Words>) -> String {
    server.start(Words::default()).err().unwrap().to_string()
}

/// Copies all files but the lock, which belongs to a process.
pub(super) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else if entry.file_name() != "lock" {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Returns the first segment of a server's log that contains `word`, and the offset of the word.
pub(super) fn find_in_log(directory: &Path, word: &str) -> (PathBuf, usize) {
    let files = fs::read_dir(directory.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let mut segments = files.filter(|path| path.to_string_lossy().contains("/segment-"));
    let find =
        |path: &Path| fs::read(path).unwrap().windows(word.len()).position(|bytes| bytes == word.as_bytes());
    segments.find_map(|path| find(&path).map(|at| (path, at))).unwrap()
}

/// Changes the bytes of a file.
pub(super) fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Flips a bit in the entry that contains `word`.
pub(super) fn damage_entry(directory: &Path, word: &str) {
    let (segment, at) = find_in_log(directory, word);
    edit(&segment, |bytes| bytes[at] ^= 1);
}

#[test]
fn a_copied_directory_that_runs_twice_is_named_in_the_log_of_all_servers() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let logs: [Log; 4] = Default::default();
    let initial_members = addresses.first_chunk::<3>().unwrap();
    let builder = |number: usize| server(data.path(), &addresses[number]).logger(logs[number].logger());
    let servers = start([0, 1, 2].map(|number| builder(number).cluster(initial_members))).map(Result::unwrap);
    let [one, two, three] = servers;
    one.call(add("a")).unwrap();
    three.stop().unwrap();
    copy(&directory(data.path(), &addresses[2]), &directory(data.path(), &addresses[3]));
    let duplicates = [2, 3].map(|number| builder(number).start(Words::default()).unwrap());
    wait_until("the others name the server that runs twice", || {
        // The message contains the address of n3, if it is known already.
        logs[..2].iter().all(|log| log.count("runs twice: two processes connect with its id") > 0)
    });
    wait_until("both duplicates are told", || {
        logs[2..].iter().all(|log| log.count("another process runs with the same id and data") > 0)
    });
    assert_eq!(one.call(add("a")).unwrap(), 2, "the others go on");
    drop((two, duplicates));
}

/// Two of three initial members lose their data, and are started with a list that does not name the third. That one still calls them.
#[test]
fn emptied_initial_members_create_no_cluster_beside_a_survivor_that_reaches_them() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [one, two, _survivor] = cluster(data.path(), &addresses);
    drop((one, two));
    let emptied = addresses.first_chunk::<2>().unwrap();
    emptied.iter().for_each(|address| fs::remove_dir_all(directory(data.path(), address)).unwrap());
    // They listen for 10 s, and the survivor calls every 200 ms.
    let again = |address: &String| {
        server(data.path(), address)
            .configure(|config| config.tcp.overrides.max_backoff = Duration::from_secs(8))
            .cluster(emptied)
    };
    let again = start(emptied.each_ref().map(again));
    let errors = again.map(|server| server.err().unwrap().to_string());
    assert!(errors.iter().any(|error| error.contains("it seems that its data are lost")), "{errors:?}");
}

#[test]
fn whatever_byte_of_both_copies_of_its_identity_is_damaged_a_server_says_so_and_it_can_do_without_incarnations()
 {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let servers = cluster(data.path(), &addresses);
    // All of them have met.
    assert_eq!(servers.each_ref().map(|server| server.call(add("a")).unwrap()), [1, 2]);
    servers.into_iter().for_each(|server| server.stop().unwrap());
    let start = || server(data.path(), &addresses[0]).start(Words::default());
    let own = |server: Server<Words>| (server.status().unwrap().core.id, server.addresses());
    let before = own(start().unwrap());
    let check = |path: &Path| match start() {
        Ok(server) if path.ends_with("incarnations") => assert_eq!(own(server), before),
        Ok(_) => panic!("the damage to {} was not noticed", path.display()),
        Err(error) => assert!(error.to_string().contains(path.to_str().unwrap()), "{error}"),
    };
    for name in ["identity", "incarnations"] {
        let path = directory(data.path(), &addresses[0]).join(name);
        let bytes = fs::read(&path).unwrap();
        let length = if name == "identity" { bytes.len() / 2 } else { bytes.len() };
        // The rest of a copy is zeros.
        for at in (0..length.min(256)).chain([length - 1]) {
            let mut damaged = bytes.clone();
            damaged.iter_mut().skip(at).step_by(length).for_each(|byte| *byte ^= 1 << (at % 8));
            fs::write(&path, damaged).unwrap();
            check(&path);
        }
        fs::write(&path, &bytes[..bytes.len() / 2]).unwrap();
        check(&path);
        fs::write(&path, bytes).unwrap();
    }
    assert_eq!(own(start().unwrap()), before);
    // A link to itself cannot be read, like a file in a bad block.
    let path = directory(data.path(), &addresses[0]).join("incarnations");
    fs::remove_file(&path).unwrap();
    std::os::unix::fs::symlink(&path, &path).unwrap();
    assert_eq!(own(start().unwrap()), before);
}

#[test]
fn a_directory_that_cannot_be_used_is_named() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("file");
    fs::write(&file, "").unwrap();
    let error = refused(Server::open(file.join("1")));
    assert!(error.contains(file.to_str().unwrap()) && error.contains("may write there"), "{error}");
    // The log of a server that was removed from its directory, and of another one in its place.
    let address = "127.0.0.1:0";
    for name in ["1", "2"] {
        server_in(&data.path().join(name), address).start(Words::default()).unwrap().stop().unwrap();
    }
    fs::remove_dir_all(data.path().join("1/log")).unwrap();
    let error = refused(server_in(&data.path().join("1"), address));
    assert!(error.contains("its data are lost") && error.contains("`take_over`"), "{error}");
    fs::remove_dir_all(data.path().join("1/log")).unwrap();
    copy(&data.path().join("2/log"), &data.path().join("1/log"));
    let error = refused(server_in(&data.path().join("1"), address));
    assert!(error.contains("its data are lost"), "{error}");
}

/// Creates what `mkfs` and `mount` leave: a directory for all users, with a `lost+found` that only root can read.
fn fresh_volume(path: &Path) {
    fs::create_dir_all(path.join("lost+found")).unwrap();
    fs::set_permissions(path.join("lost+found"), fs::Permissions::from_mode(0o000)).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Checks the modes of `path`, and of everything in it.
fn expect_private(path: &Path) {
    // A running server may remove a file meanwhile.
    let Ok(metadata) = fs::metadata(path) else { return };
    let expected = if metadata.is_dir() { 0o700 } else { 0o600 };
    assert_eq!(metadata.permissions().mode() & 0o777, expected, "{}", path.display());
    let entries = fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries.filter(|path| !path.ends_with("lost+found")).for_each(|path| expect_private(&path));
}

#[test]
fn fresh_volumes_count_as_empty_and_all_data_and_backups_are_private() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let [restored, recovered, file] = ["restored", "recovered", "backup"].map(|name| data.path().join(name));
    let [first, second] = addresses.each_ref().map(|address| directory(data.path(), address));
    let volumes = [&first, &restored, &recovered];
    volumes.into_iter().for_each(|path| fresh_volume(path));
    let servers = cluster(data.path(), &addresses);
    servers[0].call(add("a")).unwrap();
    // An earlier attempt has left this behind.
    fs::write(file.with_extension("unfinished"), "").unwrap();
    servers[0].admin().backup(&file).wait(PATIENCE).unwrap();
    drop(servers);
    Backup::open(&file).unwrap().restore(&restored, |_| ()).unwrap();
    RecoveryPlan::of([&first]).unwrap().execute(&recovered, |_, _| ()).unwrap();
    for path in [&restored, &recovered] {
        let server = server_in(path, &addresses[0]).start(Words::default()).unwrap().with_timeout(PATIENCE);
        assert_eq!(server.call(add("a")), Ok(2));
    }
    [&first, &second, &restored, &recovered, &file].into_iter().for_each(|path| expect_private(path));
    volumes.into_iter().for_each(|path| fs::remove_dir(path.join("lost+found")).unwrap());
}
