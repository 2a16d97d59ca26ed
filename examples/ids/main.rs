//! Three workers generate IDs, while a worker restarts repeatedly and the leader is killed.
//!
//! Run it with `cargo run --example ids`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

mod ids;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;

use std::{
    error::Error,
    time::{Duration, Instant},
};

use quorate::{GroupApi, TestCluster};
use quorate_examples::without_leadership_transfer;

use ids::{Command, Ids, Worker};

const LEASE: Duration = Duration::from_secs(10);

fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = TestCluster::start_with(3, Ids::new(LEASE), without_leadership_transfer)?;
    let client = cluster.client();
    let clock = || client.now();

    println!("Three workers take turns generating IDs:");
    let mut workers = [1, 2, 3].map(|_| Worker::default());
    for turn in 0..6 {
        println!("  worker {}: {}", turn % 3 + 1, workers[turn % 3].next_id(&client, clock)?);
    }

    let mut count = 0;
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(1) {
        workers[0].next_id(&client, clock)?;
        count += 1;
    }
    println!("One worker generated {count} IDs in one second without contacting a server.\n");

    println!("A worker restarts after each ID, within the same millisecond, and still generates unique IDs:");
    for _ in 0..3 {
        println!("  {}", Worker::default().next_id(&client, clock)?);
    }

    cluster.stop(cluster.leader()?)?;
    println!("\nThe leader is killed.");
    println!("A worker with a lease is not affected: {}", workers[0].next_id(&client, clock)?);
    println!("Gapless invoice numbers: {:?}", client.call(Command::Numbers(3))?);
    Ok(())
}
