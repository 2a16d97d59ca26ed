//! Request routing for [`Admin`]. In-process and remote servers receive the same requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
    sync::Arc,
    time::Duration,
};

use super::{Admin, AdminError, BlockedOn, ClusterStatus, MAIN_GROUP, ReplicaRole, ServerStatus, rejected};
use crate::{
    NodeId,
    admin::RejectionCause,
    backup::{self, CopyError, Manifest, Output},
    connection::{Attempt, ConnectionPool, Diagnosis, GroupRef, Outage, Preference, Router, expand_seeds},
    env::{self, Instant, thread},
    group::GroupId,
    metadata::ServerId,
    node::RejectionReason,
    protocol::{AdminCommand, AdminRequest, ErrorResponse, Request, Response, Rpc, RpcError, rpc},
    recovery::RecoveryError,
    task::{BoxFuture, block_on, block_on_timeout, join_all, timeout},
    util::{backoff::BackoffRange, oneshot, tap::Tap},
};

/// An accepted operation fails if no server with a known leader responds for this long. This exceeds the
/// default timeout because the operation may span a leader election, and a user who retries has to wait all
/// over again.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);

/// The in-process server, which may have no address.
pub(crate) trait LocalServer: Send + Sync {
    fn id(&self) -> ServerId;

    /// Serves a request that does not need a dedicated connection. Only `PromiseSkip` may block.
    fn serve(self: Arc<Self>, request: Request) -> BoxFuture<Response>;

    fn write_backup(&self, output: &mut dyn Write) -> Result<Manifest, CopyError>;
}

impl dyn LocalServer {
    pub(crate) async fn call<R: Rpc>(self: Arc<Self>, request: R) -> Result<R::Reply, RpcError> {
        R::decode(self.serve(request.into()).await)
    }
}

/// The server that executes the operations.
#[derive(Clone)]
pub(super) enum Link {
    Local(Arc<dyn LocalServer>),
    /// The router sticks to one server until it fails, because two servers executing the same operation would
    /// interfere with each other.
    Remote(Arc<Router>),
}

impl Admin {
    pub(crate) fn local(server: Arc<dyn LocalServer>, pool: &Arc<ConnectionPool>, timeout: Duration) -> Self {
        Self { pool: Arc::clone(pool), link: Link::Local(server), reported: Arc::default(), timeout }
    }

    pub(super) fn remote(pool: &Arc<ConnectionPool>, timeout: Duration) -> Self {
        let link = Link::Remote(Router::new(pool, &GroupRef::main(), Preference::First));
        Self { pool: Arc::clone(pool), link, reported: Arc::default(), timeout }
    }

    /// Sends a request to `server` at `address`. The in-process server needs no address.
    pub(super) async fn call<R: Rpc>(
        &self,
        server: NodeId,
        address: Option<&str>,
        request: R,
    ) -> Result<R::Reply, RpcError> {
        let server = ServerId::of(server);
        match &self.link {
            Link::Local(local) if local.id() == server => {
                timeout(self.timeout, Arc::clone(local).call(request)).await.ok_or(RpcError::NoResponse)?
            }
            Link::Local(_) => {
                self.pool
                    .to_node(server, address.ok_or(RpcError::NoAddress)?)
                    .call(request, self.timeout)
                    .await
            }
            Link::Remote(_) => {
                self.pool.to(address.ok_or(RpcError::NoAddress)?).call(request, self.timeout).await
            }
        }
    }

    /// Sends a request to all `servers` concurrently, and returns each one's reply or error.
    pub(super) async fn ask_all<R: Rpc>(
        &self,
        servers: BTreeMap<NodeId, Option<String>>,
        request: R,
    ) -> BTreeMap<NodeId, Result<R::Reply, RpcError>> {
        let request = &request;
        let ask = |(server, address): (NodeId, Option<String>)| async move {
            (server, self.call(server, address.as_deref(), request.clone()).await)
        };
        join_all(servers.into_iter().map(ask)).await.into_iter().collect()
    }

    /// Collects statuses from the known servers, and then from any other servers that they list.
    pub(super) async fn collect_status(&self) -> Result<ClusterStatus, AdminError> {
        let ask = |address: String| async move {
            let status = self.pool.to(&address).call(rpc::GetServerStatus, self.timeout).await;
            (Some(address), status)
        };
        let mut answers = BTreeMap::new();
        if let Link::Local(local) = &self.link {
            let own = Arc::clone(local).call(rpc::GetServerStatus).await;
            answers.insert(own.as_ref().ok().and_then(|own| own.address.clone()), own);
        }
        loop {
            let listed: Vec<_> = answers.values().flatten().flat_map(|it| it.addresses.clone()).collect();
            let is_missing =
                |(id, _): &(NodeId, _)| answers.values().flatten().all(|status| status.id != *id);
            let unasked = |addresses: Vec<String>| -> BTreeSet<_> {
                addresses.into_iter().filter(|it| !answers.contains_key(&Some(it.clone()))).collect()
            };
            let next = if listed.is_empty() {
                self.first_contacts(unasked).await
            } else {
                unasked(listed.into_iter().filter(is_missing).filter_map(|(_, address)| address).collect())
            };
            if next.is_empty() {
                break;
            }
            // Each round gets the full timeout. Otherwise one unresponsive server would leave no time for the
            // next round.
            answers.extend(join_all(next.into_iter().map(ask)).await);
        }
        if answers.values().all(Result::is_err) {
            return Err(error_of(&answers));
        }
        let status = ClusterStatus::of(answers);
        if let Link::Remote(_) = self.link {
            let addresses = Vec::from_iter(status.addresses.values().flatten().cloned());
            // Keep asking the other clusters too, so that a split is reported for as long as it lasts.
            *self.reported.lock() = addresses.iter().chain(status.other_clusters.keys()).cloned().collect();
            self.pool.learn(addresses, false);
        }
        Ok(status)
    }

