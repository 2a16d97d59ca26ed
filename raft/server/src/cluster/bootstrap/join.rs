//! First start of a server, which either bootstraps a cluster with its peers or joins an existing one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use slog::{Logger, warn};

use super::protocol::{Bootstrap, Step};
use crate::{
    connection::{ConnectionPool, expand_seed},
    data_dir::{DataDir, Stage},
    env::{self, Instant, sync::Mutex, thread},
    error::{JoinError, ServerError},
    group::GroupId,
    health::{Conditions, Kind, raise},
    metadata::{InitialMember, MemberInfo, NewMember},
    protocol::{
        BootstrapState, ErrorResponse, PeerRequest, Request, Response, Rpc, RpcError, VersionSupport, rpc,
    },
    services::RESPONSE_TIMEOUT,
    state::{InitialState, StartArgument},
    task::block_on,
    tcp::{TcpTransport, internals::TransportExt as _},
    util::{
        backoff::{Backoff, BackoffRange},
        list,
    },
};

/// Maximum number of peer bootstrap states queued for processing.
const RECEIVED_MAX: usize = 64;

/// Maximum clock skew when a server creates or joins a cluster. NTP keeps clocks far closer than this.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(3600);

/// Returns the skew as an error if another server's clock is too far from the local one. Fencing token epochs
/// start from the wall-clock time. If a server's clock were far ahead, its tokens could exceed those that a
/// restored cluster issues later.
pub(crate) fn check_clocks(other_ms: u64) -> Result<(), Duration> {
    let apart = Duration::from_millis(env::unix_millis().abs_diff(other_ms));
    if apart > CLOCKS_APART_MAX { Err(apart) } else { Ok(()) }
}

/// Responds to peers before this server belongs to a cluster.
#[derive(Default)]
pub(crate) struct JoinService {
    /// `None` until it is known whether this server creates a cluster or joins one.
    state: Option<BootstrapState>,
    /// The address, bootstrap state and wall-clock time received from each peer.
    received: Vec<(String, BootstrapState, u64)>,
}

impl JoinService {
    pub(crate) fn respond(&mut self, request: Request) -> Response {
        let Request::Peer(PeerRequest::Bootstrap { from, state, clock_ms }) = request else {
            return Response::NoMember;
        };
        // If the queue is full, drop the state. The peer will retransmit it.
        if self.received.len() < RECEIVED_MAX {
            self.received.push((from, state, clock_ms));
        }
        let respond = |state| rpc::Bootstrap::encode(Ok((state, env::unix_millis())));
        self.state.clone().map_or(Response::NoMember, respond)
    }
}

/// A new server that is creating or joining a cluster.
pub(crate) struct Join<'a> {
    pub(crate) pool: Arc<ConnectionPool>,
    /// How long to wait for the other servers, or `None` to wait indefinitely.
    pub(crate) timeout: Option<Duration>,
    pub(crate) logger: &'a Logger,
    pub(crate) directory: &'a mut DataDir,
    /// The registration that this server sends if it joins.
    pub(crate) own: NewMember,
    /// The state that the application passed to `start`.
    pub(crate) argument: &'a dyn StartArgument,
    /// The latest state machine version that the application supports.
    pub(crate) known: u32,
    pub(crate) service: Arc<Mutex<JoinService>>,
    /// The transport on which this server listens while bootstrapping or joining.
    pub(crate) port: Option<&'a TcpTransport>,
    /// Set if other machines cannot reach `port`. Replaces the usual advice in the waiting message.
    pub(crate) loopback_warning: Option<String>,
    /// The latest error from contacting a peer in the current round.
    pub(crate) last_error: Option<String>,
}

/// State of a retry loop that polls the other servers.
struct Wait {
    since: Instant,
    backoff: Backoff,
    /// Reports that the server is waiting. This is a separate instance, because the running server's
    /// `Conditions` does not exist yet.
    conditions: Conditions,
    /// List and address mismatches that were already logged.
    warned: BTreeSet<String>,
}

impl Drop for Join<'_> {
    fn drop(&mut self) {
        self.pool.close();
    }
}

