//! Tests how process kills and power failures affect files.

use std::{io::Write as _, path::Path};

use quorate_simulated_os::{
    disk::{Fault, Operation, Unsynced},
    os::{file_system, fs::File, sleep},
};

use crate::{SECOND, check, machine};

#[test]
fn power_failure_during_fsync_loses_data() {
    check(|os| {
        let (machine, path) = (machine(&os, 1), Path::new("/file"));
        machine.set_sync_time(2 * SECOND, 2 * SECOND);
        machine.start_process("writer").spawn("main", || {
            let mut file = File::create(path)?;
            file_system().sync_directory(Path::new("/"))?;
            b"ab".iter().try_for_each(|byte| file.write_all(&[*byte]).and_then(|()| file.sync_all()))
        });
        sleep(5 * SECOND);
        assert_eq!(machine.disk().contents(path).unwrap(), b"ab");
        machine.power_off(Unsynced::Lost);
        assert_eq!(machine.disk().contents(path).unwrap(), b"a");
    });
}

#[test]
fn killed_process_loses_its_locks_and_cannot_write() {
    check(|os| {
        let machine = machine(&os, 1);
        let [first, second] = ["first", "second"].map(|name| machine.start_process(name));
        let lock = || File::create_locked(Path::new("/file")).unwrap();
        let mut file = first.spawn("main", lock).join().flatten().unwrap();
        assert!(second.spawn("main", lock).join().unwrap().is_none());
        first.kill();
        assert!(second.spawn("main", lock).join().unwrap().is_some());
        assert!(file.write_all(b"late").is_err());
    });
}

#[test]
fn disk_crash_powers_off_machine() {
    check(|os| {
        let machine = machine(&os, 1);
        machine.disk().fail_next(Operation::Open, Fault::Crash);
        machine.start_process("writer").spawn("main", || File::create(Path::new("/file")).unwrap()).join();
        assert!(!machine.is_on());
    });
}
