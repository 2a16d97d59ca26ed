//! Tests graceful shutdown on a signal.

use std::{env, os::unix::process::ExitStatusExt as _, path::Path, process, thread};

use rustix::process::{Pid, Signal, getpid, kill_process};
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    iterator::Signals,
    low_level::raise,
};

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

/// Runs `application` in its own process, after the shell command `setup`. It must survive until it returns, and is
/// then sent SIGTERM. Returns whether that terminated it.
fn is_terminated_after(setup: &str, application: impl FnOnce(&Path)) -> bool {
    if let Some(directory) = env::var_os(DIRECTORY) {
        application(directory.as_ref());
        std::fs::write(Path::new(&directory).join("survived"), "").unwrap();
        raise(SIGTERM).unwrap();
        process::exit(0);
    }
    let directory = tempfile::tempdir().unwrap();
    let mut shell = process::Command::new("sh");
    shell.args(["-c", &format!("{setup}\nexec \"$@\""), "sh"]).arg(env::current_exe().unwrap());
    shell.args(["--exact", thread::current().name().unwrap()]).env(DIRECTORY, directory.path());
    let output = shell.output().unwrap();
    assert!(directory.path().join("survived").exists(), "{output:?}");
    output.status.signal() == Some(SIGTERM)
}

/// Runs two servers in sequence, and stops each with SIGTERM.
fn serve_twice(directory: &Path) {
    for _ in 0..2 {
        let server = start_one(lone_server_in(&directory.join("data")));
        wait_until("the previous call's thread has exited", || !has_thread(getpid(), "quorate-signals"));
        let sender = thread::spawn(|| {
            wait_until("it waits for signals", || has_thread(getpid(), "quorate-signals"));
            raise(SIGTERM).unwrap();
        });
        server.run_until_signal().unwrap();
        sender.join().unwrap();
    }
}

#[test]
fn signal_without_a_handler_terminates_after_the_call() {
    assert!(is_terminated_after("", serve_twice));
}

#[test]
fn signal_with_a_handler_is_handled_after_the_call() {
    assert!(!is_terminated_after("", |directory| {
        let mut handler = Signals::new([SIGTERM, SIGINT]).unwrap();
        serve_twice(directory);
        assert_eq!(Vec::from_iter(handler.pending()), [SIGTERM]);
        for signal in [SIGTERM, SIGINT] {
            raise(signal).unwrap();
            assert_eq!(Vec::from_iter(handler.pending()), [signal]);
        }
    }));
}

#[test]
fn signal_that_was_ignored_is_ignored_after_the_call() {
    assert!(!is_terminated_after("trap '' TERM", serve_twice));
}

/// A shell starts its background jobs like this.
#[test]
fn signal_terminates_after_the_call_if_only_the_other_was_ignored() {
    assert!(is_terminated_after("trap '' INT", |directory| {
        serve_twice(directory);
        raise(SIGINT).unwrap();
    }));
}
