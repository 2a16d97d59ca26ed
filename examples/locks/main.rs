//! Two workers write to the same report, and one of them is suspended for longer than its lease. Then a
//! server fails.
//!
//! Run it with `cargo run --example locks`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

mod locks;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;

use std::{error::Error, thread, time::Duration};

use quorate::TestCluster;
use quorate_examples::without_leadership_transfer;

use locks::{Command, Fence, Locks, Token, acquire};

const LEASE: Duration = Duration::from_secs(2);

/// The resource that the lock protects.
#[derive(Default)]
struct Report {
    fence: Fence,
    lines: Vec<String>,
}

impl Report {
    fn write(&mut self, token: Token, line: &str) {
        if self.fence.admits(token) {
            println!("  {line} (written with token {token:?})");
            self.lines.push(line.to_owned());
        } else {
            println!("  {line} (rejected: token {token:?} is stale)");
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = TestCluster::start_with(3, Locks::default(), without_leadership_transfer)?;
    let client = cluster.client();
    let mut report = Report::default();

    let ada = acquire(&client, "report", LEASE)?;
    println!("Ada has the lock:");
    report.write(ada, "Ada's introduction");

    println!("Ada is suspended and does not renew her {LEASE:?} lease. Bob waits for the lock.");
    let bob = acquire(&client, "report", LEASE)?;
    println!("Bob has the lock:");
    report.write(bob, "Bob's analysis");

    println!("Ada resumes and still believes that she has the lock:");
    report.write(ada, "Ada's conclusion");

    println!("The leader is killed. Eve waits for the lock, and Bob releases it.");
    cluster.stop(cluster.leader()?)?;
    let eve = thread::scope(|scope| {
        let waiting = scope.spawn(|| acquire(&client, "report", LEASE));
        let leave = Command::Leave { lock: "report".to_owned(), token: bob };
        let left = client.call(leave);
        let token = waiting.join().map_err(|_| "thread panicked")??;
        left.map(|_| token).map_err(Box::<dyn Error>::from)
    })?;
    println!("Eve has the lock:");
    report.write(eve, "Eve's conclusion");
    Ok(())
}
