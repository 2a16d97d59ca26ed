//! Watches temperature readings while the leader is killed.
//!
//! Run it with `cargo run --example watch`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;
mod watch;

use std::{error::Error, thread, time::Duration};

use quorate::{CallError, TestCluster};
use quorate_examples::without_leadership_transfer;

use watch::{Command, Store, Updates, next_updates};

fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = TestCluster::start_with(3, Store::keeping(1_000), without_leadership_transfer)?;
    let client = cluster.client();
    let watcher = client.clone();
    let mut known = None;
    let watching = thread::spawn(move || -> Result<(), CallError> {
        loop {
            match next_updates(&watcher, "temperature/", &mut known)? {
                Updates::All(values) => println!("The initial values are {values:?}."),
                Updates::Changes(changes) => {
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
            cluster.stop(cluster.leader()?)?;
        }
        let value = degrees.map(|degrees| degrees.to_string());
        client.call(Command::Put("temperature/kitchen".into(), value))?;
    }
    Ok(watching.join().map_err(|_| "the watcher panicked")??)
}
