//! Operations on the cluster, for a [`Server`](crate::Server), an [`Admin`](super::Admin) and a [`Group`](super::Group).

use std::{
    future::Future as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use super::{
    connection::Target,
    pending::{Pending, Progress},
};
use crate::{
    env::{sync::Mutex, thread},
    group::GroupId,
    protocol::AdminRequest,
    runtime::{Completion, Outcome, ThreadRole, Ticket},
    task::block_on_timeout,
};

/// An operation on the cluster that is in progress. Dropping it does not cancel the operation.
///
/// When it has finished, any majority of the remaining members can work without the others, on the metadata and in
/// every group that the operation has changed. You can then switch off the servers that were removed.
pub type Operation = Pending<(), OperationError>;

/// The reasons why an operation has not finished successfully.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OperationError {
    /// The operation is not possible. The text says why.
    #[error("{0}")]
    Refused(String),
    /// The operation has not finished within the timeout. It is still in progress. The text says what it waits for.
    #[error("the operation is still in progress: {0}")]
    InProgress(String),
    /// The operation has failed because no leader has executed it in time, or because the server that executed it has
    /// stopped. Parts of it may have been done. It is safe to repeat it.
    #[error(
        "the operation was not finished: check that this server and a majority of the servers are running, then try again"
    )]
    Aborted,
    /// No server that knows a leader can be reached. Only an [`Admin`](super::Admin) returns this.
    #[error("no server can answer: {0}")]
    Unreachable(String),
}

quorate_consensus::debug_as_display!(OperationError);

/// Executes operations: in this process if it runs a server, and otherwise on a server of the cluster. The methods block.
pub(crate) trait AdminBackend: Send + Sync {
    /// Returns the node id of the server with this address or this id, such as `n3`.
    fn find_server(&self, server: &str) -> Result<u64, OperationError>;

    fn find_group(&self, name: &str) -> Result<GroupId, OperationError>;

    /// Executes an operation. A server that gets the same `id` from several others executes it only once.
    fn execute(&self, id: u64, request: AdminRequest, obstacle: &Obstacle) -> Result<(), OperationError>;
}

/// What an operation waits for at the moment, for [`OperationError::InProgress`].
pub(crate) struct Obstacle(Mutex<String>);

impl Obstacle {
    pub(crate) fn set(&self, text: impl Into<String>) {
        *self.0.lock() = text.into();
    }

    pub(crate) fn get(&self) -> String {
        self.0.lock().clone()
    }
}

/// Begins operations whose servers and groups are given by their names.
#[derive(Clone)]
pub(crate) struct Operations(pub(crate) Arc<dyn AdminBackend>);

impl Operations {
    pub(crate) fn promote(&self, server: String) -> Operation {
        self.begin(move |backend| Ok(AdminRequest::Promote(backend.find_server(&server)?)))
    }

    pub(crate) fn demote(&self, server: String) -> Operation {
        self.begin(move |backend| Ok(AdminRequest::Demote(backend.find_server(&server)?)))
    }

    pub(crate) fn remove(&self, server: String) -> Operation {
        self.begin(move |backend| Ok(AdminRequest::RemoveServer(backend.find_server(&server)?)))
    }

    pub(crate) fn replace(&self, old: String, new: String) -> Operation {
        self.begin(move |backend| {
            let (old, new) = (backend.find_server(&old)?, backend.find_server(&new)?);
            Ok(AdminRequest::ReplaceServer { old, new })
        })
    }

    pub(crate) fn transfer(&self, group: Arc<Target>, server: String) -> Operation {
        self.begin(move |backend| {
            Ok(AdminRequest::TransferLeader {
                group: resolve(&group, backend)?,
                to: backend.find_server(&server)?,
            })
        })
    }

    pub(crate) fn move_replica(&self, group: Arc<Target>, old: String, new: String) -> Operation {
        self.begin(move |backend| {
            let (old, new) = (backend.find_server(&old)?, backend.find_server(&new)?);
            Ok(AdminRequest::MoveReplica { group: resolve(&group, backend)?, old, new })
        })
    }

    pub(crate) fn remove_group(&self, name: String) -> Operation {
        self.begin(move |backend| Ok(AdminRequest::RemoveGroup(backend.find_group(&name)?)))
    }

    pub(crate) fn skip(&self, group: Arc<Target>, index: u64) -> Operation {
        self.begin(move |backend| Ok(AdminRequest::Skip { group: resolve(&group, backend)?, index }))
    }

    pub(crate) fn balance_leaders(&self) -> Operation {
        self.begin(|_| Ok(AdminRequest::BalanceLeaders))
    }

    pub(crate) fn rebuild(&self, group: Arc<Target>, server: String, from: String) -> Operation {
        self.begin(move |backend| {
            let (server, from) = (backend.find_server(&server)?, backend.find_server(&from)?);
            Ok(AdminRequest::Rebuild { group: resolve(&group, backend)?, server, from })
        })
    }

    fn begin(
        &self,
        request: impl FnOnce(&dyn AdminBackend) -> Result<AdminRequest, OperationError> + Send + 'static,
    ) -> Operation {
        let backend = Arc::clone(&self.0);
        spawn(move |obstacle| backend.execute(crate::env::random_u64(), request(&*backend)?, obstacle))
    }
}

fn resolve(group: &Target, backend: &dyn AdminBackend) -> Result<GroupId, OperationError> {
    if let Some(id) = group.id() {
        return Ok(id);
    }
    let id = backend.find_group(&group.name)?;
    group.suggest(id);
    Ok(id)
}

/// Runs an operation on its own thread.
pub(crate) fn spawn(
    execute: impl FnOnce(&Obstacle) -> Result<(), OperationError> + Send + 'static,
) -> Operation {
    let (completion, ticket) = Completion::ticket();
    let first = "wait again, and check that a majority of the servers is running";
    let obstacle = Arc::new(Obstacle(Mutex::new(first.to_owned())));
    let shared = Arc::clone(&obstacle);
    let run = move || completion.complete(Outcome::Applied(execute(&shared)));
    // If the thread cannot be started, the completion is dropped, and then the operation fails.
    let _started = thread::spawn("quorate-operation", run);
    Pending::new(Running { ticket, obstacle, end: None })
}

struct Running {
    ticket: Ticket<Result<(), OperationError>>,
    obstacle: Arc<Obstacle>,
    end: Option<Result<(), OperationError>>,
}

impl Progress<(), OperationError> for Running {
    fn wait(&mut self, timeout: Duration) -> Result<(), OperationError> {
        let may_wait = !ThreadRole::is_any();
        let timeout = if may_wait { timeout } else { Duration::ZERO };
        block_on_timeout(std::future::poll_fn(|context| self.poll(context)), timeout).unwrap_or_else(|| {
            let own_thread =
                "a closure or a method of a state cannot wait for it: return first, and wait afterwards";
            Err(OperationError::InProgress(if may_wait {
                self.obstacle.get()
            } else {
                own_thread.to_owned()
            }))
        })
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), OperationError>> {
        if let Some(end) = &self.end {
            return Poll::Ready(end.clone());
        }
        // If there is no result, the thread could not be started, or has panicked.
        let end = ready!(Pin::new(&mut self.ticket).poll(context)).applied();
        Poll::Ready(self.end.insert(end.unwrap_or(Err(OperationError::Aborted))).clone())
    }
}

pub(crate) fn refused<T>(reason: impl Into<String>) -> Result<T, OperationError> {
    Err(OperationError::Refused(reason.into()))
}
