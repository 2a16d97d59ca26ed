//! An append-only list for `.ci/skipped-upgrade`, which compiles it against both revisions. Unlike a key-value store, a
//! list shows a command that was applied twice.
//!
//! - `append_list serve SERVERS ADDRESS` runs a server in the directory `ADDRESS`, and writes through its own handle.
//! - `append_list write SERVERS` writes through a client.
//! - `append_list show ADDRESS` prints the list of that server.
//!
//! A writer runs until the file `stop` exists, and prints each item after `acknowledged`, `failed` or `unknown`.

use std::{
    env,
    error::Error,
    path::Path,
    process, thread,
    time::{Duration, Instant},
};

use quorate::{
    Client, Consistency, Group, Replicated, Server,
    logging::{self, Level},
};
use serde::{Deserialize, Serialize};

const PIPELINED: u64 = 8;
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Default, Serialize, Deserialize)]
struct List(Vec<String>);

impl Replicated for List {
    type Command = String;
    type Reply = ();
    type Query = ();
    type Answer = Vec<String>;

    fn apply(&mut self, item: String) {
        self.0.push(item);
    }

    fn query(&self, (): ()) -> Vec<String> {
        self.0.clone()
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let secret = env::var("QUORATE_SECRET_FILE")?;
    let connect = |servers: &str| Client::<List>::builder(servers.split(',')).secret_file(&secret);
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", servers, address] => {
            let builder = Server::builder(address).listen(address).cluster(servers.split(','));
            let builder = builder.secret_file(&secret)?.logger(logging::to_stderr(Level::Info));
            let server = builder.start(List::default())?;
            let handle = Group::clone(&server);
            thread::spawn(move || write(&handle));
            server.run_until_signal()?;
        }
        ["write", servers] => write(&connect(servers)?.build()),
        ["show", address] => {
            for item in connect(address)?.build().with_consistency(Consistency::Local).query(())? {
                println!("{item}");
            }
        }
        _ => return Err("usage: append_list serve SERVERS ADDRESS | write SERVERS | show ADDRESS".into()),
    }
    Ok(())
}

fn write(list: &Group<List>) {
    let mut first = 0;
    while !Path::new("stop").exists() {
        let items: Vec<_> = (first..first + PIPELINED).map(|n| format!("{}-{n}", process::id())).collect();
        let calls: Vec<_> = items.iter().map(|item| list.call_async(item.clone())).collect();
        let deadline = Instant::now() + TIMEOUT;
        for (item, mut call) in items.iter().zip(calls) {
            match call.wait(deadline.saturating_duration_since(Instant::now())) {
                Ok(()) => println!("acknowledged {item}"),
                Err(error) if error.may_have_taken_effect() => println!("unknown {item} {error}"),
                Err(error) => println!("failed {item} {error}"),
            }
        }
        first += PIPELINED;
        thread::sleep(Duration::from_millis(50));
    }
}
