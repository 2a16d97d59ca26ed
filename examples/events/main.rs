//! Pays money, while the leader is killed: `cargo run --example events`
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

mod events;
#[cfg(test)]
mod tests;

use std::error::Error;

use quorate::Client;
use quorate_examples::three_servers::ThreeServers;

use events::{Journal, follow, pay};

fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = ThreeServers::start(7434, Journal::default)?;
    let (client, data) = (Client::connect(cluster.addresses()), tempfile::tempdir()?);
    for round in 1..=10 {
        if round == 5 {
            println!("The leader at {} is killed.", cluster.kill_leader()?);
        }
        pay(&client, "ada", 10)?;
        let end = if pay(&client, "ada", -17)? { "pays 17" } else { "has too little to pay 17" };
        // This only uses the data in the file, like a program that was killed and started again.
        println!("Ada {end}. The statistic: {:?}", follow(&client, &data.path().join("statistic"))?);
    }
    println!("These are the sums of the accounts: {:?}", client.read(|journal| journal.accounts.clone())?);
    Ok(())
}
