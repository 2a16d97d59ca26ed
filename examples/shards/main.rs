//! A store on three servers is split into four groups while clients use it, and a server is killed. Run it
//! with `cargo run --example shards`.
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

mod shards;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests;

use std::{error::Error, time::Duration};

use quorate::Client;
use quorate_examples::{load::Load, three_servers::ThreeServers};
use shards::{Router, SLOTS, Slots};

fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = ThreeServers::start(7446, Slots::default)?;
    for server in &cluster.servers {
        server.group("one").and(["two", "three"]).start_all(|_| Slots::default())?;
    }
    let first = Client::<Slots>::builder(cluster.addresses()).follow_restores(false).build();
    let groups = [(*first).clone(), first.group("one"), first.group("two"), first.group("three")];
    let ask = |group: usize, request| groups[group].call(request);
    let router = || Router { ask, patience: Duration::from_millis(20), groups: [0; SLOTS] };
    let connect = || {
        let mut router = router();
        move |key: &str, command: &_| router.call(key, command)
    };
    Load::run(12, connect, |load| {
        load.watch("All keys are in the servers' own state.", 3);
        for slot in 0..SLOTS {
            router().move_to(slot, slot % 4)?;
        }
        load.watch("Meanwhile, three of four slots have moved to other groups.", 0);
        cluster.servers[0].admin().balance_leaders().wait(Duration::from_secs(10))?;
        load.watch("The servers share the work:", 3);
        for group in cluster.servers[0].admin().groups()? {
            println!(
                "  {} is led by {}.",
                group.name,
                group.leader.map_or("nobody".to_owned(), |id| id.to_string())
            );
        }
        cluster.servers.remove(1).stop()?;
        load.watch("One of them is killed.", 3);
        Ok(())
    })
}
