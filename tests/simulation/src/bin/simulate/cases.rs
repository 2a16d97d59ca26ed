//! Maps each seed to a profile and a voter count.

use std::fmt;

use quorate_simulator::plan::{Plan, Profile};

/// A sequence of seeds that cycles through profiles and voter counts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Cases {
    /// The first seed.
    pub(crate) from: u64,
    /// The profiles to cycle through. If empty, the `mixed` profile is used.
    pub(crate) profiles: Vec<Profile>,
    /// The voter counts. If empty, the count is derived from the seed.
    pub(crate) voters: Vec<u64>,
}

/// The parameters that identify a simulation and determine its plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Case {
    pub(crate) seed: u64,
    pub(crate) profile: Profile,
    /// The voter count, or `None` to derive it from the seed.
    pub(crate) voters: Option<u64>,
}

impl Cases {
    /// Returns the case for `seed`. The result is independent of `from`, the first seed of the sequence.
    #[must_use]
    pub(crate) fn of_seed(&self, seed: u64) -> Case {
        let profile = in_turn(&self.profiles, seed).unwrap_or(Profile::Mixed);
        // Divide first, so that every combination of profile and voter count occurs.
        let round = seed / (self.profiles.len() as u64).max(1);
        Case { seed, profile, voters: in_turn(&self.voters, round) }
    }

    /// Returns the case at the given zero-based position in the sequence.
    #[must_use]
    pub(crate) fn nth(&self, number: u64) -> Case {
        self.of_seed(self.from.wrapping_add(number))
    }
}

impl Case {
    #[must_use]
    pub(crate) fn plan(&self) -> Plan {
        self.profile.draw(self.seed, self.voters)
    }

    /// Returns the command that reproduces this case.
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
        if let Some(voters) = self.voters {
            write!(f, ", {voters} voters")?;
        }
        Ok(())
    }
}

/// Picks an element round-robin. Returns `None` if `all` is empty.
fn in_turn<T: Copy>(all: &[T], turn: u64) -> Option<T> {
    let index = turn.checked_rem(all.len() as u64)?;
    all.get(usize::try_from(index).ok()?).copied()
}
