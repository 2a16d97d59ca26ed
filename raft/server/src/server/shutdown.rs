//! Stops a server's components.

use std::{sync::Arc, time::Duration};

use crate::{
    cluster::membership::PriorityController,
    data_dir::DataDir,
    logging,
    node::{Component, StopReason},
    replica::{Replicas, STOP_TIMEOUT},
    rpc::RpcServer,
    services::{Peers, Workers},
    util::{latch::Latch, oneshot},
};

/// How long shutdown waits for a thread that is either about to exit or stuck on a hung disk.
const BRIEF_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The threads that must be stopped with the server, even if startup fails.
pub(super) struct Threads {
    #[cfg(feature = "dashboard")]
    pub(super) dashboard: Option<crate::dashboard::Dashboard>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
    pub(super) rpc: Option<Arc<RpcServer>>,
    pub(super) priorities: Option<PriorityController>,
    /// Dropping this stops the reconciler.
    pub(super) reconciler: Option<oneshot::Sender<()>>,
    /// Opens once the data directory is no longer used by the reconciler or by a replica that is being
    /// started, rebuilt or deleted.
    released: Latch,
    pub(super) repairs: Workers,
    pub(super) watchdog: Workers,
    directory_lock: Option<Arc<dyn Send + Sync>>,
    /// The result of the shutdown, once it is complete.
    stopped: Option<Result<(), StopReason>>,
}

impl Threads {
    pub(super) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<Peers>,
        released: Latch,
        directory: &DataDir,
    ) -> Self {
        Self {
            #[cfg(feature = "dashboard")]
            dashboard: None,
            replicas: Arc::clone(replicas),
            peers: Arc::clone(peers),
            rpc: None,
            priorities: None,
            reconciler: None,
            released,
            repairs: Workers::default(),
            watchdog: Workers::default(),
            directory_lock: Some(Arc::clone(&directory.lock)),
            stopped: None,
        }
    }

    /// Shuts the server down. Later calls return the same result.
    pub(super) fn stop(&mut self) -> Result<(), StopReason> {
        if let Some(stopped) = &self.stopped {
            return stopped.clone();
        }
        let stopped = self.stop_components();
        self.stopped = Some(stopped.clone());
        stopped
    }

    /// Stops all components. This is the only place that determines their order.
    fn stop_components(&mut self) -> Result<(), StopReason> {
        // 1. Stop the observers, which would report the following steps as failures.
        #[cfg(feature = "dashboard")]
        drop(self.dashboard.take());
        self.watchdog.stop(BRIEF_STOP_TIMEOUT);

        // 2. Tell the reconciler to stop, so that its controllers begin no new work. It may be blocked on the
        // disk, so only step 7 waits for it.
        self.reconciler = None;

        // 3. Transfer leadership to preferred servers. This needs running replicas and peer connections.
        if let Some(priorities) = self.priorities.take() {
            priorities.transfer_before_shutdown();
        }

        // 4. Stop the replicas, which completes their requests. The remaining leaders transfer leadership, so
        // the transport must still be open.
        let stopped = self.replicas.stop_all();

        // 5. Send the responses to those requests, while the client connections are still open.
        if let Some(rpc) = self.rpc.take() {
            rpc.flush();
        }

        // 6. Close all connections. This interrupts the repair and rebuild downloads that the next two steps
        // would otherwise wait for.
        self.peers.close();

        // 7. Wait until the data directory is no longer used. If a component hangs, the directory stays
        // locked. Do not wait for the whole timeout again if step 4 has timed out.
        let is_hung = matches!(stopped, Err(StopReason::Hung(_)));
        let is_released = self.released.wait(if is_hung { BRIEF_STOP_TIMEOUT } else { STOP_TIMEOUT });

        // 8. Stop the repair thread, which keeps the log open during a step.
        self.repairs.stop(STOP_TIMEOUT);

        // 9. Unlock the directory only now, so that the next server in it finds the log and the port free.
        self.directory_lock = None;

        // 10. Flush the log messages of all steps, because the process may exit next.
        logging::flush();

        stopped?;
        if is_released { Ok(()) } else { Err(StopReason::Hung(Component::Storage)) }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // Ignore the result: a caller that needs the stop reason calls `stop` explicitly.
        let _stopped = self.stop();
    }
}
