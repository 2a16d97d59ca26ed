//! Kills and restarts nodes during a run.

use std::time::Instant;

use super::Run;
use crate::{
    cluster::{init::no_init, pipes::Origin},
    run::fault_log::{RestartRecord, nanoseconds},
    workload::adapter::Ending,
};

impl Run<'_> {
    /// Kills a node. Its in-flight requests get an unknown outcome, and its clients wait until it restarts.
    pub(super) fn kill(&mut self, node: usize, now: Instant) {
        self.cluster.kill(node);
        for outstanding in self.clients.suspend(node) {
            self.complete(&outstanding, now, Ending::NodeKilled);
        }
    }

    /// Restarts a killed node.
    pub(super) fn restart(&mut self, node: usize, now: Instant) {
        match self.cluster.restart(node) {
            Ok(()) => {
                let start = nanoseconds(self.start, now);
                self.finished.restarts.push(RestartRecord { node, start, up: None });
            }
            Err(error) => self.violation(error.to_string()),
        }
    }

    /// Handles a node's reply to `init` or the setup request.
    pub(super) fn init_answered(&mut self, in_reply_to: u64, body: &str, origin: Origin, arrival: Instant) {
        let Origin { node, life } = origin;
        if !self.cluster.is_running(node, life) {
            // The node was killed after sending this reply.
            return;
        }
        match self.cluster.confirmed(node, in_reply_to, body) {
            Ok(true) => {
                self.clients.wake(node);
                let mut restarts = self.finished.restarts.iter_mut().rev();
                if let Some(restart) = restarts.find(|restart| restart.node == node) {
                    restart.up = Some(nanoseconds(self.start, arrival));
                }
            }
            Ok(false) => {}
            Err(problem) => {
                let stderr = self.cluster.stop_failed(node);
                self.violation(format!("{problem}\n{stderr}"));
            }
        }
    }

    /// Handles EOF on a node's stdout, which fails the run unless the nemesis killed the node.
    pub(super) fn ended(&mut self, origin: Origin) {
        let node = origin.node;
        if self.cluster.is_running(node, origin.life) {
            let status = self.cluster.reap(node);
            let stderr = self.cluster.stop_failed(node);
            let name = self.names.of(node);
            let when = if origin.life > 1 { " after a restart" } else { "" };
            self.violation(format!("{name} exited unexpectedly{when} ({status})\n{stderr}"));
        }
    }

    /// Reports restarted nodes that do not respond to `init` in time.
    pub(super) fn check_init_timeout(&mut self, now: Instant) {
        if let Some((deadline, node)) = self.cluster.time_until_deadline()
            && deadline <= now
        {
            let error = no_init(self.cluster, node);
            self.violation(error.to_string());
        }
    }
}
