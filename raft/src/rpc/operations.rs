//! The operations that a server executes for an [`Admin`](crate::client::Admin) in another process.
//!
//! An operation may take minutes, and its caller's connection may be lost meanwhile. So the server responds at once: the
//! first request begins the operation, and each further one gets the response "in progress" until it has ended. If the
//! server fails meanwhile, the caller sends the request to another one, which starts the operation again. This is safe,
//! because steps that are already done have no effect.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use crate::{
    client::{AdminBackend as _, Operation, OperationError, spawn_operation},
    cluster::Cluster,
    env::{Instant, sync::Mutex},
    protocol::{AdminRequest, Reason, Response},
};

/// The maximum number of such operations that are in progress at the same time. Each of them has a thread.
const IN_PROGRESS_MAX: usize = 64;

/// After this time without a request, the server assumes that the caller no longer waits for the result.
const RESULT_LIFETIME: Duration = Duration::from_secs(10);

/// The operations by the ids that their callers have chosen, each with the time of the caller's last request.
#[derive(Default)]
pub(super) struct RemoteOperations(Mutex<BTreeMap<u64, (Operation, Instant)>>);

impl RemoteOperations {
    /// Begins an operation, unless it has been begun. Returns its current state.
    pub(super) fn follow(&self, cluster: &Arc<Cluster>, id: u64, request: AdminRequest) -> Response {
        let mut operations = self.0.lock();
        let mut in_progress = 0;
        operations.retain(|_, (operation, asked)| {
            let is_in_progress = matches!(operation.wait(Duration::ZERO), Err(OperationError::InProgress(_)));
            in_progress += usize::from(is_in_progress);
            is_in_progress || asked.elapsed() < RESULT_LIFETIME
        });
        let status = cluster.metadata_replica.node.status();
        let refusal = match (cluster.stop_reason(), status.core.leader) {
            (Some(_), _) => Some(Response::refused(Reason::Stopped)),
            // Another server may know a leader. If there is none, the caller must be told.
            (None, None) => Some(Response::refused(Reason::NoLeader)),
            (None, Some(_)) => None,
        };
        if !operations.contains_key(&id)
            && let Some(refusal) =
                refusal.clone().or((in_progress >= IN_PROGRESS_MAX).then(|| Response::refused(Reason::Busy)))
        {
            return refusal;
        }
        let cluster = Arc::clone(cluster);
        let begin =
            || (spawn_operation(move |obstacle| cluster.execute(id, request, obstacle)), Instant::now());
        let (operation, asked) = operations.entry(id).or_insert_with(begin);
        *asked = Instant::now();
        match operation.wait(Duration::ZERO) {
            Ok(()) => Response::Done,
            Err(OperationError::Refused(reason)) => Response::Failed(reason),
            Err(OperationError::InProgress(obstacle)) => refusal.unwrap_or(Response::InProgress(obstacle)),
            Err(OperationError::Aborted | OperationError::Unreachable(_)) => {
                refusal.unwrap_or(Response::Unknown)
            }
        }
    }
}
