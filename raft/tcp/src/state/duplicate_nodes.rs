//! Detects duplicate nodes: two processes with the same ID and the same data. This happens, for example, when
//! a copy of a node's data directory is started on another machine.
//!
//! The two processes are unaware of each other, and together they can vote twice in the same term. Each
//! process picks a random boot ID at startup and sends it in its hellos. A restarted node never reuses its
//! old boot ID, so two alternating boot IDs mean that there are two processes.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    connect_error::ConnectError, consensus::NodeId, deadline::Deadline, env::sync::Mutex,
    statistics::ConnectionRefusal,
};

/// How many times an earlier boot ID must reappear before the node counts as a duplicate. A single
/// reappearance may be a delayed hello from before a restart.
const RETURNS: u32 = 3;
/// The maximum number of processes that are remembered for a node.
const PROCESSES_MAX: usize = 4;

/// Tracks the processes that recently connected as each peer.
pub(crate) struct DuplicateDetector {
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// How long a process is considered running after its last hello. This is longer than the interval
    /// between its connection attempts.
    memory: Duration,
}

#[derive(Default)]
struct Peer {
    /// Boot IDs, most recent first, each with the deadline until which its process is considered running.
    processes: Vec<(u64, Deadline)>,
    /// The number of times a boot ID has reappeared after a different one.
    returns: u32,
}

impl DuplicateDetector {
    pub(crate) fn new(memory: Duration) -> Self {
        Self { peers: Mutex::default(), memory }
    }

    /// Records a hello from `node`. Fails if another process is also running as that node.
    pub(crate) fn check(&self, node: NodeId, boot_id: u64) -> Result<(), ConnectError> {
        if self.peers.lock().entry(node).or_default().receive(boot_id, Deadline::after(self.memory)) {
            return Err(ConnectionRefusal::DuplicateNode.error(format!(
                "{node} is running twice (possibly from a copy of its data directory), so both processes \
                 are refused; stop one of them"
            )));
        }
        Ok(())
    }
}

impl Peer {
    fn receive(&mut self, boot_id: u64, until: Deadline) -> bool {
        self.processes.retain(|(other, until)| *other == boot_id || !until.has_passed());
        if self.processes.iter().all(|(other, _)| *other == boot_id) {
            // There is only one process, or the other one was stopped.
            self.returns = 0;
        }
        let before = self.processes.iter().position(|(other, _)| *other == boot_id);
        self.returns += u32::from(before.is_some_and(|before| before > 0));
        if let Some(before) = before {
            self.processes.remove(before);
        }
        self.processes.insert(0, (boot_id, until));
        self.processes.truncate(PROCESSES_MAX);
        self.returns >= RETURNS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);
    const LONG: Duration = Duration::from_secs(3600);

    fn told(duplicates: &DuplicateDetector, heard: &[u64]) -> Vec<bool> {
        heard.iter().map(|boot_id| duplicates.check(NODE, *boot_id).is_err()).collect()
    }

    #[test]
    fn repeated_restarts_are_not_reported_as_duplicates() {
        let duplicates = DuplicateDetector::new(LONG);
        assert_eq!(told(&duplicates, &[1, 1, 2, 2, 3, 4, 5, 6, 6, 7]), [false; 10]);
    }

    #[test]
    fn delayed_hello_is_not_reported_as_duplicate() {
        assert_eq!(told(&DuplicateDetector::new(LONG), &[1, 2, 1, 2, 2, 2]), [false; 6]);
    }

    #[test]
    fn alternating_boot_ids_are_reported_as_duplicates() {
        let duplicates = DuplicateDetector::new(LONG);
        assert_eq!(told(&duplicates, &[1, 2, 1, 2, 1, 2, 1]), [false, false, false, false, true, true, true]);
        assert!(duplicates.check(NodeId(3), 1).is_ok(), "other nodes are unaffected");
    }

    #[test]
    fn expired_boot_id_is_not_reported_as_duplicate() {
        let duplicates = DuplicateDetector::new(Duration::ZERO);
        assert_eq!(told(&duplicates, &[1, 2, 1, 2, 1, 2, 1]), [false; 7]);
    }
}
