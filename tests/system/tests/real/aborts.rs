//! Tests a command that aborts the process.

use std::{env, path::Path, process, thread};

use quorate::{Replicated, admin::FailureCause, node::Failure};
use serde::{Deserialize, Serialize};

use crate::support::*;

const POISON: u64 = 666;

/// If this variable is set, the test is the server's process, and the value is its directory.
const DIRECTORY: &str = "QUORATE_TEST_ABORTS_IN";

/// The exit code of a process that has ended in `apply`.
const ENDED_IN_APPLY: i32 = 86;

#[derive(Clone, Serialize, Deserialize)]
struct Fragile(Vec<u64>);

impl Replicated for Fragile {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, number: u64) {
        if number == POISON {
            // For the library this is the same as an abort, and it leaves no core dump.
            process::exit(ENDED_IN_APPLY);
        }
        self.0.push(number);
    }

    fn query(&self, (): ()) {}
}

/// Sends the poison at the first start. Later, skips it as soon as the server reports it.
fn serve(directory: &Path, is_first: bool) {
    let server = lone_server_in(directory).start(Fragile(Vec::new())).unwrap().with_timeout(REAL_TIMEOUT);
    if is_first {
        [1, 2, POISON].into_iter().for_each(|number| server.call(number).unwrap());
    }
    let failure = || server.status()?.failure;
    let failure = eventually("it has failed", failure);
    assert_contains(&failure, "restart this server with a fixed binary, even if it already runs one");
    let Failure { index, cause, command, .. } = Failure::clone(&failure);
    assert_eq!((cause, command.as_deref()), (FailureCause::Abort, Some("666")));
    server.admin().group("main").skip(index).wait(REAL_TIMEOUT).unwrap();
    assert_eq!(eventually("it works", || server.read(|state| state.0.clone()).ok()), [1, 2]);
}

#[test]
fn aborting_command_is_found_at_the_fifth_start_and_can_be_skipped() {
    if let Ok(directory) = env::var(DIRECTORY) {
        return serve(directory.as_ref(), !Path::new(&directory).exists());
    }
    let data = tempfile::tempdir().unwrap();
    let run = |()| {
        let mut server = process::Command::new(env::current_exe().unwrap());
        server.args(["--exact", thread::current().name().unwrap()]).env(DIRECTORY, data.path().join("1"));
        server.output().unwrap().status.code().unwrap()
    };
    assert_eq!([(); 5].map(run), [ENDED_IN_APPLY, ENDED_IN_APPLY, ENDED_IN_APPLY, ENDED_IN_APPLY, 0]);
}
