//! The faults that last for a while.

use std::{collections::BTreeMap, time::Duration};

use quorate::NodeId;

use crate::plan::NetworkConditions;

/// Directed links: each leads from one machine to another.
pub(crate) type Links = Vec<(NodeId, NodeId)>;

/// A fault that lasts for a while. A `usize` is the position of a machine in the list of machines.
#[derive(Clone, PartialEq)]
pub(crate) enum Fault {
    Cut(Links),
    /// The connections on these links are reset, and new ones are refused.
    Firewall(Links),
    /// The machines that are cut off at the moment, with the links that were cut.
    Swizzle(Vec<(NodeId, Links)>),
    DegradeNetwork(NetworkConditions),
    /// The messages of this machine are delayed by at least this time.
    HoldBack(usize, Duration),
    /// The machine is cut off from all others, including those of clients.
    Unreachable(usize),
    /// All links of the machine are slow.
    SlowLinks(usize),
    /// Only its links to clients and operators are slow.
    SlowClientLinks(usize),
    Pause(usize),
    /// Each sync takes at least this time.
    SlowDisk(usize, Duration),
    StallDisk(usize),
    FullDisk(usize),
    NoDescriptors(usize),
    /// Each batch of commands takes at least this time.
    SlowStateMachine(usize, Duration),
    ClockRate(usize, i32),
}

/// The faults that have not ended, by the number of the action that began them.
///
/// Several faults of the same kind can affect a machine at once. Each ends at its own time, and the machine works
/// normally again after the last of them.
#[derive(Default)]
pub(crate) struct ActiveFaults(pub(super) BTreeMap<usize, Fault>);

#[expect(clippy::wildcard_enum_match_arm, reason = "each method asks for one or two kinds of faults")]
impl ActiveFaults {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, fault: &Fault) -> bool {
        self.0.values().any(|active| active == fault)
    }

    /// Returns whether a machine has no disk space or no file descriptors.
    pub(crate) fn lacks_resources(&self, at: usize) -> bool {
        self.contains(&Fault::FullDisk(at)) || self.contains(&Fault::NoDescriptors(at))
    }

    pub(crate) fn is_cut(&self, link: (NodeId, NodeId)) -> bool {
        self.0.values().any(|fault| match fault {
            Fault::Cut(links) => links.contains(&link),
            Fault::Swizzle(away) => away.iter().any(|(_, links)| links.contains(&link)),
            _ => false,
        })
    }

    pub(crate) fn has_firewall(&self, link: (NodeId, NodeId)) -> bool {
        self.0.values().any(|fault| matches!(fault, Fault::Firewall(links) if links.contains(&link)))
    }

    pub(crate) fn is_held_back(&self, at: usize) -> bool {
        self.0.values().any(|fault| matches!(fault, Fault::HoldBack(machine, _) if *machine == at))
    }

    /// Returns the conditions of the latest fault that degrades the network.
    pub(crate) fn conditions(&self) -> Option<&NetworkConditions> {
        self.0.values().rev().find_map(|fault| match fault {
            Fault::DegradeNetwork(conditions) => Some(conditions),
            _ => None,
        })
    }

    /// Returns the minimum time of a sync, if the machine's disk is slow.
    pub(crate) fn sync_time(&self, at: usize) -> Option<Duration> {
        let of_fault = |fault: &Fault| match fault {
            Fault::SlowDisk(machine, sync) if *machine == at => Some(*sync),
            _ => None,
        };
        self.0.values().filter_map(of_fault).max()
    }

    /// Returns the minimum time for applying a batch, if the machine's state machines are slow.
    pub(crate) fn apply_time(&self, at: usize) -> Option<Duration> {
        let of_fault = |fault: &Fault| match fault {
            Fault::SlowStateMachine(machine, batch) if *machine == at => Some(*batch),
            _ => None,
        };
        self.0.values().filter_map(of_fault).max()
    }

    /// Returns the rate of the latest fault that affects the machine's clock.
    pub(crate) fn clock_rate(&self, at: usize) -> Option<i32> {
        self.0.values().rev().find_map(|fault| match fault {
            Fault::ClockRate(machine, rate) if *machine == at => Some(*rate),
            _ => None,
        })
    }
}
