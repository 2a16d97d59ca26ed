//! Stops a server's components.

use std::{sync::Arc, time::Duration};

use crate::{
    cluster::{Peers, PriorityController, Workers},
    logging,
    node::{Component, StopReason},
    replica::{Replicas, STOP_TIMEOUT},
    rpc::RpcServer,
    util::{latch::Latch, oneshot},
};

/// How long shutdown waits for each watchdog thread.
const WATCHDOG_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The threads that must be stopped with the server, even if startup fails.
pub(super) struct Threads {
    #[cfg(feature = "dashboard")]
    pub(super) dashboard: Option<crate::dashboard::Dashboard>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) peers: Arc<Peers>,

    pub(super) rpc: Option<Arc<RpcServer>>,
    pub(super) priorities: Option<PriorityController>,
    /// Dropping this stops the reconciler.
    pub(super) reconciler: Option<oneshot::Sender<()>>,
    /// Opens once the data directory is no longer used by the reconciler or by a replica that is being
    /// started, rebuilt or deleted.
    pub(super) released: Option<Latch>,
    pub(super) repairs: Workers,
    pub(super) watchdog: Workers,
    /// The result of the shutdown, once it is complete.
    pub(super) stopped: Option<Result<(), StopReason>>,
}

impl Threads {
    /// Shuts the server down. Later calls return the same result.
    pub(super) fn stop(&mut self) -> Result<(), StopReason> {
        if let Some(stopped) = &self.stopped {
            return stopped.clone();
        }
        let stopped = self.stop_components();
        self.stopped = Some(stopped.clone());
        stopped
    }

    /// Stops all components in the required order.
    fn stop_components(&mut self) -> Result<(), StopReason> {
        #[cfg(feature = "dashboard")]
        drop(self.dashboard.take());

        self.watchdog.stop(WATCHDOG_STOP_TIMEOUT);
        self.reconciler = None;
        if let Some(priorities) = self.priorities.take() {
            priorities.hand_over();
        }
        let stopped = self.replicas.stop_all();
        if let Some(rpc) = self.rpc.take() {
            rpc.flush();
        }
        // This also interrupts repair and rebuild downloads.
        self.peers.close();
        // If a component hangs, the directory stays locked. If stopping the replicas has already timed out,
        // wait only briefly for the directory to be released.
        let is_hung = matches!(stopped, Err(StopReason::Hung(_)));
        let limit = if is_hung { WATCHDOG_STOP_TIMEOUT } else { STOP_TIMEOUT };
        let has_ended = self.released.take().is_none_or(|released| released.wait(limit));
        self.repairs.stop(STOP_TIMEOUT);
        logging::flush();
        stopped.and(if has_ended { Ok(()) } else { Err(StopReason::Hung(Component::Storage)) })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // Ignore the result: a caller that needs the stop reason calls `stop` explicitly.
        let _stopped = self.stop();
    }
}
