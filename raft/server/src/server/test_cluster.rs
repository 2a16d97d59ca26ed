//! A cluster of real servers in one process, for integration tests.

use std::{fmt, io, path::PathBuf, time::Duration};

use tempfile::TempDir;

use super::{Server, ServerBuilder, ServerError, start_argument};
use crate::{
    client::{CallError, Client},
    consensus::Term,
    data_dir::{DataDir, Stage},
    env::{Instant, file_system, net::TcpListener, thread},
    logging::{self, Level},
    metadata::{InitialMember, InitialMembers, MemberInfo},
    node::RejectionReason,
    state::State,
};

const ANY_PORT: &str = "127.0.0.1:0";
const SEGMENT_BYTES: u64 = 256 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long to wait for a leader. This is generous, because tests often run on overloaded machines.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

type Configure<S> = dyn Fn(ServerBuilder<S>) -> ServerBuilder<S> + Send + Sync;

/// A cluster of real servers in this process, for integration tests. Requires the `test-cluster` feature.
///
/// The servers listen on free loopback ports, without a secret, and store their data in a temporary directory. They
/// have the default settings, except that log segments are small and only errors are logged. Dropping the cluster
/// stops them and deletes their data.
///
/// Servers are identified by a zero-based index.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (initial_state, command) = ((), ());
/// let mut cluster = quorate::TestCluster::start(3, initial_state)?;
/// let client = cluster.client();
///
/// let leader = cluster.leader()?;
/// cluster.stop(leader)?;
/// client.call(command)?;
/// cluster.restart(leader)?;
/// # Ok(())
/// # }
/// ```
pub struct TestCluster<S: State> {
    members: Vec<Member<S>>,
    initial_state: S,
    configure: Box<Configure<S>>,
    _data: TempDir,
}

struct Member<S> {
    address: String,
    directory: PathBuf,
    /// `None` while the server is stopped.
    server: Option<Server<S>>,
}

impl<S: State> TestCluster<S> {
    /// Starts `size` servers with clones of `initial_state`, and waits until they have elected a leader.
    ///
    /// # Errors
    /// [`ServerError`] if `size` is 0, or a server cannot start.
    pub fn start(size: usize, initial_state: S) -> Result<Self, ServerError> {
        Self::start_with(size, initial_state, |builder| builder)
    }

    /// Like [`start`](Self::start), but passes each server's builder to `configure` at every start, for example
    /// to set a logger. `configure` must not change addresses or credentials.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub fn start_with(
        size: usize,
        initial_state: S,
        configure: impl Fn(ServerBuilder<S>) -> ServerBuilder<S> + Send + Sync + 'static,
    ) -> Result<Self, ServerError> {
        let data = TempDir::with_prefix("quorate-")
            .map_err(|cause| ServerError::Directory { path: std::env::temp_dir(), cause })?;
        let addresses = free_addresses(size)
            .map_err(|cause| ServerError::Listen { address: ANY_PORT.to_owned(), cause })?;
        let mut members = Vec::new();
        for (index, address) in addresses.into_iter().enumerate() {
            members.push(Member { address, directory: data.path().join(index.to_string()), server: None });
        }
        create_directories(&members, &initial_state)?;
        let mut cluster = Self { members, initial_state, configure: Box::new(configure), _data: data };
        for index in 0..size {
            cluster.restart(index)?;
        }
        cluster.elect_first_leaders()?;
        Ok(cluster)
    }

    /// Returns a new client that knows all servers.
    #[must_use]
    pub fn client(&self) -> Client<S> {
        Client::new(self.addresses())
    }

    /// Returns the addresses of all servers, including stopped ones.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.members.iter().map(|member| member.address.clone()).collect()
    }

    /// Returns the server at `index`.
    ///
    /// # Panics
    /// If there is no such server, or it is stopped.
    #[track_caller]
    #[expect(clippy::expect_used, reason = "a mistake in a test should fail that test")]
    pub fn server(&self, index: usize) -> &Server<S> {
        self.members[index].server.as_ref().expect("the server is stopped; call `restart` first")
    }

    /// Returns the servers that are not stopped.
    pub fn servers(&self) -> impl Iterator<Item = &Server<S>> {
        self.members.iter().filter_map(|member| member.server.as_ref())
    }

    /// Waits until all running servers agree on a leader of the main group, and returns its index.
    ///
    /// # Errors
    /// [`RejectionReason::NoLeader`] if there is none after a minute, for example because a majority is stopped.
    pub fn leader(&self) -> Result<usize, CallError> {
        let is_leader =
            |candidate: &Server<S>| self.servers().all(|server| server.leader() == Some(candidate.id()));
        let find_leader =
            || self.members.iter().position(|member| member.server.as_ref().is_some_and(is_leader));
        poll(find_leader).ok_or(CallError::rejected(RejectionReason::NoLeader))
    }

    /// [Stops](Server::stop) the server at `index` if it is running, and keeps its data.
    ///
    /// A leader transfers its leadership first. To force an election instead, set
    /// [`stop_transfer_ticks`](crate::node::Options::stop_transfer_ticks) to 0.
    ///
    /// # Errors
    /// [`ServerError::Stopped`] if the server had already failed.
    ///
    /// # Panics
    /// If there is no such server.
    pub fn stop(&mut self, index: usize) -> Result<(), ServerError> {
        match self.members[index].server.take() {
            Some(server) => server.stop().map_err(ServerError::Stopped),
            None => Ok(()),
        }
    }

    /// Starts the server at `index` from its data, after stopping it if necessary. As in production, you must start
    /// its named groups again. The server keeps its address, unless another process has taken the port.
    ///
    /// # Errors
    /// [`ServerError`] if the server had failed, or cannot start.
    ///
    /// # Panics
    /// If there is no such server.
    pub fn restart(&mut self, index: usize) -> Result<(), ServerError> {
        self.stop(index)?;
        let server = match self.start_server(index, &self.members[index].address) {
            Err(ServerError::Listen { cause, .. }) if cause.kind() == io::ErrorKind::AddrInUse => {
                self.start_server(index, ANY_PORT)?
            }
            started => started?,
        };
        let member = &mut self.members[index];
        if let Some(address) = server.address() {
            member.address = address;
        }
        member.server = Some(server);
        Ok(())
    }

    fn start_server(&self, index: usize, address: &str) -> Result<Server<S>, ServerError> {
        let builder = Server::builder(&self.members[index].directory)
            .listen(address)
            .cluster(self.servers().filter_map(Server::address))
            .logger(logging::to_stderr(Level::Error))
            .configure(|config| config.disk.segment_bytes = SEGMENT_BYTES);
        (self.configure)(builder).start(self.initial_state.clone())
    }

    /// Makes the first server campaign in the metadata group and the main group, so that startup need not
    /// wait for an election timeout.
    fn elect_first_leaders(&self) -> Result<(), ServerError> {
        let elected = poll(|| {
            for replica in self.server(0).replicas.all() {
                // Retry only in term 0: pre-votes are lost until the servers connect, but a real election
                // must not be interrupted.
                if replica.node.status().core.hard_state.term == Term(0) {
                    replica.node.campaign();
                }
            }
            let is_ready = |server: &Server<S>| server.leader().is_some() && server.metadata.has_leader();
            self.servers().all(is_ready).then_some(())
        });
        elected.ok_or_else(|| ServerError::TimedOut { waited_for: "the first election".to_owned() })
    }
}

