//! Transfers money between two groups. A client crashes mid-transfer, and another one completes the transfer.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;
mod transfer;

use std::{error::Error, thread::sleep, time::Duration};

use quorate::TestCluster;
use quorate_examples::without_leadership_transfer;
use transfer::{Bank, Command, sweep, transfer};

fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = TestCluster::start_with(3, (), without_leadership_transfer)?;
    let bank = |name: &str| Bank { accounts: [(name.into(), 100)].into(), ..Bank::default() };
    let start = |server: &quorate::Server<()>| -> Result<_, Box<dyn Error>> {
        Ok([server.group("north").start(bank("ada"))?, server.group("south").start(bank("bob"))?])
    };
    let groups = cluster.servers().map(start).collect::<Result<Vec<_>, _>>()?;
    let show = |what: &str| -> Result<(), Box<dyn Error>> {
        let [ada, bob] = groups[2].each_ref().map(|group| group.read(|bank| bank.accounts.clone()));
        println!("{what} {:?} {:?}", ada?, bob?);
        Ok(())
    };
    let call = |group: usize, command| groups[0][group].call(command).map_err(Box::<dyn Error>::from);
    transfer(&call, "ada", "bob", 30)?;
    show("Ada pays Bob 30:")?;

    let die = |group, command| {
        if matches!(command, Command::Finish { .. }) { Err("killed".into()) } else { call(group, command) }
    };
    let result = transfer(&die, "ada", "bob", 20);
    println!("She pays another 20, but the client and its server crash mid-transfer: {result:?}");
    cluster.stop(0)?;
    show("The transfer is committed, but the money is in neither account:")?;
    let earlier = sweep(&groups[2], &[])?;
    sleep(Duration::from_secs(2));
    sweep(&groups[2], &earlier)?;
    show("After 2 s, another server completes the transfer:")
}
