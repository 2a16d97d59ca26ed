//! Finds the durations in an action.

use std::time::Duration;

use super::Action;

impl Action {
    /// Returns the length of the action, and all other durations in it.
    pub(crate) fn times(&mut self) -> Vec<&mut Duration> {
        match self {
            Self::Isolate { lasts, .. }
            | Self::Partition { lasts, .. }
            | Self::Cut { lasts, .. }
            | Self::Firewall { lasts, .. }
            | Self::DegradeNetwork { lasts, .. }
            | Self::Pause { lasts, .. }
            | Self::StallDisk { lasts, .. }
            | Self::FillDisk { lasts, .. }
            | Self::NoDescriptors { lasts, .. }
            | Self::ClockRate { lasts, .. }
            | Self::ClockStop { lasts, .. } => vec![lasts],
            Self::SlowDisk { sync, lasts, .. } => vec![sync, lasts],
            Self::SlowMachine { batch, lasts, .. } => vec![batch, lasts],
            Self::HoldBack { lasts, late, .. } => vec![lasts, late],
            Self::Swizzle { step, .. } => vec![step],
            Self::Crash { down, .. }
            | Self::CrashAll { down }
            | Self::Wipe { down, .. }
            | Self::Restore { down, .. }
            | Self::CopyDisk { down, .. }
            | Self::SwapDisks { down, .. }
            | Self::FailAfterChange { down, .. }
            | Self::FailSync { down, .. }
            | Self::FlipBit { down, .. } => vec![down],
            Self::ClockJump { by, .. } => vec![by],
            Self::Transfer { inbound_cut, .. } => vec![inbound_cut],
            Self::Server(action) => action.times(),
            Self::StrayMessage { .. }
            | Self::BackUp
            | Self::Campaign { .. }
            | Self::AddVoter { .. }
            | Self::AddLearner { .. }
            | Self::Remove { .. }
            | Self::Replace { .. }
            | Self::ChangeJointly { .. }
            | Self::Upgrade { .. }
            | Self::CreateGroup
            | Self::RemoveGroup => Vec::new(),
        }
    }
}
