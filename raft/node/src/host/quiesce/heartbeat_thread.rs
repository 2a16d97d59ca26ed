//! Runs a server's failure detector: sends server heartbeats and feeds it the incoming ones.

use std::{
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use super::{
    FailureDetector, QuiesceSignal,
    registry::{Registration, Registry},
};
use crate::{
    clock::{Clock as _, SystemClock},
    consensus::NodeId,
    env::thread,
    group::GroupId,
    transport::heartbeat::{HeartbeatInbox, HeartbeatTransport, ServerHeartbeat},
    util::latch::LatchGuard,
};

/// Monitors other servers on behalf of this server's nodes. The thread exits when this value is dropped.
pub(crate) struct HeartbeatThread {
    registry: Arc<Registry>,
    clock: SystemClock,
    /// Dropping this guard stops the thread.
    _alive: LatchGuard,
}

impl HeartbeatThread {
    /// Starts a failure detector. If there is a `transport`, it exchanges one server heartbeat per `interval`
    /// with each peer server. A server is considered dead after `timeout` without one.
    ///
    /// # Errors
    /// Returns an error if the operating system cannot start a thread.
    pub(crate) fn start(
        transport: Option<&impl HeartbeatTransport>,
        clock: SystemClock,
        interval: Duration,
        timeout: Duration,
    ) -> io::Result<Arc<Self>> {
        let (alive, end) = LatchGuard::new();
        let detector =
            FailureDetector::new(transport.map_or(0, HeartbeatTransport::boot_id), timeout, clock.now());
        let heartbeat_thread = Arc::new(Self { registry: Registry::new(detector), clock, _alive: alive });
        let own = Arc::downgrade(&heartbeat_thread);
        let transport = transport.cloned();
        if let Some(transport) = &transport {
            transport.receive_server_heartbeats(Arc::new(Weak::clone(&own)));
        }
        let run = move || {
            while !end.wait(interval)
                && let Some(own) = own.upgrade()
            {
                // Wake the nodes whose timers have expired, and send the next server heartbeats.
                let now = clock.now();
                let heartbeats = own.registry.change(|detector, signals| detector.tick(now, signals));
                let Some(transport) = &transport else { continue };
                for (server, heartbeat) in heartbeats {
                    transport.send_server_heartbeat(server, heartbeat);
                }
            }
        };
        thread::spawn("quorate-heartbeat", run)?;
        Ok(heartbeat_thread)
    }

    /// Registers a node of `group`. The failure detector signals it through `on_signal`.
    pub(crate) fn register(
        &self,
        group: GroupId,
        on_signal: impl Fn(QuiesceSignal) + Send + Sync + 'static,
    ) -> Registration {
        Registration::take(&self.registry, group, on_signal)
    }
}

impl HeartbeatInbox for Weak<HeartbeatThread> {
    fn receive(&self, from: NodeId, heartbeat: ServerHeartbeat) {
        let Some(heartbeat_thread) = self.upgrade() else { return };
        let now = heartbeat_thread.clock.now();
        heartbeat_thread
            .registry
            .change(|detector, signals| detector.on_server_heartbeat(from, &heartbeat, now, signals));
    }
}
