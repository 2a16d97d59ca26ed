//! Three workers generate ids while one of them restarts again and again, and while the leader is killed.
//!
//! Run it with `cargo run --example ids`. It exits by itself.
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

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

    println!("Three workers generate ids in turn:");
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
    println!("One of them has generated {count} ids in a second, without a request to a server.\n");

    println!("A worker restarts after each id, within the same millisecond, and still generates unique ids:");
    for _ in 0..3 {
        println!("  {}", Worker::default().next_id(&client, clock)?);
    }

    cluster.stop(cluster.leader()?)?;
    println!("\nThe leader is killed.");
    println!("A worker with a lease is not affected: {}", workers[0].next_id(&client, clock)?);
    println!("Invoices need numbers without gaps: {:?}", client.call(Command::Numbers(3))?);
    Ok(())
}
