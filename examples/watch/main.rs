//! Watches a thermometer, while the leader is killed: `cargo run --example watch`
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;
mod watch;

use std::{error::Error, thread, time::Duration};

use quorate::{Client, client::CallError};
use quorate_examples::three_servers::ThreeServers;

use watch::{Command, News, Store, next_news};

fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = ThreeServers::start(7431, || Store::keeping(1_000))?;
    let client = Client::new(cluster.addresses());
    let watcher = client.clone();
    let mut known = None;
    let watching = thread::spawn(move || -> Result<(), CallError> {
        loop {
            match next_news(&watcher, "temperature/", &mut known)? {
                News::All(values) => println!("The initial values are {values:?}."),
                News::Changes(changes) => {
                    for change in &changes {
                        println!("{change:?}");
                    }
                    if changes.iter().any(|change| change.value.is_none()) {
                        return Ok(());
                    }
                }
            }
        }
    });
    for degrees in (15..30).map(Some).chain([None]) {
        thread::sleep(Duration::from_millis(200));
        if degrees == Some(20) {
            println!("The leader is killed. The watcher still sees each change exactly once.");
            cluster.kill_leader()?;
        }
        let value = degrees.map(|degrees| degrees.to_string());
        client.call(Command::Put("temperature/kitchen".into(), value))?;
    }
    Ok(watching.join().map_err(|_| "the watcher has panicked")??)
}
