//! The key-value store of `kv_server` as a cache: keys expire, and each read chooses its consistency level.
//!
//! Run it with `cargo run --example cache`. It exits by itself.
//!
//! The difficult part is to understand the guarantees of the cheaper reads. So this example cuts one server off from
//! the others, and reads its old data with each consistency level.
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

#[cfg(test)]
mod tests;

use std::{error::Error, thread, time::Duration};

use quorate::{
    Client,
    Consistency::{self, Linearizable, Local, Sequential},
    logging,
    typed::CallError,
};
use quorate_examples::{
    kv_store::{Command, Reply, Store},
    three_servers::ThreeServers,
};

/// Returns a client that sends its requests to this server first.
fn client(cluster: &ThreeServers<Store>, nearest: usize) -> Client<Store> {
    let mut addresses = cluster.addresses().to_vec();
    addresses.rotate_left(nearest);
    Client::builder(addresses).timeout(Duration::from_secs(3)).connect()
}

fn put(key: &str, value: &str, expires: Option<u64>) -> Command {
    Command::Put { key: key.to_owned(), value: value.to_owned(), expires }
}

fn get(client: &Client<Store>, consistency: Consistency, key: &str) -> Result<Reply, CallError> {
    client.with_consistency(consistency).query(Command::Get { key: key.to_owned() })
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = ThreeServers::start(7452, Store::default)?;
    let (ada, bob) = (client(&cluster, 0), client(&cluster, 0));

    ada.call(put("session", "of Ada", Some(1)))?;
    println!("The session is {}.", get(&bob, Linearizable, "session")?);
    thread::sleep(Duration::from_secs(2));
    println!("After its expiry, a read returns {}.\n", get(&bob, Linearizable, "session")?);

    ada.call(put("color", "red", None))?;
    println!("The color is {}.", get(&bob, Sequential, "color")?);
    // The followers learn with the next command that this one is committed.
    ada.call(put("size", "large", None))?;
    get(&ada, Sequential, "size")?;
    cluster.servers.remove(0).stop()?;
    ada.call(put("color", "blue", None))?;
    println!("While server 1 is down, Ada changes it to {}.", get(&ada, Sequential, "color")?);
    cluster.servers.drain(..).try_for_each(|server| server.stop().map(drop))?;
    cluster.servers.push(cluster.builder(0).logger(logging::discard()).start(Store::default())?);
    println!(
        "Now only server 1 is running, with the old data. These are the answers to reads of the color:\n"
    );

    for consistency in [Local, Sequential, Linearizable] {
        for (name, client) in [("Ada", &ada), ("Bob", &bob)] {
            let answer =
                get(client, consistency, "color").map_or("no answer".into(), |color| color.to_string());
            println!("  {:13} {name}: {answer}", format!("{consistency:?}"));
        }
    }
    println!(
        "\nAda has already seen blue, so a sequential read does not return red to her. Bob has only seen red."
    );
    Ok(())
}
