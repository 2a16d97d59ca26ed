//! Tests graceful shutdown on a signal.

use std::{env, path::Path, process, thread};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::*;

/// If this variable is set, the test is the server's process, and the value is its directory.
const DIRECTORY: &str = "QUORATE_TEST_SIGNALS_IN";

/// Runs the current test as the server's process.
fn spawn_self(directory: &Path) -> process::Child {
    let mut command = process::Command::new(env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap()]).env(DIRECTORY, directory);
    command.stdout(process::Stdio::null()).spawn().unwrap()
}

/// Keeps a server from outliving a failed test.
fn kill(mut server: process::Child) {
    let _killed = server.kill();
    let _reaped = server.wait();
}

fn signal_when_handled(server: &process::Child, signal: Signal) {
    let pid = Pid::from_child(server);
    // This thread starts once the handlers are installed.
    wait_until("it waits for signals", || has_thread(pid, "quorate-signals"));
    kill_process(pid, signal).unwrap();
}

fn has_thread(process: Pid, name: &str) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero())).unwrap();
    let mut names =
        threads.flatten().filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    names.any(|found| found.trim() == name)
}

#[test]
fn sigterm_and_sigint_stop_the_server_cleanly() {
    if let Ok(directory) = env::var(DIRECTORY) {
        let server = start_one(lone_server_in(directory.as_ref()));
        server.call(add("start")).unwrap();
        return server.run_until_signal().unwrap();
    }
    let data = tempfile::tempdir().unwrap();
    for signal in [Signal::TERM, Signal::INT] {
        let mut server = scopeguard::guard(spawn_self(data.path()), kill);
        signal_when_handled(&server, signal);
        assert!(server.wait().unwrap().success());
    }
    assert_eq!(start_one(lone_server_in(data.path())).query(count("start")), Ok(2));
}

/// Runs a server whose drain sends a command, creates the file `drained`, and then blocks if the file `hang` exists.
fn serve_with_drain(directory: &Path) {
    let server = start_one(lone_server_in(&directory.join("data")));
    let own = server.clone();
    let directory = directory.to_owned();
    let drain = move || {
        sleep(SECOND / 5);
        own.call(add("drain")).unwrap();
        std::fs::write(directory.join("drained"), "").unwrap();
        while directory.join("hang").exists() {
            sleep(SECOND);
        }
    };
    server.run_until_signal_with(drain).unwrap();
}

#[test]
fn server_serves_during_the_drain_which_a_second_signal_ends() {
    if let Ok(directory) = env::var(DIRECTORY) {
        return serve_with_drain(directory.as_ref());
    }
    for hangs in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let drained = directory.path().join("drained");
        if hangs {
            std::fs::write(directory.path().join("hang"), "").unwrap();
        }
        let mut server = scopeguard::guard(spawn_self(directory.path()), kill);
        signal_when_handled(&server, Signal::TERM);
        wait_until("it has drained", || drained.exists());
        if hangs {
            sleep(SECOND / 5);
            assert!(server.try_wait().unwrap().is_none(), "the server did not wait for the drain");
            signal_when_handled(&server, Signal::INT);
        }
        wait_until("it exits", || server.try_wait().unwrap().is_some());
        assert!(server.wait().unwrap().success());
        assert_eq!(start_one(lone_server_in(&directory.path().join("data"))).query(count("drain")), Ok(1));
    }
}
