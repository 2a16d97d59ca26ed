//! Detects peers that run twice: two processes with the same id and the same data. This happens, for example,
//! when a copy of a node's directory is started on another machine.
//!
//! The two processes do not know of each other, and together they can vote twice in the same term. Each
//! process chooses a random number when it starts, and sends it in its hellos. After a restart, a node has a
//! new number, and the old one is never used again. So if two numbers alternate, there are two processes.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    connect_error::ConnectError, consensus::NodeId, deadline::Deadline, env::sync::Mutex,
    statistics::ConnectionRefusal,
};

/// How often an earlier process must have returned. A single return may be a delayed hello from before a
/// restart.
const RETURNS: u32 = 3;
/// The maximum number of processes that are remembered for a node.
const PROCESSES_MAX: usize = 4;

/// The processes of each peer that have connected recently.
pub(crate) struct DuplicateDetector {
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// How long a process is considered running after its last hello. This is longer than the time between
    /// two of its attempts to connect.
    memory: Duration,
}

#[derive(Default)]
struct Peer {
    /// The processes, latest first, and until when each is considered running.
    processes: Vec<(u64, Deadline)>,
    /// How often a process has returned after another one.
    returns: u32,
}

impl DuplicateDetector {
    pub(crate) fn new(memory: Duration) -> Self {
        Self { peers: Mutex::default(), memory }
    }

    /// Records a hello of a process of `node`. Fails if another process of that node is running too.
    pub(crate) fn check(&self, node: NodeId, boot_id: u64) -> Result<(), ConnectError> {
        if self.peers.lock().entry(node).or_default().receive(boot_id, Deadline::after(self.memory)) {
            return Err(ConnectionRefusal::DuplicateNode.error(format!(
                "{node} runs twice: two processes connect with its id and its data, perhaps from a copy of its \
                 directory. Stop one of them; until then, both are refused"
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
        before.map(|before| self.processes.remove(before));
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
    fn a_hello_that_comes_late_makes_no_duplicates() {
        assert_eq!(told(&DuplicateDetector::new(LONG), &[1, 2, 1, 2, 2, 2]), [false; 6]);
    }

    #[test]
    fn two_processes_that_are_heard_in_turns_are_duplicates() {
        let duplicates = DuplicateDetector::new(LONG);
        assert_eq!(told(&duplicates, &[1, 2, 1, 2, 1, 2, 1]), [false, false, false, false, true, true, true]);
        assert!(duplicates.check(NodeId(3), 1).is_ok(), "another node is another matter");
    }

    #[test]
    fn when_one_has_fallen_silent_the_other_is_heard_again() {
        let duplicates = DuplicateDetector::new(Duration::ZERO);
        assert_eq!(told(&duplicates, &[1, 2, 1, 2, 1, 2, 1]), [false; 7]);
    }
}