    /// Returns the addresses to ask while no server has responded. `unasked` drops those that were already tried.
    async fn first_contacts(&self, unasked: impl Fn(Vec<String>) -> BTreeSet<String>) -> BTreeSet<String> {
        let mut addresses = unasked(self.reported.lock().clone());
        if addresses.is_empty() {
            // Ask every server behind a name, because they may belong to different clusters.
            addresses = unasked(expand_seeds(&self.pool.seeds()).await);
        }
        if addresses.is_empty() { unasked(self.pool.members()) } else { addresses }
    }

    /// Returns the reply from any server that can handle the request.
    pub(super) fn ask_any<R: Rpc>(&self, request: &R) -> Result<R::Reply, AdminError> {
        self.request(request, false)
    }

    /// Tries the servers in turn until one that knows a leader responds. Fails immediately if no server is
    /// reachable, unless `resumes` is set, which marks a poll for an operation that was already accepted.
    fn request<R: Rpc>(&self, request: &R, resumes: bool) -> Result<R::Reply, AdminError> {
        let limit = if resumes { self.timeout.max(RESUME_TIMEOUT) } else { self.timeout };
        let begin = Instant::now();
        let mut backoff = BackoffRange::REQUEST.start();
        let mut is_running = resumes;
        loop {
            let outcome = match &self.link {
                Link::Local(local) => block_on(Arc::clone(local).call(request.clone())),
                Link::Remote(router) => {
                    let (sender, response) = oneshot::channel();
                    let rest = limit.saturating_sub(begin.elapsed());
                    router.send(
                        request.clone().into(),
                        Attempt::First,
                        Box::new(|result| sender.send(result)),
                    );
                    let response = block_on_timeout(response, rest).flatten();
                    response.unwrap_or(Err(RpcError::NoResponse)).and_then(R::decode)
                }
            };
            match outcome {
                Ok(reply) => return Ok(reply),
                // Only the in-process server's `Stopped` response gets here, because a router fails over to
                // another server instead.
                Err(error) if error.rejection_reason() == Some(RejectionReason::Stopped) => {
                    return Err(AdminError::Aborted);
                }
                // Keep retrying. If the connection was lost, the server may have stopped because the
                // operation removed it.
                Err(
                    RpcError::Server(ErrorResponse::Rejected { .. })
                    | RpcError::NoResponse
                    | RpcError::Abandoned,
                ) => {
                    is_running = true;
                }
                Err(RpcError::Server(error)) => return Err(admin_error(error)),
                Err(error @ RpcError::Undecodable(_)) => {
                    return rejected(RejectionCause::NotPossible, error.to_string());
                }
                Err(_) => {}
            }
            // The in-process server keeps executing its operation until it stops.
            let is_endless = resumes && matches!(self.link, Link::Local(_));
            if !is_running || (begin.elapsed() >= limit && !is_endless) {
                return Err(match &self.link {
                    Link::Remote(router) => match router.diagnose_timeout() {
                        Diagnosis { outage: Some(Outage::Unauthenticated), servers } => {
                            AdminError::Unauthenticated(servers.to_string())
                        }
                        Diagnosis { servers, .. } => AdminError::Unreachable(servers.to_string()),
                    },
                    Link::Local(_) => AdminError::Unreachable("the local server knows no leader".to_owned()),
                });
            }
            thread::sleep(backoff.next());
        }
    }

    /// Resolves an address or an ID string, such as `n3`, to a server ID.
    pub(super) fn find_server(&self, server: &str) -> Result<ServerId, AdminError> {
        match self.ask_any(&rpc::FindServer(server.to_owned())) {
            // This client may reach the server at an address that the cluster does not know, for example
            // through a proxy.
            Err(error @ AdminError::Rejected { .. })
                if self.pool.seeds().iter().any(|seed| seed == server) =>
            {
                let status = block_on(self.pool.to(server).call(rpc::GetServerStatus, self.timeout));
                status.map(|status| ServerId::of(status.id)).or(Err(error))
            }
            found => found,
        }
    }

