//! Describes actions in words.

use std::{fmt, time::Duration};

use super::{Action, Claim, Direction, NetworkConditions, PowerLoss, Target};
use quorate::NodeId;

/// Writes one line. The length of a fault comes after the word `for`.
impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Isolate { target, direction, lasts } => write!(f, "{target} {direction}, for {lasts:?}"),
            Self::Partition { side, lasts } => {
                write!(f, "{} cut off from the others, for {lasts:?}", Nodes(side))
            }
            Self::Cut { from, to, lasts } => write!(f, "link from {from} to {to} cut, for {lasts:?}"),
            Self::Firewall { target, peer, lasts } => firewall(f, *target, *peer, *lasts),
            Self::Swizzle { go, back, step } => {
                let all = *step * u32::try_from(go.len() + back.len()).unwrap_or(u32::MAX);
                write!(f, "{} cut off one by one, back as {}, for {all:?}", Nodes(go), Nodes(back))
            }
            Self::DegradeNetwork { conditions, lasts } => {
                write!(f, "bad network ({conditions}), for {lasts:?}")
            }
            Self::StrayMessage { from, to, claim, ahead } => {
                write!(f, "{from}, which is not a member, sends {to} {claim}, {ahead} terms ahead")
            }
            Self::HoldBack { target, lasts, late } => {
                write!(f, "messages of {target} arrive {late:?} late, for {lasts:?}")
            }
            Self::Crash { target, power, down } => write!(f, "{target} {power}, back after {down:?}"),
            Self::CrashAll { down } => write!(f, "all nodes lose power, back after {down:?}"),
            Self::Pause { target, lasts } => write!(f, "{target} paused, for {lasts:?}"),
            Self::Wipe { target, down } => write!(f, "{target} loses its disk, back after {down:?}"),
            Self::BackUp => f.write_str("all disks are backed up"),
            Self::Restore { target, down } => {
                write!(f, "disk of {target} restored from a backup, back after {down:?}")
            }
            Self::CopyDisk { from, to, down } => {
                write!(f, "{to} gets a copy of the disk of {from}, back after {down:?}")
            }
            Self::SwapDisks { nodes, down } => write!(f, "{} swap disks, back after {down:?}", Nodes(nodes)),
            Self::SlowDisk { target, sync, lasts } => {
                write!(f, "disk of {target} slow ({sync:?} a sync), for {lasts:?}")
            }
            Self::StallDisk { target, lasts } => write!(f, "disk of {target} stalled, for {lasts:?}"),
            Self::FillDisk { target, lasts } => write!(f, "disk of {target} full, for {lasts:?}"),
            Self::NoDescriptors { target, lasts } => write!(f, "{target} gets no descriptors, for {lasts:?}"),
            Self::SlowMachine { target, batch, lasts } => {
                write!(f, "state machine of {target} slow ({batch:?} a batch), for {lasts:?}")
            }
            Self::FailSync { target, down } => write!(f, "{target} fails to sync, back after {down:?}"),
            Self::FlipBit { target, down, .. } => write!(f, "bit flip on {target}, back after {down:?}"),
            Self::ClockRate { target, rate, lasts } => {
                write!(f, "clock of {target} {rate:+} millionths faster, for {lasts:?}")
            }
            Self::ClockJump { target, by } => write!(f, "clock of {target} jumps by {by:?}"),
            Self::ClockStop { target, lasts } => write!(f, "clock of {target} stopped, for {lasts:?}"),
            Self::Transfer { to, inbound_cut } => write_transfer(f, *to, *inbound_cut),
            Self::Campaign { target } => write!(f, "{target} told to campaign"),
            Self::AddVoter { node } => write!(f, "{node} becomes a voter"),
            Self::AddLearner { node } => write!(f, "{node} becomes a learner"),
            Self::Remove { target } => write!(f, "{target} is removed"),
            Self::Replace { target, new } => write!(f, "{target} is replaced by {new}"),
            Self::ChangeJointly { voters, learners, gone, transition } => {
                write!(f, "joint change ({transition:?}): voters {}; ", Nodes(voters))?;
                write!(f, "learners {}; removed {}", Nodes(learners), Nodes(gone))
            }
            Self::FailAfterChange { power, down } => {
                write!(f, "the next node that reports a change of membership {power}, back after {down:?}")
            }
            Self::Upgrade { target } => write!(f, "{target} upgraded"),
            Self::CreateGroup => f.write_str("the group begins"),
            Self::RemoveGroup => f.write_str("the group is removed"),
            Self::Server(action) => action.fmt(f),
        }
    }
}

fn write_transfer(f: &mut fmt::Formatter<'_>, to: impl fmt::Display, inbound_cut: Duration) -> fmt::Result {
    write!(f, "leadership is transferred to {to}")?;
    if inbound_cut.is_zero() {
        Ok(())
    } else {
        write!(f, ", the old leader receives nothing for {inbound_cut:?}")
    }
}

fn firewall(
    f: &mut fmt::Formatter<'_>,
    target: Target,
    peer: Option<NodeId>,
    lasts: Duration,
) -> fmt::Result {
    let peer = peer.map_or_else(|| "the others".to_owned(), |peer| peer.to_string());
    write!(f, "firewall between {target} and {peer}, for {lasts:?}")
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Both => "cut off",
            Self::Inbound => "receives nothing",
            Self::Outbound => "sends nothing",
        })
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Vote => "a vote request",
            Self::PreVote => "a pre-vote request",
            Self::Heartbeat => "a heartbeat",
            Self::Append => "an append",
            Self::Answer => "an answer to a heartbeat",
            Self::Grant => "its vote",
            Self::Acknowledgement => "an acknowledgement",
        })
    }
}

impl fmt::Display for PowerLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "killed",
            Self::Whole => "without power",
        })
    }
}

/// The numbers are per thousand messages.
impl fmt::Display for NetworkConditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lost, doubled, overtaken, corrupted, delay_max, bandwidth, .. } = self;
        write!(f, "up to {delay_max:?}; lost {lost}‰, doubled {doubled}‰, ")?;
        write!(f, "overtaken {overtaken}‰, damaged {corrupted}‰")?;
        bandwidth.map_or(Ok(()), |bandwidth| write!(f, "; {bandwidth} bytes a second"))
    }
}

struct Nodes<'a>(&'a [NodeId]);

impl fmt::Display for Nodes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(if words.is_empty() { "nobody".into() } else { words.join(" ") }.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::plan::Target;

    #[test]
    fn actions_are_told_in_a_line() {
        let lasts = Duration::from_millis(1500);
        let crash = Action::Crash { target: Target::Leader, power: PowerLoss::Whole, down: lasts };
        assert_eq!(crash.to_string(), "leader without power, back after 1.5s");
        let part = Action::Partition { side: vec![NodeId(1), NodeId(3)], lasts };
        assert_eq!(part.to_string(), "n1 n3 cut off from the others, for 1.5s");
    }
}
