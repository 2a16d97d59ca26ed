//! Tests a command that ends the process.

use std::{env, process};

use super::*;

/// If this variable is set, the test is the server's process, and the value is its directory.
const DIRECTORY: &str = "QUORATE_TEST_ABORTS_IN";

/// The exit code of a process that has ended in `apply`.
const ENDED_IN_APPLY: i32 = 86;

#[derive(Clone, Serialize, Deserialize)]
struct Fragile(Vec<u64>);

impl Replicated for Fragile {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, number: u64) {
        if number == POISON {
            // For the library this is the same as an abort, and it leaves no core dump.
            process::exit(ENDED_IN_APPLY);
        }
        self.0.push(number);
    }
}

/// Sends the poison at the first start. Later, skips it as soon as the server reports it.
fn serve(directory: &str, is_first: bool) {
    let server = Server::open(directory).configure(|config| config.disk.segment_bytes = 1 << 20);
    let server = server.start(Fragile(Vec::new())).unwrap().with_timeout(PATIENCE);
    if is_first {
        [1, 2, POISON].into_iter().for_each(|number| server.call(number).unwrap());
    }
    let Failure { index, cause, command, .. } = failure_of(&server);
    assert_eq!((cause, command.as_deref()), (quorate::admin::FailureCause::Abort, Some("666")));
    server.admin().group("main").skip(index).wait(PATIENCE).unwrap();
    assert_eq!(read_when_healed(&server, |state| state.0.clone()), [1, 2]);
}

#[test]
fn a_command_that_ends_the_process_is_found_at_the_fifth_start_and_can_be_skipped() {
    if let Ok(directory) = env::var(DIRECTORY) {
        return serve(&directory, !std::path::Path::new(&directory).exists());
    }
    let data = tempfile::tempdir().unwrap();
    let run = |()| {
        let mut server = process::Command::new(env::current_exe().unwrap());
        server.args(["--exact", thread::current().name().unwrap()]).env(DIRECTORY, data.path().join("1"));
        server.output().unwrap().status.code().unwrap()
    };
    assert_eq!([(); 5].map(run), [ENDED_IN_APPLY, ENDED_IN_APPLY, ENDED_IN_APPLY, ENDED_IN_APPLY, 0]);
}
