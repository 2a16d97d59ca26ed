//! A `kv_server` client for `.ci/rolling-upgrade`, which compiles it against both revisions.
//!
//! `pipelined_client NAME SERVERS` pipelines writes until the file `stop` exists, and prints them in the format of
//! `kv_client list`. It also checks the order of an ordered handle.

use std::{env, error::Error, path::Path, thread, time::Duration};

use quorate::Client;
use quorate_examples::kv_store::{Answer, Command, Query, Reply, Store};

const PIPELINED: u64 = 16;
const TIMEOUT: Duration = Duration::from_secs(30);

fn main() -> Result<(), Box<dyn Error>> {
    let [_, name, servers] = &env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: pipelined_client NAME SERVERS".into());
    };
    let client = Client::<Store>::builder(servers.split(',')).secret_file("secret")?.build();
    let mut first = 0;
    while !Path::new("stop").exists() {
        let numbers = first..first + PIPELINED;
        // A swap is rejected if it is applied twice.
        let create = |n: u64| Command::Swap { key: format!("{name}-{n}"), value: n.to_string(), old: None };
        let calls: Vec<_> = numbers.clone().map(|number| client.call_async(create(number))).collect();
        check_order(&client.ordered(), &format!("{name}-chain"))?;
        for (number, mut call) in numbers.zip(calls) {
            assert_eq!(call.wait(TIMEOUT)?, Reply::Done);
            println!("{name}-{number} = {number}");
        }
        first += PIPELINED;
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Pipelines swaps that succeed only in order, and reads between them.
fn check_order(client: &Client<Store>, key: &str) -> Result<(), Box<dyn Error>> {
    let key = || key.to_owned();
    let mut calls = Vec::new();
    let mut reads = Vec::new();
    for number in 0..PIPELINED {
        let old = number.checked_sub(1).map(|old| old.to_string());
        calls.push(client.call_async(Command::Swap { key: key(), value: number.to_string(), old }));
        if number % 4 == 0 {
            reads.push((number, client.query_async(Query::Get { key: key() })));
        }
    }
    calls.push(client.call_async(Command::Delete { key: key() }));
    for mut call in calls {
        assert_eq!(call.wait(TIMEOUT)?, Reply::Done);
    }
    for (number, mut read) in reads {
        assert_eq!(read.wait(TIMEOUT)?, Answer::Value(Some(number.to_string())));
    }
    Ok(())
}
