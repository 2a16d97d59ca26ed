//! Splits a three-server store into four groups under client load, then kills a server.
//!
//! Run it with `cargo run --example shards`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

mod shards;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;

use std::{error::Error, time::Duration};

use quorate::{Client, TestCluster};
use quorate_examples::{kv_store::Query, load::Load, without_leadership_transfer};
use shards::{Router, SLOTS, Slots};

fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = TestCluster::start_with(3, Slots::default(), without_leadership_transfer)?;
    for server in cluster.servers() {
        server.group("one").and(["two", "three"]).start_all(|_| Slots::default())?;
    }
    let first = Client::<Slots>::new(cluster.addresses());
    let groups = [(*first).clone(), first.group("one"), first.group("two"), first.group("three")];
    let ask = |group: usize, request| groups[group].call(request);
    let read = |group: usize, query| groups[group].query(query);
    let router = || Router { ask, read, backoff: Duration::from_millis(20), groups: [0; SLOTS] };
    let connect = || {
        let mut router = router();
        move |key: &str, command: &_| router.call(key, command)
    };
    Load::run(12, connect, |load| {
        load.watch("All keys are in the main group.", 3);
        for slot in 0..SLOTS {
            router().move_to(slot, slot % 4)?;
        }
        load.watch("Three quarters of the slots moved to other groups under load.", 0);
        cluster.server(0).admin().balance_leaders().wait(Duration::from_secs(10))?;
        load.watch("Leaders are balanced across the servers:", 3);
        for group in cluster.server(0).admin().groups()? {
            println!(
                "  {} is led by {}.",
                group.name,
                group.leader.map_or("nobody".to_owned(), |id| id.to_string())
            );
        }
        cluster.stop(1)?;
        load.watch("One server is killed.", 3);
        let key = "client 0";
        println!(
            "The first client's counter reached {}.",
            router().query(key, &Query::Get { key: key.to_owned() })?
        );
        Ok(())
    })
}
