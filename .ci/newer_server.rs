//! A server for `.ci/rolling-upgrade`, whose application has a command that `kv_server` does not know.
//!
//! `newer_server DIRECTORY ADDRESS MEMBER` joins as a read replica, so that it cannot become the leader. It sends the
//! unknown command through its own handle, among pipelined commands that the leader knows, checks the outcome, and stops.

use std::{env, error::Error, sync::Mutex, time::Duration};

use quorate::{
    Replicated, Server,
    client::CallError,
    logging::{self, Level},
};
use quorate_examples::kv_store::{self, Answer, Query, Reply, Store};
use serde::{Deserialize, Serialize};

const KEY: &str = "embedded";
const PIPELINED: u64 = 200;
const TIMEOUT: Duration = Duration::from_secs(30);

/// The values of the swaps of `KEY` that this replica has applied.
static APPLIED: Mutex<Vec<String>> = Mutex::new(Vec::new());

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
struct NewerStore(Store);

#[derive(Serialize, Deserialize)]
enum Command {
    Swap { key: String, value: String, old: Option<String> },
    Delete { key: String },
    Unknown,
}

impl Replicated for NewerStore {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, command: Command) -> Reply {
        match command {
            Command::Swap { key, value, old } => {
                if key == KEY {
                    APPLIED.lock().unwrap().push(value.clone());
                }
                self.0.apply(kv_store::Command::Swap { key, value, old })
            }
            Command::Delete { key } => self.0.apply(kv_store::Command::Delete { key }),
            Command::Unknown => panic!("the leader committed a command that it does not know"),
        }
    }

    fn advance_time(&mut self, passed: Duration) {
        self.0.advance_time(passed);
    }

    fn query(&self, query: Query) -> Answer {
        self.0.query(query)
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let [_, directory, address, member] = &env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: newer_server DIRECTORY ADDRESS MEMBER".into());
    };
    let builder = Server::builder(directory).listen(address).join(member).learner().secret_file("secret")?;
    let server = builder.logger(logging::to_stderr(Level::Info)).start(NewerStore::default())?;
    server.wait_ready(TIMEOUT)?;

    let swap = |number: u64| {
        let old = number.checked_sub(1).map(|old| old.to_string());
        server.call_async(Command::Swap { key: KEY.to_owned(), value: number.to_string(), old })
    };
    let mut calls: Vec<_> = (0..PIPELINED / 2).map(swap).collect();
    let mut unknown = server.call_async(Command::Unknown);
    calls.extend((PIPELINED / 2..PIPELINED).map(swap));
    for mut call in calls {
        assert_eq!(call.wait(TIMEOUT)?, Reply::Done);
    }
    let error = unknown.wait(TIMEOUT).expect_err("the unknown command must fail");
    assert!(matches!(error, CallError::Rejected { .. }) && !error.may_have_taken_effect(), "{error:?}");
    println!("the unknown command failed: {error}");

    server.call(Command::Delete { key: KEY.to_owned() })?;
    let expected: Vec<_> = (0..PIPELINED).map(|number| number.to_string()).collect();
    assert_eq!(*APPLIED.lock().unwrap(), expected);
    Ok(())
}
