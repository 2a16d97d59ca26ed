//! Defines the simulation for each seed.

use std::fmt;

use quorate_simulator::plan::{Plan, Profile};

/// The seeds, with the profiles and numbers of voters that they use in turn.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Cases {
    /// The first seed.
    pub(crate) from: u64,
    /// The profiles. If there are none, the profile `mixed` is used.
    pub(crate) profiles: Vec<Profile>,
    /// The numbers of voters. If there are none, the seed decides.
    pub(crate) voters: Vec<u64>,
}

/// One simulation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Case {
    /// The seed.
    pub(crate) seed: u64,
    /// The profile.
    pub(crate) profile: Profile,
    /// The number of voters, unless the seed decides.
    pub(crate) voters: Option<u64>,
}

impl Cases {
    /// Returns the case for this seed. It does not depend on the first seed.
    #[must_use]
    pub(crate) fn of_seed(&self, seed: u64) -> Case {
        let profile = in_turn(&self.profiles, seed).unwrap_or(Profile::Mixed);
        // With the quotient, all combinations of profiles and numbers of voters occur.
        let round = seed / (self.profiles.len() as u64).max(1);
        Case { seed, profile, voters: in_turn(&self.voters, round) }
    }

    /// Returns the case with this number, counted from 0.
    #[must_use]
    pub(crate) fn nth(&self, number: u64) -> Case {
        self.of_seed(self.from.wrapping_add(number))
    }
}

impl Case {
    /// Returns its plan.
    #[must_use]
    pub(crate) fn plan(&self) -> Plan {
        self.profile.draw(self.seed, self.voters)
    }

    /// Returns the command that runs it again.
    #[must_use]
    pub(crate) fn replay(&self) -> String {
        let Self { seed, profile, voters } = self;
        let nodes = voters.map(|voters| format!(" --nodes {voters}")).unwrap_or_default();
        format!("cargo simulate --seeds 1 --from {seed} --profile {profile}{nodes}")
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}, {}", self.seed, self.profile)?;
        self.voters.map_or(Ok(()), |voters| write!(f, ", {voters} voters"))
    }
}

/// Returns the element for this turn, if there is any.
fn in_turn<T: Copy>(all: &[T], turn: u64) -> Option<T> {
    let index = turn.checked_rem(all.len() as u64)?;
    all.get(usize::try_from(index).ok()?).copied()
}
