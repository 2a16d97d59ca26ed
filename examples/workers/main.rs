//! Three workers print pages on the leader. When the leader is killed, they resume at the next page on
//! another server.
//!
//! Run it with `cargo run --example workers`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

mod supervisor;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;
mod workers;

use std::{
    error::Error,
    thread,
    time::{Duration, Instant},
};

use quorate::{Client, FencingToken, LeadershipChange, TestCluster};
use quorate_examples::without_leadership_transfer;

use supervisor::{Supervisor, Worker};
use workers::{Command, Tasks, Turn};

/// A worker that prints pages in sequence. If `jams_at` is set, it fails once after that many pages.
struct Printer {
    task: &'static str,
    server: String,
    token: FencingToken,
    client: Client<Tasks>,
    turn: Option<Turn>,
    jams_at: Option<u64>,
}

impl Worker for Printer {
    fn start(&mut self) {
        println!("  {}: restarting the {} worker", self.server, self.task);
        self.turn = None;
    }

    fn step(&mut self, now: Duration) -> Result<Duration, String> {
        let task = self.task.to_owned();
        let command = match self.turn {
            None => Command::Start { task, token: self.token },
            Some(Turn { done, .. }) if self.jams_at.take_if(|page| *page == done).is_some() => {
                return Err("printer jammed".to_owned());
            }
            Some(Turn { number, done }) => {
                println!("  {}: {task}, page {}", self.server, done + 1);
                Command::Finish { task, number }
            }
        };
        let turn = self.client.call(command).map_err(|error| error.to_string())?;
        self.turn = Some(turn.ok_or("another worker has taken over")?);
        Ok(now + Duration::from_millis(500))
    }
}

/// Runs the workers while this server is the leader.
fn work(changes: impl Iterator<Item = LeadershipChange>, server: &str, client: &Client<Tasks>) {
    for change in changes {
        let LeadershipChange::Started(guard) = change else { continue };
        let printer = |task, jams_at| -> Box<dyn Worker> {
            let server = server.to_owned();
            let token = guard.token();
            let client = client.clone();
            Box::new(Printer { task, server, token, client, turn: None, jams_at })
        };
        // Each invoice needs its envelope, so these two workers are always restarted together.
        let post = Supervisor::together(vec![printer("invoices", Some(3)), printer("envelopes", None)]);
        let mut workers = Supervisor::one_by_one(vec![printer("letters", None), Box::new(post)]);
        let clock = Instant::now();
        // Leadership can end at any time, so this checks the guard before each step of the workers.
        while guard.is_held() {
            match workers.step(clock.elapsed()) {
                Ok(due) => thread::sleep(due.saturating_sub(clock.elapsed())),
                // A server whose workers fail too often should stop, so that another one becomes the leader.
                Err(reason) => return println!("  {server} gives up: {reason}"),
            }
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = TestCluster::start_with(3, Tasks::default(), without_leadership_transfer)?;
    let client = cluster.client();
    for (address, server) in cluster.addresses().into_iter().zip(cluster.servers()) {
        let changes = server.leadership();
        let client = client.clone();
        thread::spawn(move || work(changes, &address, &client));
    }
    thread::sleep(Duration::from_secs(5));
    let leader = cluster.leader()?;
    cluster.stop(leader)?;
    println!("{} is killed.", cluster.addresses()[leader]);
    thread::sleep(Duration::from_secs(5));
    Ok(())
}
