//! A machine, and what the nodes of all groups on it share.

use std::time::Duration;

use crate::disk::SimulatedFileSystem;
use crate::world::Clock;
use quorate::{NodeId, internals::quiesce::FailureDetector, storage::DiskLog};

/// A machine with its disk and its clock, which exist longer than its process. The process runs all nodes that the
/// groups have here.
pub(crate) struct Machine {
    /// The id of its server. The first node of a group on this machine has the same id.
    pub(super) id: NodeId,
    pub(crate) files: SimulatedFileSystem,
    /// The log, if the process is running and has opened it.
    pub(super) log: Option<DiskLog>,
    /// Monitors the other machines while the process is running, if there are several groups.
    pub(super) failure_detector: Option<FailureDetector>,
    pub(crate) clock: Clock,
    /// Counts processes and their ends. If a start was planned for an earlier process, it does not happen.
    pub(super) boot: u32,
    /// How often its disk had failed when its process was started.
    pub(super) disk_failures: u64,
    pub(crate) is_paused: bool,
    pub(crate) is_later_version: bool,
    /// The power has failed, and is not back yet.
    pub(super) is_without_power: bool,
    /// After which time it is started again if its process ends by itself. `None` means the usual time.
    pub(crate) down: Option<Duration>,
}

impl Machine {
    /// Creates the machine for nodes with this id.
    pub(super) fn new(id: NodeId, seed: u64, clock_rate: i32) -> Self {
        Self {
            id,
            files: SimulatedFileSystem::new(seed.wrapping_mul(1024).wrapping_add(id.0)),
            log: None,
            failure_detector: None,
            clock: Clock::new(clock_rate),
            boot: 0,
            disk_failures: 0,
            is_paused: false,
            is_later_version: false,
            is_without_power: false,
            down: None,
        }
    }

    /// Returns the log that all groups share, if the process is running.
    pub(crate) fn log(&self) -> Option<&DiskLog> {
        self.log.as_ref()
    }
}
