//! Runs the failure detector of a server: sends its server heartbeats, and passes on those that arrive.

use std::{
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use crate::{
    consensus::NodeId,
    env::thread,
    runtime::{
        clock::{Clock as _, SystemClock},
        event::{Control, LoopSender},
        quiesce::{
            FailureDetector, QuiesceSignal,
            registry::{Registry, SignalSink},
        },
    },
    transport::heartbeat::{HeartbeatInbox, HeartbeatTransport, ServerHeartbeat},
    util::latch::LatchGuard,
};

/// Watches other servers for the nodes of this one. The thread ends when this is dropped.
pub(crate) struct HeartbeatThread {
    registry: Arc<Registry<LoopSender>>,
    clock: SystemClock,
    /// Dropping this ends the thread.
    _alive: LatchGuard,
}

impl HeartbeatThread {
    /// Starts a failure detector. If there is a `transport`, it exchanges server heartbeats with the servers that this
    /// reaches, one in every `interval`. A server is considered dead after `timeout` without a server heartbeat.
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
        let (own, transport) = (Arc::downgrade(&heartbeat_thread), transport.cloned());
        if let Some(transport) = &transport {
            transport.receive_server_heartbeats(Arc::new(Weak::clone(&own)));
        }
        let run = move || {
            while !end.wait(interval)
                && let Some(own) = own.upgrade()
            {
                own.turn(transport.as_ref());
            }
        };
        thread::spawn("quorate-heartbeat", run)?;
        Ok(heartbeat_thread)
    }

    /// Returns the place where nodes register.
    pub(crate) fn registry(&self) -> &Arc<Registry<LoopSender>> {
        &self.registry
    }

    /// Wakes the nodes whose time has come, and sends the next server heartbeats.
    fn turn(&self, transport: Option<&impl HeartbeatTransport>) {
        let now = self.clock.now();
        let heartbeats = self.registry.change(|detector, calls| detector.turn(now, calls));
        if let Some(transport) = transport {
            heartbeats
                .into_iter()
                .for_each(|(server, heartbeat)| transport.send_server_heartbeat(server, heartbeat));
        }
    }
}

impl SignalSink for LoopSender {
    fn call(&self, call: QuiesceSignal) {
        self.control(Control::Quiesce(call));
    }
}

impl HeartbeatInbox for Weak<HeartbeatThread> {
    fn receive(&self, from: NodeId, heartbeat: ServerHeartbeat) {
        let Some(heartbeat_thread) = self.upgrade() else { return };
        let now = heartbeat_thread.clock.now();
        heartbeat_thread
            .registry
            .change(|detector, calls| detector.on_server_heartbeat(from, &heartbeat, now, calls));
    }
}
