//! Starts servers and their clients.

use std::{
    net::{Ipv4Addr, TcpListener},
    path::Path,
    sync::atomic::{AtomicU8, Ordering},
};

use quorate::{
    Client, Server, ServerBuilder, admin::Admin, consensus::StateRole, server::ServerError,
    transport::tcp::Secret, typed::State,
};

use super::{MILLISECOND, Words, directory, eventually, log, spawn, timeout};

pub(crate) fn secret() -> Secret {
    Secret::from_bytes("0123456789abcdef").unwrap()
}

/// Returns the builder of a simulated server at `address`, in its [`directory`].
pub(crate) fn server<S: State>(address: &str) -> ServerBuilder<S> {
    server_in(&directory(address), address)
}

/// Returns the builder of a server with any directory.
pub(crate) fn server_in<S: State>(directory: &Path, address: &str) -> ServerBuilder<S> {
    let builder = Server::open(directory).listen(address).secret(secret()).logger(log::to_trace());
    builder.timeout(timeout()).configure(|config| {
        // Initial members wait a little longer than this before they create a cluster.
        config.tcp.overrides.max_backoff = 200 * MILLISECOND;
        // The log fills each new segment with zeros, and the default size would take most of the time.
        config.disk.segment_bytes = 64 << 10;
    })
}

/// Starts these servers at the same time, each with its state.
pub(crate) fn start_with<S: State, const N: usize>(
    servers: [(ServerBuilder<S>, S); N],
) -> [Result<Server<S>, ServerError>; N] {
    let start = |(builder, state): (ServerBuilder<S>, S)| spawn(move || builder.start(state));
    servers.map(start).map(|join| join().map(|server| server.with_timeout(timeout())))
}

/// Starts these servers at the same time, with empty states.
pub(crate) fn start<S: State + Default, const N: usize>(
    builders: [ServerBuilder<S>; N],
) -> [Result<Server<S>, ServerError>; N] {
    start_with(builders.map(|builder| (builder, S::default())))
}

/// Starts simulated servers at these addresses, which create a cluster.
pub(crate) fn cluster<const N: usize>(addresses: &[String; N]) -> [Server<Words>; N] {
    start(addresses.each_ref().map(|address| server(address).cluster(addresses))).map(Result::unwrap)
}

pub(crate) fn client<S: State>(addresses: &[impl AsRef<str>]) -> Client<S> {
    Client::<S>::builder(addresses.iter().map(AsRef::as_ref)).secret(secret()).timeout(timeout()).connect()
}

pub(crate) fn admin(addresses: &[impl AsRef<str>]) -> Admin {
    Admin::builder(addresses.iter().map(AsRef::as_ref)).secret(secret()).timeout(timeout()).connect()
}

pub(crate) fn leads<S: State>(server: &Server<S>) -> bool {
    server.status().is_some_and(|status| status.core.role == StateRole::Leader)
}

/// Waits until one of the servers leads, and returns its position.
pub(crate) fn leader<S: State>(servers: &[Server<S>]) -> usize {
    eventually("one of the servers leads", || servers.iter().position(leads))
}

/// Waits until the read replica at `address` has joined. A demotion waits for that, and changes nothing for a read replica.
pub(crate) fn wait_for_read_replica<S: State>(member: &Server<S>, address: &str) {
    member.admin().demote(address).wait(timeout()).unwrap();
}

/// Returns free addresses of the real machine, in the order of the node ids that initial members get.
///
/// On Linux, each call returns a different loopback address. Otherwise, a server of another test may have just used the
/// port, and its peers may still connect to it. A server that is called by the members of a cluster does not found
/// another cluster.
pub(crate) fn real_addresses<const N: usize>() -> [String; N] {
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
