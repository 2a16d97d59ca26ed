//! Tests graceful shutdown on a signal.

use std::{env, process, thread};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::*;

/// If this variable is set, the test is the server's process, and the value is its directory.
const DIRECTORY: &str = "QUORATE_TEST_SIGNALS_IN";

/// Returns whether a process has a handler for a signal.
fn catches(process: Pid, signal: Signal) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.as_raw_nonzero())).unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
    u64::from_str_radix(mask.trim(), 16).unwrap() >> (signal.as_raw() - 1) & 1 == 1
}

#[test]
fn sigterm_and_sigint_stop_the_server_cleanly() {
    if let Ok(directory) = env::var(DIRECTORY) {
        let server = start_one(lone_server_in(directory.as_ref()));
        server.call(add("start")).unwrap();
        return server.run_until_signal().unwrap();
    }
    let data = tempfile::tempdir().unwrap();
    let stops_cleanly = |signal| {
        let mut command = process::Command::new(env::current_exe().unwrap());
        command.args(["--exact", thread::current().name().unwrap()]).env(DIRECTORY, data.path());
        let server = command.stdout(process::Stdio::null()).spawn().unwrap();
        // Without a signal, the server would outlive a failed test.
        let mut server = scopeguard::guard(server, |mut server| {
            let _killed = server.kill();
            let _reaped = server.wait();
        });
        let pid = Pid::from_child(&server);
        wait_until("it waits for signals", || catches(pid, signal));
        sleep(SECOND / 10);
        kill_process(pid, signal).unwrap();
        server.wait().unwrap().success()
    };
    // A signal that arrives while the handlers are being installed still ends the process, so try again then.
    wait_until("SIGTERM stops it", || stops_cleanly(Signal::TERM));
    wait_until("SIGINT stops it", || stops_cleanly(Signal::INT));
    assert!(start_one(lone_server_in(data.path())).query(count("start")).unwrap() >= 2);
}
