//! An auction runs on the leader of its group, and continues on another server when the leader is killed. Run it with
//! `cargo run --example entities`.
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

mod entities;
#[cfg(test)]
mod tests;

use std::{error::Error, sync::mpsc, thread, time::Duration};

use quorate::{Group, LeadershipChange};
use quorate_examples::three_servers::ThreeServers;

use entities::{Auction, Living, Saved};

/// Runs on every server. Bids come as messages.
fn host(server: &str, group: &Group<Saved>, bids: &mpsc::Receiver<(&str, u64)>) {
    let mut before = None;
    for change in group.leadership() {
        let LeadershipChange::Started(guard) = change else { continue };
        let mut living = Living::new(guard.token(), before);
        while guard.is_held() {
            // The auction ends two seconds after the last bid. This timer is not replicated, so it starts again on the
            // next leader.
            let bid = bids.recv_timeout(Duration::from_secs(2)).ok();
            let change = |auction: &mut Auction| match bid {
                Some((bidder, price)) if price > auction.price && !auction.is_over => {
                    (auction.bidder, auction.price) = (bidder.to_owned(), price);
                }
                Some(_) => {}
                None => auction.is_over = true,
            };
            println!("  {server}: {:?}", living.change("a painting", change, |write| group.call(write)));
        }
        before = Some(living);
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut doors = Vec::new();
    let mut cluster = ThreeServers::start(7455, || ())?;
    for (server, address) in cluster.servers.iter().zip(cluster.addresses().to_vec()) {
        let group = server.group("auctions").start(Saved::default())?;
        let (door, bids) = mpsc::channel();
        doors.push(door);
        thread::spawn(move || host(&address, &group, &bids));
    }
    for (price, bidder) in (1..=30).zip(["Ada", "Bob"].into_iter().cycle()) {
        thread::sleep(Duration::from_millis(200));
        let leader = cluster.servers[0].groups()[0].leader.clone();
        let place = cluster.addresses().iter().position(|address| Some(address) == leader.as_ref());
        let Some(place) = place else { continue };
        // A bid to a server that was just killed is lost. Its bidder would get no answer.
        let _sent = doors[place].send((bidder, price));
        if price == 15 {
            println!("{bidder} has bid {price}, and the leader is killed.");
            cluster.servers.remove(place).stop()?;
        }
    }
    thread::sleep(Duration::from_secs(3));
    Ok(())
}
