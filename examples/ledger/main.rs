//! A server with an on-disk state machine. Each run deposits money into an account, whose balance persists
//! across runs.
//!
//! ```sh
//! cargo run --example ledger
//! ```

#![expect(clippy::print_stdout, reason = "the example prints its progress")]

mod engine;
mod ledger;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod simulation;
#[cfg(test)]
mod tests;

use std::error::Error;

use quorate::{Server, state::OnDisk};

use ledger::{Command, Ledger, Posting};

fn main() -> Result<(), Box<dyn Error>> {
    let server = Server::builder("target/ledger").start(OnDisk::new(Ledger::open))?;
    let posting = Posting { account: "ada".into(), amount: 10, purpose: "for the engine".into() };
    println!("Ada's balance is {}.", server.call(Command::Post(posting))?);
    // The closure receives a snapshot of the database.
    println!("Bob's balance is {}.", server.read(|ledger| ledger.balance("bob").unwrap_or_default())?);
    server.stop()?;
    Ok(())
}