impl<S: State> Drop for TestCluster<S> {
    fn drop(&mut self) {
        // The test may still hold clones of the servers, which must not outlive their directories.
        for server in self.servers() {
            let _already_failed = server.stop();
        }
    }
}

impl<S: State> fmt::Debug for TestCluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCluster").field("addresses", &self.addresses()).finish_non_exhaustive()
    }
}

/// Returns unused loopback addresses, ordered by the node IDs that their servers will get.
fn free_addresses(count: usize) -> io::Result<Vec<String>> {
    // The listeners stay open until the end, so that no port is returned twice.
    let mut listeners = Vec::new();
    let mut addresses = Vec::new();
    for _ in 0..count {
        let listener = TcpListener::bind(ANY_PORT)?;
        addresses.push(listener.local_addr()?.to_string());
        listeners.push(listener);
    }
    addresses.sort();
    Ok(addresses)
}

/// Creates the data directories as the bootstrap protocol would leave them. This skips the protocol's wait
/// for signs of an earlier cluster, which fresh temporary directories do not need.
fn create_directories<S: State>(members: &[Member<S>], state: &S) -> Result<(), ServerError> {
    let mut directories = Vec::new();
    let mut initial = Vec::new();
    for member in members {
        let directory = DataDir::open(file_system(), &member.directory)?;
        let identity = directory.identity();
        let address = member.address.clone();
        initial.push(InitialMember { address, dir_id: identity.dir_id, created_ms: identity.created_ms });
        directories.push(directory);
    }
    let Some(initial) = InitialMembers::new(initial) else {
        let reason = "the size of a test cluster must be greater than 0".to_owned();
        return Err(ServerError::InvalidSetting { setting: "start", reason });
    };
    let initial_state = start_argument::record(state, &directories[0].states(), usize::MAX)?;
    for mut directory in directories {
        let dir_id = directory.identity().dir_id;
        let info = MemberInfo::of_initial_member(initial.clone(), dir_id, Some(initial_state.clone()));
        directory.set_stage(Stage::Member { info, log: None })?;
    }
    Ok(())
}

/// Calls `check` until it returns `Some`, for at most [`LEADER_TIMEOUT`].
fn poll<T>(check: impl Fn() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let found = check();
        if found.is_some() || start.elapsed() >= LEADER_TIMEOUT {
            return found;
        }
        thread::sleep(POLL_INTERVAL);
    }
}