    /// Resolves a group name to its ID. If `current` is set, the lookup needs up-to-date metadata. Otherwise,
    /// it works even while the metadata group has no leader.
    pub(super) fn find_group(&self, name: &str, current: bool) -> Result<GroupId, AdminError> {
        if name == MAIN_GROUP {
            return Ok(GroupId::MAIN);
        }
        match self.ask_any(&rpc::FindGroup(name.to_owned(), current)) {
            Err(_) if !current => self.find_group(name, true),
            result => result,
        }
    }

    /// Asks a server to execute an operation, and waits for it to complete.
    pub(super) fn execute(&self, command: AdminCommand, blocked_on: &BlockedOn) -> Result<(), AdminError> {
        let request = rpc::Execute(env::random_u64(), command);
        let mut result = self.request(&request, false);
        let mut backoff = BackoffRange::REQUEST.start();
        while let Err(AdminError::InProgress(text)) = result {
            blocked_on.set(text);
            thread::sleep(backoff.next());
            result = self.request(&request, true);
        }
        result
    }

    /// Saves a backup, trying each server in turn. The output is not opened until a server has responded.
    pub(super) fn save_backup(
        &self,
        open: impl FnOnce() -> Result<Output, RecoveryError>,
        blocked_on: &BlockedOn,
    ) -> Result<(), AdminError> {
        let sources = if let Link::Local(local) = &self.link {
            // List the local server twice, so that the backup restarts once if a peer that supplies a group
            // fails.
            vec![BackupSource::Local(&**local), BackupSource::Local(&**local)]
        } else {
            let ClusterStatus { addresses, servers, .. } = self.status()?;
            let mut servers = Vec::from_iter(servers.into_values());
            // Prefer followers. Try servers that are not ready last, because they would delay the backup.
            servers.sort_by_key(|it| (it.readiness_failures().count(), it.main.role == ReplicaRole::Leader));
            servers
                .iter()
                .filter_map(|server| addresses[&server.id].clone())
                .map(BackupSource::Remote)
                .collect()
        };
        let mut output = open().or_else(|error| rejected(RejectionCause::BackupFailed, error.to_string()))?;
        // From here on, every message starts with "the backup". This prefix tells the `quorate` CLI that the
        // `.unfinished` file belongs to this backup, so the CLI may delete it.
        blocked_on.set("the backup is waiting for each group to have a leader");
        let mut bytes = 0;
        let mut show_progress = |written: &[u8]| {
            bytes += written.len();
            blocked_on.set(format!("the backup has written {} MiB", bytes >> 20));
            Ok(())
        };
        let mut written = Err("no server can be reached".to_owned());
        for source in sources {
            let mut counted = Tap { output: &mut output, on_written: &mut show_progress };
            let copied = match &source {
                BackupSource::Local(local) => local.write_backup(&mut counted),
                BackupSource::Remote(address) => {
                    let download = self.pool.to(address).download(&AdminRequest::Backup.into());
                    download.map_err(Into::into).and_then(|download| backup::copy(download, &mut counted))
                }
            };
            let is_final =
                matches!(source, BackupSource::Local(_)) && !matches!(copied, Err(CopyError::Source(_)));
            written = copied.map_err(|error| error.to_string());
            if written.is_ok() || is_final || !output.rewind() {
                break;
            }
        }
        output.finish(written).or_else(|error| rejected(RejectionCause::BackupFailed, error.to_string()))
    }
}

/// A server that can write a backup.
enum BackupSource<'a> {
    Local(&'a dyn LocalServer),
    Remote(String),
}

/// Converts a server's final error.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors have no cause of their own")]
fn admin_error(error: ErrorResponse) -> AdminError {
    let cause = match error {
        ErrorResponse::InProgress(text) => return AdminError::InProgress(text),
        ErrorResponse::Unknown => return AdminError::Aborted,
        ErrorResponse::OperationRejected(cause, _) => cause,
        ErrorResponse::Forbidden(_) => RejectionCause::Forbidden,
        _ => RejectionCause::NotPossible,
    };
    AdminError::Rejected { cause, message: error.to_string() }
}

/// Builds the error to return when the request failed on every server.
fn error_of(answers: &BTreeMap<Option<String>, Result<ServerStatus, RpcError>>) -> AdminError {
    let errors = || {
        answers.iter().filter_map(|(address, answer)| {
            Some((address.as_deref().unwrap_or("this server"), answer.as_ref().err()?))
        })
    };
    let text = errors().map(|(address, error)| format!("{address}: {error}")).collect::<Vec<_>>().join("; ");
    match errors().find(|(_, error)| matches!(error, RpcError::Server(ErrorResponse::Forbidden(_)))) {
        Some((_, forbidden)) => {
            AdminError::Rejected { cause: RejectionCause::Forbidden, message: forbidden.to_string() }
        }
        None if errors().any(|(_, error)| error.is_credentials_error()) => AdminError::Unauthenticated(text),
        None => AdminError::Unreachable(text),
    }
}
