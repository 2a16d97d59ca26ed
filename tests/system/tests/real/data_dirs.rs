//! Tests permissions and deletion of data directories on a real file system.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use quorate::{
    log::{DiskLog, DiskOptions, OpenError},
    logging,
    recovery::{Backup, RecoveryError, RecoveryPlan},
};

use crate::support::*;

const PLACEHOLDERS: [&str; 2] = [".keep", ".gitkeep"];

/// Creates what `mkfs` and `mount` leave: a directory for all users, with a `lost+found` that only root can read. Adds
/// the files with which tools keep an empty directory.
fn fresh_volume(path: &Path) {
    fs::create_dir_all(path.join("lost+found")).unwrap();
    for name in PLACEHOLDERS {
        fs::write(path.join(name), "").unwrap();
    }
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
    for entry in entries {
        if !entry.ends_with("lost+found") && !PLACEHOLDERS.iter().any(|name| entry.ends_with(name)) {
            expect_private(&entry);
        }
    }
}

#[test]
fn fresh_volumes_count_as_empty_and_all_data_and_backups_are_private() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), real_addresses::<2>());
    let [restored, recovered, file] = ["restored", "recovered", "backup"].map(|name| data.path().join(name));
    let [first, second] = addresses.each_ref().map(|address| data.path().join(directory_name(address)));
    let volumes = [&first, &restored, &recovered];
    volumes.into_iter().for_each(|path| fresh_volume(path));
    let builder = |address: &String| {
        server_in::<Words>(&data.path().join(directory_name(address)), address).cluster(&addresses)
    };
    let servers = start(addresses.each_ref().map(builder)).map(Result::unwrap);
    servers[0].call(add("a")).unwrap();
    // An earlier attempt has left this behind.
    fs::write(file.with_extension("unfinished"), "").unwrap();
    servers[0].admin().backup(&file).wait(REAL_TIMEOUT).unwrap();
    drop(servers);
    Backup::open(&file).unwrap().restore(&restored, |_| ()).unwrap();
    RecoveryPlan::of([&first]).unwrap().execute(&recovered, |_, _| ()).unwrap();
    for path in [&restored, &recovered] {
        let server =
            server_in(path, &addresses[0]).start(Words::default()).unwrap().with_timeout(REAL_TIMEOUT);
        assert_eq!(server.call(add("a")), Ok(2));
    }
    [&first, &second, &restored, &recovered, &file].into_iter().for_each(|path| expect_private(path));
    for path in volumes {
        fs::remove_dir(path.join("lost+found")).unwrap();
        assert!(PLACEHOLDERS.iter().all(|name| path.join(name).exists()));
    }
}

/// A server whose data directory is deleted must not keep acknowledging writes to its open files, and must name the
/// real cause.
#[test]
fn deleted_data_directory_stops_server() {
    // The deletion fails if the server creates a file meanwhile.
    let delete: fn(&Path) = |path| eventually("it is deleted", || fs::remove_dir_all(path).ok());
    let replace: fn(&Path) = |path| {
        fs::rename(path.join("log"), path.join("old")).unwrap();
        files::copy(&path.join("old"), &path.join("log"));
    };
    let delete_identity: fn(&Path) = |path| fs::remove_file(path.join("identity")).unwrap();
    for (corruption, calls) in [(delete, true), (replace, true), (delete, false), (delete_identity, false)] {
        let (data, [address]) = (tempfile::tempdir().unwrap(), real_addresses());
        let path = data.path().join("server");
        let server = server_in(&path, &address).start(Words::default()).unwrap().with_timeout(REAL_TIMEOUT);
        server.call(add("a")).unwrap();
        corruption(&path);
        let server = server.with_timeout(SECOND);
        assert!(!calls || server.call(add("b")).is_err());
        let reason = eventually("it stops", || server.stop_reason()).to_string();
        assert!(reason.contains("was deleted, moved or replaced"), "{reason}");
        assert!(server.server_status().liveness_failures().any(|it| it.message.contains("was deleted")));
    }
}

#[test]
fn symlinked_data_directory_survives_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let link = data.path().join("link");
    fs::create_dir(data.path().join("volume")).unwrap();
    std::os::unix::fs::symlink("volume", &link).unwrap();
    for starts in 1..=2 {
        let server = start_one(lone_server_in(&link));
        assert_eq!(server.call(add("start")), Ok(starts));
        server.admin().backup(link.join("backup")).wait(REAL_TIMEOUT).unwrap();
    }
    assert!(link.is_symlink());
}

#[test]
fn deleting_files_does_not_unlock_a_data_directory() {
    let data = tempfile::tempdir().unwrap();
    let server = start_one(lone_server_in(data.path()));
    assert_eq!(server.call(add("a")), Ok(1));
    for name in ["lock", "log/lock"] {
        let _absent = fs::remove_file(data.path().join(name));
    }
    assert_contains(&start_error(lone_server_in(data.path())), "is in use by another process");
    let recovery = RecoveryPlan::of([data.path()]).unwrap().execute(data.path().join("new"), |_, _| ());
    assert!(matches!(recovery, Err(RecoveryError::InUse(_))), "{recovery:?}");
    assert_eq!(server.call(add("a")), Ok(2));
}

/// Two mounts of a shared volume share the locks of files, but not those of directories. So do two directories whose
/// files are hard links.
#[test]
fn data_directory_is_locked_across_mounts() {
    let data = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| data.path().join(name));
    let server = start_one(lone_server_in(&first));
    assert_eq!(server.call(add("a")), Ok(1));
    fs::create_dir_all(second.join("log")).unwrap();
    for directory in ["", "log"] {
        for entry in fs::read_dir(first.join(directory)).unwrap() {
            let name = Path::new(directory).join(entry.unwrap().file_name());
            // This fails for a subdirectory, and for a file that the server has just renamed.
            let _linked = fs::hard_link(first.join(&name), second.join(&name));
        }
    }
    assert_contains(&start_error(lone_server_in(&second)), "is in use by another process");
    let log = DiskLog::open(second.join("log"), DiskOptions::default(), logging::discard());
    assert!(matches!(log, Err(OpenError::InUse(_))), "{log:?}");
    let recovery = RecoveryPlan::of([&second]).unwrap().execute(data.path().join("new"), |_, _| ());
    assert!(matches!(recovery, Err(RecoveryError::InUse(_))), "{recovery:?}");
    assert_eq!(server.call(add("a")), Ok(2));

    drop(server);
    assert_eq!(start_one(lone_server_in(&first)).call(add("a")), Ok(3));
}
