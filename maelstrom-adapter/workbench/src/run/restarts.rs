//! Kills nodes and starts them again during a run.

use std::time::Instant;

use super::Run;
use crate::{
    cluster::{init::no_init, pipes::Origin},
    run::fault_log::{RestartRecord, nanoseconds},
    workload::adapter::Ending,
};

impl Run<'_> {
    /// Kills a node. The open requests of its clients are never answered, and the clients wait until the node
    /// is back.
    pub(super) fn kill(&mut self, node: usize, now: Instant) {
        self.cluster.kill(node);
        for outstanding in self.clients.rest(node) {
            self.complete(&outstanding, now, Ending::NodeKilled);
        }
    }

    /// Starts a killed node again.
    pub(super) fn restart(&mut self, node: usize, now: Instant) {
        match self.cluster.restart(node) {
            Ok(()) => {
                let start = nanoseconds(self.start, now);
                self.finished.restarts.push(RestartRecord { node, start, up: None });
            }
            Err(error) => self.violation(error.to_string()),
        }
    }

    /// Handles a node's answer to `init` or to the introduction.
    pub(super) fn init_answered(&mut self, in_reply_to: u64, body: &str, speaker: Origin, arrival: Instant) {
        let Origin { node, life } = speaker;
        if !self.cluster.lives(node, life) {
            // The node was killed after it had written this.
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
                let words = self.cluster.stderr_tail(node);
                self.violation(format!("{problem}\nthe end of its stderr:\n{words}"));
            }
        }
    }

    /// Handles a node that has closed its stdout. If it was killed, this is expected.
    pub(super) fn ended(&mut self, speaker: Origin) {
        let node = speaker.node;
        if self.cluster.lives(node, speaker.life) {
            let status = self.cluster.reap(node);
            let words = self.cluster.stderr_tail(node);
            let name = self.names.of(node);
            let when = if speaker.life > 1 { " after a restart" } else { "" };
            self.violation(format!(
                "{name} ended by itself{when} ({status})\nthe end of its stderr:\n{words}"
            ));
        }
    }

    /// Reports restarted nodes that do not answer `init` in time.
    pub(super) fn miss_silent_nodes(&mut self, now: Instant) {
        if let Some((deadline, node)) = self.cluster.time_until_deadline()
            && deadline <= now
        {
            let error = no_init(self.cluster, node);
            self.violation(error.to_string());
        }
    }
}
