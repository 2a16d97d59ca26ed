//! A server with its state in a database on disk. Each run adds an amount to an account, and sees the amounts
//! of earlier runs.
//!
//! ```sh
//! cargo run --example ledger
//! ```

#![expect(clippy::print_stdout, reason = "it is there to be watched")]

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
    println!("There is {} on Ada's account.", server.call(Command::Post(posting))?);
    // The closure gets a read transaction of the database.
    println!("Bob has {}.", server.read(|ledger| ledger.balance("bob").unwrap_or_default())?);
    server.stop()?;
    Ok(())
}
