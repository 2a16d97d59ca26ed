//! The calls that the fuzzer can make on a node.

use std::{collections::VecDeque, fmt};

use quorate::{
    NodeId,
    consensus::{ConfChange, Envelope, LogIndex, RawNode, SnapshotStatus},
};

use super::{
    choices::Choices,
    messages::{Known, change},
};

/// One call.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    /// Messages from other nodes, in this order.
    Step(Vec<Envelope>),
    Ticks(u64),
    Propose(usize),
    ProposeChange(ConfChange),
    Read,
    ReadLease,
    ExpireLease,
    Campaign,
    Transfer(u64),
    StepDown,
    ForgetLeader,
    Unreachable(u64),
    SnapshotReport(u64, SnapshotStatus),
    /// A report that may be repeated, or much too late.
    Applied(u64),
    Written(u64),
    Drive(Drive),
}

/// An action by the node's driver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Drive {
    /// Takes `Ready`s, without writing them.
    Ready,
    /// Finishes the oldest writes, and reports them together.
    Write(usize),
    /// Finishes this number of jobs of the state machine, and reports them together.
    Apply(usize),
    /// Processes all pending work.
    Settle,
    /// Runs the given number of rounds in which all pending work is processed and all peers respond
    /// positively.
    Converse(u64),
    Compact(u64),
    /// Makes one of the mistakes that the node must notice.
    Misuse(u64),
    /// Restarts the node, with or without the contents of its state machine.
    Restart {
        keeps_machine: bool,
    },
}

impl Call {
    /// Reads the next call from `choices`. `sent` are the messages of the node that were not answered yet.
    pub(crate) fn next(choices: &mut Choices<'_>, known: &Known, sent: &mut VecDeque<Envelope>) -> Self {
        let byte = choices.byte();
        match byte % 64 {
            0..=15 => Self::Step(vec![known.envelope(choices)]),
            16..=23 => {
                let at = choices.count(16);
                let chosen = if at < sent.len() { sent.remove(at) } else { sent.pop_back() };
                let gladly = choices.coin();
                Self::Step(chosen.and_then(|sent| known.answer(&sent, gladly)).into_iter().collect())
            }
            24..=27 => Self::Step(sent.drain(..).filter_map(|sent| known.answer(&sent, true)).collect()),
            28 | 29 => Self::Ticks(1 + choices.below(25)),
            30 => Self::Ticks(60),
            31..=33 => Self::Propose(choices.count(60)),
            // A misused node does nothing until its restart, so only one call in a thousand is a mistake.
            48 if byte == 240 && choices.below(4) == 0 => Self::Drive(Drive::Misuse(choices.below(5))),
            34..=36 | 48 => Self::ProposeChange(change(choices)),
            37 => Self::Read,
            38 => Self::ReadLease,
            39 => Self::ExpireLease,
            40 => Self::Campaign,
            41 => Self::Transfer(choices.below(7)),
            42 => Self::StepDown,
            43 => Self::ForgetLeader,
            44 => Self::Unreachable(choices.below(7)),
            45 => {
                let node = choices.below(7);
                let status = if choices.coin() { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                Self::SnapshotReport(node, status)
            }
            46 => Self::Applied(choices.number(&[known.applied]).min(known.applied)),
            47 => Self::Written(known.written.saturating_sub(choices.below(4))),
            49..=51 => Self::Drive(Drive::Ready),
            52 | 53 => Self::Drive(Drive::Write(1 + choices.count(3))),
            54 | 55 => Self::Drive(Drive::Apply(1 + choices.count(3))),
            56 | 57 => Self::Drive(Drive::Settle),
            58..=61 => Self::Drive(Drive::Converse(1 + choices.below(4))),
            62 => Self::Drive(Drive::Compact(choices.below(3))),
            _ => Self::Drive(Drive::Restart { keeps_machine: choices.coin() }),
        }
    }

    /// Makes a call that only concerns the core. Returns what is left for the driver.
    ///
    /// The results do not matter here. If a call is refused, the node must stay in a valid state.
    pub(crate) fn make(self, raw: &mut RawNode) -> Option<Drive> {
        match self {
            Self::Step(envelopes) => envelopes.into_iter().for_each(|envelope| drop(raw.step(envelope))),
            Self::Ticks(count) => (0..count).for_each(|_| raw.tick()),
            Self::Propose(size) => drop(raw.propose(vec![0; size])),
            Self::ProposeChange(change) => drop(raw.propose_conf_change(&change)),
            Self::Read => drop(raw.read_index()),
            Self::ReadLease => drop(raw.read_lease()),
            Self::ExpireLease => raw.expire_lease(),
            Self::Campaign => drop(raw.campaign()),
            Self::Transfer(to) => drop(raw.transfer_leader(NodeId(to))),
            Self::StepDown => raw.step_down(),
            Self::ForgetLeader => raw.forget_leader(),
            Self::Unreachable(node) => {
                raw.report_unreachable(NodeId(node));
                raw.report_down(NodeId(node));
            }
            Self::SnapshotReport(node, status) => raw.report_snapshot(NodeId(node), status),
            Self::Applied(index) => raw.advance_apply_to(LogIndex(index)),
            Self::Written(number) => raw.on_persist_ready(number),
            Self::Drive(drive) => return Some(drive),
        }
        None
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Step(envelopes) = self else { return write!(f, "{self:?}") };
        envelopes.iter().try_for_each(|envelope| write!(f, "{envelope}; "))
    }
}
