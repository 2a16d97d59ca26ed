//! Starts servers and their clients.

use std::path::Path;

use quorate::{
    Client, LocalGroup, Server, ServerBuilder, admin::Admin, consensus::StateRole, server::ServerError,
    state::State,
};
use quorate_simulated_os::os::{Machine, Process, Task};

use super::{
    MILLISECOND, ON_MACHINES, Words, directory, eventually, files, log, machine, secret, spawn, timeout,
};

/// Returns the builder of a simulated server at `address`, in its [`directory`].
pub(crate) fn server<S: State>(address: &str) -> ServerBuilder<S> {
    server_in(&directory(address), address)
}

/// Returns the builder of a server with any directory.
pub(crate) fn server_in<S: State>(directory: &Path, address: &str) -> ServerBuilder<S> {
    let builder = Server::builder(directory).listen(address).secret(secret()).logger(log::to_trace());
    builder.timeout(timeout()).configure(|config| {
        // Initial members wait a little longer than this before they create a cluster.
        config.tcp.overrides.max_backoff = 200 * MILLISECOND;
        // The log fills each new segment with zeros, and the default size would take most of the time.
        config.disk.segment_bytes = 64 << 10;
    })
}

/// Creates a single-server cluster at `address` if there is none. Returns a builder that lets other servers join it.
pub(crate) fn growable<S: State + Default>(address: &str) -> ServerBuilder<S> {
    if !files::exists(&directory(address)) {
        drop(server(address).start(S::default()).unwrap());
    }
    server(address).join(address)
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

/// Starts the replica of a named group.
pub(crate) fn start_on(server: &Server<Words>, name: &str) -> LocalGroup<Words> {
    server.group(name).timeout(timeout()).start(Words::default()).unwrap().with_timeout(timeout())
}

/// Like [`start_on`], for a group that has its replicas on these servers.
pub(crate) fn place_on(
    server: &Server<Words>,
    name: &str,
    replicas: &[impl AsRef<str>],
) -> LocalGroup<Words> {
    let builder = server.group(name).on(replicas.iter().map(AsRef::as_ref)).timeout(timeout());
    builder.start(Words::default()).unwrap().with_timeout(timeout())
}

/// A server in a process of its own. It runs until it stops or the process is killed, even if this is dropped.
pub(crate) struct ServerProcess<S = Words> {
    pub(crate) process: Process,
    server: Server<S>,
}

impl<S: State> ServerProcess<S> {
    /// Runs `action` in the process of the server, and waits for it.
    pub(crate) fn run<T: Send + 'static>(&self, action: impl FnOnce(&Server<S>) -> T + Send + 'static) -> T {
        self.spawn(action).join().unwrap()
    }

    /// Runs `action` in a new thread of the process of the server.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        action: impl FnOnce(&Server<S>) -> T + Send + 'static,
    ) -> Task<T> {
        let server = self.server.clone();
        self.process.spawn("test", move || action(&server))
    }
}

/// Starts a server with an empty state in a new process, on port 7000 of `machine`. The task ends when `start` returns.
pub(crate) fn start_on_machine<S: State + Default>(
    machine: &Machine,
    configure: impl FnOnce(ServerBuilder<S>) -> ServerBuilder<S> + Send + 'static,
) -> Task<Result<ServerProcess<S>, ServerError>> {
    let address = format!("{}:7000", machine.host());
    machine.start_process("server").spawn("start", move || {
        let server = configure(server(&address)).start(S::default())?.with_timeout(timeout());
        let (process, running) = (Process::current(), server.clone());
        process.spawn("main", move || running.wait());
        Ok(ServerProcess { process, server })
    })
}

/// Adds the machines 1, 2 and 3, and starts a cluster at [`ON_MACHINES`].
pub(crate) fn cluster_on_machines<S: State + Default>(
    configure: impl Fn(ServerBuilder<S>) -> ServerBuilder<S> + Clone + Send + 'static,
) -> [ServerProcess<S>; 3] {
    let start = |number| {
        let configure = configure.clone();
        start_on_machine(&machine(number), move |builder| configure(builder.cluster(ON_MACHINES)))
    };
    [1, 2, 3].map(start).map(|start| start.join().unwrap().unwrap())
}

pub(crate) fn client<S: State>(addresses: &[impl AsRef<str>]) -> Client<S> {
    Client::<S>::builder(addresses.iter().map(AsRef::as_ref)).secret(secret()).timeout(timeout()).build()
}

pub(crate) fn admin(addresses: &[impl AsRef<str>]) -> Admin {
    Admin::builder(addresses.iter().map(AsRef::as_ref)).secret(secret()).timeout(timeout()).build()
}

pub(crate) fn leads<S: State>(server: &Server<S>) -> bool {
    server.status().is_some_and(|status| status.core.role == StateRole::Leader)
}

/// Returns the number of voters of the main group. During a change, both the old and the new ones count.
pub(crate) fn voter_count(server: &Server<Words>) -> usize {
    server.status().unwrap().core.membership.voters.nodes().count()
}

/// Waits until one of the servers leads, and returns its position.
pub(crate) fn leader<S: State>(servers: &[Server<S>]) -> usize {
    eventually("one of the servers leads", || servers.iter().position(leads))
}

/// Waits until the read replica at `address` has joined. A demotion waits for that, and changes nothing for a read replica.
pub(crate) fn wait_for_read_replica<S: State>(member: &Server<S>, address: &str) {
    member.admin().demote(address).wait(timeout()).unwrap();
}

/// Like [`cluster`], with any state and changed settings.
pub(crate) fn cluster_with<S: State + Default, const N: usize>(
    addresses: &[String; N],
    change: impl Fn(&mut quorate::server::ServerConfig),
) -> [Server<S>; N] {
    start(addresses.each_ref().map(|address| server(address).cluster(addresses).configure(&change)))
        .map(Result::unwrap)
}

/// Starts one server with an empty state.
#[track_caller]
pub(crate) fn start_one(builder: ServerBuilder<Words>) -> Server<Words> {
    builder.start(Words::default()).unwrap().with_timeout(timeout())
}

/// Returns why a server does not start.
#[track_caller]
pub(crate) fn start_error(builder: ServerBuilder<Words>) -> String {
    builder.start(Words::default()).unwrap_err().to_string()
}

/// Waits until an operation fails, and returns why.
#[track_caller]
pub(crate) fn rejection(mut operation: quorate::admin::Operation) -> String {
    operation.wait(timeout()).unwrap_err().to_string()
}

/// The directory of [`lone_server`].
pub(crate) const LONE_DIRECTORY: &str = "/data/lone";

/// Returns the builder of a simulated server that does not listen.
pub(crate) fn lone_server<S: State>() -> ServerBuilder<S> {
    lone_server_in(Path::new(LONE_DIRECTORY))
}

/// Returns the builder of a server that does not listen, with any directory.
pub(crate) fn lone_server_in<S: State>(directory: &Path) -> ServerBuilder<S> {
    Server::builder(directory)
        .logger(log::to_trace())
        .configure(|config| config.disk.segment_bytes = 64 << 10)
}
