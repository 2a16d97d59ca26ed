//! Seeded random number generation.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng, seq::IndexedRandom};
use rand_pcg::Pcg64Mcg;

/// A deterministic random number generator: the same seed always gives the same numbers.
///
/// A simulation uses a separate generator for each purpose. Removing part of a plan therefore leaves the
/// other random streams unchanged, which makes shrinking possible.
#[derive(Clone, Debug)]
pub struct Random(Pcg64Mcg);

impl Random {
    /// Creates a generator for one purpose. Generators with the same seed and different purposes are
    /// independent.
    #[must_use]
    pub fn new(seed: u64, purpose: &str) -> Self {
        let purpose = u64::from(crc32fast::hash(purpose.as_bytes()));
        Self(Pcg64Mcg::seed_from_u64(seed ^ (purpose << 32 | purpose).rotate_left(17)))
    }

    /// Returns a number from 0 to `end` - 1, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        if end == 0 { 0 } else { self.0.random_range(0..end) }
    }

    /// Returns an index into a list with `length` elements, or 0 if the list is empty.
    pub fn index(&mut self, length: usize) -> usize {
        if length == 0 { 0 } else { self.0.random_range(0..length) }
    }

    /// Returns a duration from `least` to `most`, in whole microseconds.
    pub fn duration(&mut self, least: Duration, most: Duration) -> Duration {
        if most <= least {
            return least;
        }
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX / 2);
        // Plans are stored with whole microseconds.
        Duration::from_micros(micros(least) + self.0.random_range(0..=micros(most - least)))
    }

    /// Returns `true` with probability `chances / 1000`.
    pub fn per_mille(&mut self, chances: u32) -> bool {
        chances > 0 && self.0.random_range(0..1000) < chances
    }

    /// Returns a random element, if there is one.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        from.choose(&mut self.0)
    }

    /// Returns a uniformly random `u64`.
    pub fn number(&mut self) -> u64 {
        self.0.random()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_streams_are_reproducible_and_differ_by_purpose_and_seed() {
        let mut draws = [("network", 1), ("network", 1), ("disks", 1), ("network", 2)]
            .map(|(purpose, seed)| Random::new(seed, purpose));
        let [first, again, other, next] = draws.each_mut().map(Random::number);
        assert_eq!(first, again);
        assert_ne!(first, other);
        assert_ne!(first, next);
    }
}