impl Join<'_> {
    /// Bootstraps a cluster with the servers at `addresses`, including this one. The server first
    /// waits `listen_time` for connections from an existing cluster.
    pub(crate) fn bootstrap(
        &mut self,
        addresses: &BTreeSet<String>,
        initial_state: InitialState,
        listen_time: Duration,
    ) -> Result<MemberInfo, ServerError> {
        let identity = self.directory.identity().clone();
        let (prepared, initial_state) = match identity.stage {
            Stage::Prepared(members, persisted) => (Some(members), persisted),
            Stage::New | Stage::Member { .. } | Stage::Removed => (None, initial_state),
        };
        let own = InitialMember {
            address: self.own.address.clone().into(),
            dir_id: identity.dir_id,
            created_ms: identity.created_ms,
        };
        let mut bootstrap = Bootstrap::new(own, addresses.clone(), initial_state, prepared)?;
        let mut wait = self.begin_wait();
        loop {
            self.service.lock().state = Some(bootstrap.state());
            match bootstrap.step() {
                Step::Begin(members) => {
                    let initial_state = Some(bootstrap.initial_state().clone());
                    return Ok(MemberInfo::of_initial_member(members, identity.dir_id, initial_state));
                }
                Step::Join(_) if self.own.takes_over => {
                    return self.join(&bootstrap.others().cloned().collect::<Vec<_>>());
                }
                Step::Join(address) => {
                    return Err(JoinError::ClusterExists { address }.into());
                }
                Step::Prepare(members) if wait.since.elapsed() >= listen_time => {
                    let initial_state = bootstrap.initial_state().clone();
                    self.directory.set_stage(Stage::Prepared(members.clone(), initial_state))?;
                    bootstrap.prepare(members);
                    wait.backoff.reset();
                }
                Step::Prepare(_) => thread::sleep(BackoffRange::OPERATION.min),
                Step::Ask => {
                    // Fail only after telling the peers that this server has given up, so that they fail too.
                    let had_given_up = bootstrap.has_given_up();
                    self.exchange_states(&mut bootstrap, &mut wait)?;
                    if let Some(error) = bootstrap.failure()
                        && had_given_up
                    {
                        return Err(error.into());
                    }
                    if bootstrap.step() == Step::Ask {
                        let absent = list(bootstrap.pending());
                        let advice = self
                            .loopback_warning
                            .as_deref()
                            .unwrap_or("start these servers with the same list");
                        let what = format!("{absent} to create the cluster; {advice}");
                        self.pause(&mut wait, &what)?;
                    }
                }
            }
            self.check_claim(&bootstrap)?;
        }
    }

    /// Exchanges bootstrap states with the pending peers.
    fn exchange_states(&mut self, bootstrap: &mut Bootstrap, wait: &mut Wait) -> Result<(), ServerError> {
        let from = self.own.address.clone().into();
        let state = bootstrap.state();
        let request = rpc::Bootstrap(from, state);
        let pending: Vec<_> = bootstrap.pending().cloned().collect();
        let mut received = Vec::new();
        for address in &pending {
            if let Ok((state, clock_ms)) = self.call(address, request.clone())? {
                received.push((address.clone(), state, clock_ms));
            }
        }
        received.append(&mut self.service.lock().received);
        let mut differing = None;
        for (address, state, clock_ms) in received.into_iter().filter(|(from, ..)| pending.contains(from)) {
            if let Err(apart) = check_clocks(clock_ms) {
                return Err(JoinError::ClockSkew { address, apart }.into());
            }
            if let Some(theirs) = bootstrap.state_to_compare(&state)
                && !self.argument.is_same_initial_state(bootstrap.initial_state(), theirs)
            {
                let is_recorded = bootstrap.prepared_cluster().is_some()
                    || matches!(state, BootstrapState::Prepared { .. });
                differing = Some(if is_recorded {
                    JoinError::InitialStateChanged { address }
                } else {
                    JoinError::InitialStatesDiffer { address }
                });
                continue;
            }
            // No server can tell whose list is right, so all wait until an operator corrects one.
            if let Err(mismatch) = bootstrap.receive(&address, state) {
                if wait.warned.insert(mismatch.to_string()) {
                    warn!(self.logger, "{mismatch}");
                }
                self.last_error = Some(mismatch.to_string());
            }
        }
        // A difference does not matter if another response has shown that the cluster already exists.
        match differing {
            Some(error) if bootstrap.step() == Step::Ask => Err(error.into()),
            Some(_) | None => Ok(()),
        }
    }

    /// Fails if an existing cluster has dialed this server as one of its members. The server has then lost
    /// its data and must not create a second cluster. The initial member list does not prevent this, because
    /// it may contain none of the surviving members.
    fn check_claim(&self, bootstrap: &Bootstrap) -> Result<(), ServerError> {
        if matches!(bootstrap.step(), Step::Join(_)) {
            return Ok(());
        }
        match self.port.and_then(TcpTransport::claimed_by) {
            // Ignore a claim by the cluster being created, which only means that its other servers have
            // already started.
            Some(cluster) if bootstrap.prepared_cluster() != Some(cluster) => {
                Err(JoinError::DataLost { cluster }.into())
            }
            _ => Ok(()),
        }
    }

    /// Joins the cluster to which the servers at `members` belong.
    pub(crate) fn join(&mut self, members: &[String]) -> Result<MemberInfo, ServerError> {
        self.service.lock().state = Some(BootstrapState::Joining);
        let mut wait = self.begin_wait();
        let what = format!(
            "the cluster to let this server join; check that a majority of its servers is running and that \
             this server can reach {}",
            members.join(", ")
        );
        loop {
            // Resolve the seeds in every round, because a DNS name may have gained addresses.
            for address in members.iter().flat_map(|seed| expand_seed(seed)) {
                if let Some(info) = self.ask_to_join(&address)? {
                    return Ok(info);
                }
            }
            self.pause(&mut wait, &what)?;
        }
    }

    /// Asks the member at `address` to register this server. Returns `None` on a transient failure.
    fn ask_to_join(&mut self, address: &str) -> Result<Option<MemberInfo>, ServerError> {
        // Check the version first, so that the cluster does not list a server that cannot apply its log.
        let Ok(versions) = self.call(address, rpc::GetVersions(vec![GroupId::MAIN]))? else {
            return Ok(None);
        };
        let needed = versions.first().map_or(1, |version| version.needed);
        VersionSupport { known: self.known, needed }.check()?;
        match self.call(address, rpc::JoinOrdered(self.own.clone()))? {
            Err(RpcError::Server(ErrorResponse::Failed(reason))) => {
                Err(JoinError::Rejected { address: address.to_owned(), reason }.into())
            }
            Err(RpcError::Server(ErrorResponse::AddressTaken(by))) => {
                Err(JoinError::AddressTaken { by: by.node_id() }.into())
            }
            Err(RpcError::Server(ErrorResponse::Removed)) => Err(ServerError::Removed),
            Err(RpcError::Server(ErrorResponse::NotUnderstood)) => {
                let reason =
                    "it runs a release of Quorate that is too old; upgrade the cluster first".to_owned();
                Err(JoinError::Rejected { address: address.to_owned(), reason }.into())
            }
            result => Ok(result.ok()),
        }
    }

    fn begin_wait(&self) -> Wait {
        let backoff = BackoffRange::OPERATION.start();
        Wait {
            since: Instant::now(),
            backoff,
            conditions: Conditions::new(self.logger.clone()),
            warned: BTreeSet::new(),
        }
    }

    /// Backs off before the next attempt. `what` tells the operator what this server is waiting for.
    fn pause(&mut self, wait: &mut Wait, what: &str) -> Result<(), ServerError> {
        let error = self.last_error.take().map(|error| format!(" ({error})")).unwrap_or_default();
        if self.timeout.is_some_and(|timeout| wait.since.elapsed() >= timeout) {
            return Err(ServerError::TimedOut { waited_for: format!("{what}{error}") });
        }
        raise!(wait.conditions, Kind::WaitingForServers, "still waiting for {what}{error}");
        thread::sleep(wait.backoff.next());
        Ok(())
    }

    /// Calls the server at `address`. The inner error may be transient.
    ///
    /// # Errors
    /// [`ServerError`] if communication is not possible until an operator changes the configuration.
    fn call<R: Rpc>(&mut self, address: &str, request: R) -> Result<Result<R::Reply, RpcError>, ServerError> {
        match block_on(self.pool.to(address).call(request, RESPONSE_TIMEOUT)) {
            responded @ (Ok(_) | Err(RpcError::Server(_))) => Ok(responded),
            Err(RpcError::Unreachable(error)) if error.is_permanent() => {
                Err(JoinError::Handshake { address: address.to_owned(), reason: error.to_string() }.into())
            }
            Err(error) => {
                // The server may not have been started yet. In that case even its name may not resolve.
                self.last_error = Some(format!("{address}: {error}"));
                Ok(Err(error))
            }
        }
    }
}
