//! Tests [`Server`] as users configure it, with disks and TCP.

mod admin;
mod backup;
mod bootstrap;
mod client;
mod damage;
mod data_dirs;
mod digests;
mod groups;
mod guest;
mod health;
mod leadership;
mod log_messages;
mod members;
mod on_disk;
mod recovery;
mod repeated;
mod take_over;
mod time;

use std::{
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU8, Ordering},
    thread,
    time::Duration,
};

use quorate::{
    Client, Replicated, Server, ServerBuilder, server::ServerError, transport::tcp::Secret, typed::State,
};
use serde::{Deserialize, Serialize};

pub(crate) use crate::wait::{PATIENCE, wait_until};

/// Counts how often each word was added.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Words(std::collections::BTreeMap<String, u64>);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    Add(String),
    Count(String),
    Panic,
}

impl Replicated for Words {
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, command: Command) -> u64 {
        match command {
            Command::Add(word) => {
                client::liveness::hold_up(&word);
                let count = self.0.entry(word).or_default();
                *count += 1;
                *count
            }
            Command::Count(_) => self.query(&command).unwrap_or_default(),
            Command::Panic => panic!("no more words"),
        }
    }

    fn query(&self, command: &Command) -> Option<u64> {
        match command {
            Command::Count(word) => {
                client::liveness::hold_up(word);
                Some(self.0.get(word).copied().unwrap_or_default())
            }
            Command::Add(_) | Command::Panic => None,
        }
    }
}

pub(crate) fn add(word: &str) -> Command {
    Command::Add(word.to_owned())
}

pub(crate) fn secret() -> Secret {
    Secret::from_bytes("0123456789abcdef").unwrap()
}

/// Returns free addresses, in the order of the node ids that initial members get.
///
/// On Linux, each call returns a different loopback address. Otherwise, a server of another test may have just used the
/// port, and its peers may still connect to it. A server that is called by the members of a cluster does not found
/// another cluster.
pub(crate) fn free_addresses<const N: usize>() -> [String; N] {
    static CALLS: AtomicU8 = AtomicU8::new(1);
    let ip = if cfg!(target_os = "linux") {
        let [.., high, low] = std::process::id().to_be_bytes();
        Ipv4Addr::new(127, high | 0x80, low, CALLS.fetch_add(1, Ordering::Relaxed))
    } else {
        Ipv4Addr::LOCALHOST
    };
    let listeners = [(); N].map(|()| TcpListener::bind((ip, 0)).unwrap());
    let mut addresses = listeners.map(|listener| listener.local_addr().unwrap().to_string());
    addresses.sort();
    addresses
}

/// Returns the directory of the server at `address`.
fn directory(data: &Path, address: &str) -> PathBuf {
    data.join(address.replace(':', "-"))
}

/// Returns the builder of a server at `address`. Its directory is named after the address.
pub(crate) fn server(data: &Path, address: &str) -> ServerBuilder<Words> {
    server_in(&directory(data, address), address)
}

pub(crate) fn server_in<R: State>(directory: &Path, address: &str) -> ServerBuilder<R> {
    let builder = Server::open(directory).listen(address).secret(secret()).timeout(PATIENCE);
    builder.configure(|config| {
        // Initial members wait a little longer than this before they create a cluster.
        config.tcp.overrides.max_backoff = Duration::from_millis(200);
        // Each server fills a whole segment when it starts, and many of these tests run at the same time.
        config.disk.segment_bytes = 1 << 20;
    })
}

fn client(addresses: impl IntoIterator<Item = String>) -> Client<Words> {
    Client::<Words>::builder(addresses).secret(secret()).timeout(PATIENCE).connect()
}

/// Starts these servers at the same time.
pub(crate) fn start<const N: usize>(
    servers: [ServerBuilder<Words>; N],
) -> [Result<Server<Words>, ServerError>; N] {
    thread::scope(|scope| {
        let starting = servers.map(|server| scope.spawn(move || server.start(Words::default())));
        starting.map(|server| server.join().unwrap())
    })
}

/// Starts servers at these addresses, which create a cluster.
fn cluster<const N: usize>(data: &Path, addresses: &[String; N]) -> [Server<Words>; N] {
    let builders = addresses.each_ref().map(|address| server(data, address).cluster(addresses));
    start(builders).map(|server| server.unwrap().with_timeout(PATIENCE))
}

/// Waits until the read replica at `address` has joined. A demotion waits for that, and changes nothing for a read replica.
fn wait_for_read_replica(member: &Server<Words>, address: &str) {
    member.admin().demote(address).wait(PATIENCE).unwrap();
}

/// Waits until one of the servers leads, and returns its position.
fn leader(servers: &[Server<Words>]) -> usize {
    let mut found = None;
    wait_until("one of the servers leads", || {
        found = servers.iter().position(|server| {
            let core = server.status().unwrap().core;
            core.leader == Some(core.id)
        });
        found.is_some()
    });
    found.unwrap()
}
