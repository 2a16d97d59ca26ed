//! Tests servers whose stderr is a full or closed pipe.

use std::{
    fs::{self, File},
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    process,
};

use crash::{
    registers::{Command, Registers},
    servers::Servers,
};
use quorate::Client;
use rustix::fs::OFlags;

use crate::support::{REAL_TIMEOUT, assert_contains};

/// Creates a named pipe, and fills it. It stays full while the result exists.
fn full_pipe(path: &Path) -> File {
    assert!(process::Command::new("mkfifo").arg(path).status().unwrap().success());
    let nonblocking = OFlags::NONBLOCK.bits().cast_signed();
    let mut pipe = File::options().read(true).write(true).custom_flags(nonblocking).open(path).unwrap();
    while pipe.write(&[b'\n'; 4_096]).is_ok() {}
    pipe
}

/// A follower logs each election, so a blocking write to a pipe that nobody reads would prevent the failover.
/// A panic message can still block, unless the application sets a panic hook that does not.
#[test]
fn full_or_closed_stderr_does_not_block_failover() {
    let directory = tempfile::tempdir().unwrap();
    let program = env!("CARGO_BIN_EXE_crash-test").into();
    let mut servers = Servers::new(program, directory.path().to_owned(), 3, Vec::new()).unwrap();
    let [_full, closed] = [2, 3].map(|id| full_pipe(&servers.log(id)));
    (1..=3).for_each(|id| servers.start(id).unwrap());
    drop(closed);
    let client = Client::<Registers>::builder(servers.member_addresses()).timeout(REAL_TIMEOUT).build();
    assert_eq!(client.call(Command::Swap { register: 1, value: 7 }), Ok(0));
    let transfer = format!("transfer {}", servers.address(1));
    assert!((0..10).any(|_| servers.ask(1, &transfer, REAL_TIMEOUT).is_some_and(|answer| answer == "done")));
    for id in 1..=3 {
        assert_eq!(servers.ask(id, "panic on purpose", REAL_TIMEOUT).as_deref(), Some("done"), "n{id}");
    }
    servers.kill(1);
    assert_eq!(client.call(Command::Swap { register: 1, value: 8 }), Ok(7));
    // Only n1 has a working stderr.
    assert_contains(&fs::read_to_string(servers.log(1)).unwrap(), "on purpose");
}
